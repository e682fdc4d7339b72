package node

import (
	"context"
	"encoding/json"

	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// tracedHandler is the handler of a daemon's listeners. It makes the transport record slow requests.
type tracedHandler struct {
	transport.Handler
	slow *trace.Requests
}

// SlowRequests implements trace.Keeper.
func (h tracedHandler) SlowRequests() *trace.Requests { return h.slow }

// serveTrace sends `rfs trace` the timing breakdown of the requests that it asks about.
func (d *Daemon) serveTrace(ctx context.Context, r transport.Request) {
	var m metapb.FindRequests
	var names []trace.Name
	if metapb.Receive(ctx, r, d.metaMem, &m) != nil || json.Unmarshal(m.GetNames(), &names) != nil {
		_ = r.Reply(wire.StatusBadRequest, nil, nil, 0)
		return
	}
	answer, _ := json.Marshal(d.slow.Find(names)) // cannot fail for these types
	_ = metapb.Reply(ctx, r, d.metaMem, wire.StatusOK, &metapb.Response{Value: answer})
}
