package session

import (
	"google.golang.org/protobuf/proto"

	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Trace returns the record of this client's slow operations, for the packages of rfs. A report goes with each poll for
// events.
func (c *Client) Trace() *trace.Client { return c.trace }

// addSlowOps adds the slowest operations to a poll, as far as they fit its header. Leaders of earlier releases ignore
// them.
func (c *Client) addSlowOps(req *metapb.EventsRequest) {
	for _, x := range c.trace.Reports(transport.MaxHeader - proto.Size(req)) {
		req.SlowOps = append(req.SlowOps, &metapb.SlowOp{Id: x.ID, Age: int64(trace.Now() - x.Began), Took: int64(x.Took), Failed: x.Failed, Op: x.Op})
	}
}
