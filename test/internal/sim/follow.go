package sim

import (
	"context"
	"fmt"
	"log/slog"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// followed is the object whose requests a run logs, together with all flushes and slots, or 0. That changes no seed.
var followed rfs.InodeID

// A follower is a storage daemon that logs these requests. It does not see those that the daemon sends to itself.
type follower struct {
	transport.Handler
	log *slog.Logger
}

func (f follower) ServeRPC(ctx context.Context, r transport.Request) {
	if what := describe(r.Op(), r.Header()); what != "" {
		r = followedRequest{r, f.log, what}
	}
	f.Handler.ServeRPC(ctx, r)
}

type followedRequest struct {
	transport.Request
	log  *slog.Logger
	what string
}

func (r followedRequest) Reply(st wire.Status, hdr []byte, push transport.Buf, n int) error {
	r.log.Info("sim: "+r.Op().String(), "from", r.Peer().Addr, "what", r.what, "status", st)
	return r.Request.Reply(st, hdr, push, n)
}

// describe returns "" for a request that is not followed.
func describe(op wire.Op, hdr []byte) (what string) {
	c, _ := wire.DecodeCommon(hdr)
	switch {
	case op == wire.OpCommit, op == wire.OpAbort:
		_, entries, _ := wire.DecodeCommit(hdr)
		for i := range entries.Len() {
			if e := entries.At(i); e.Key.Inode == followed {
				what += fmt.Sprint(e)
			}
		}
		return what
	case op == wire.OpSync, op == wire.OpExtents, op == wire.OpPurge:
		return fmt.Sprintf("flags %#x", c.Flags)
	case c.Key.Inode != followed:
		return ""
	case op == wire.OpPrepare:
		p, _, _, _ := wire.DecodePrepare(hdr)
		what = fmt.Sprintf(" %v %v of %d bytes", p.Kind(), p.Tag, p.Length)
	}
	return fmt.Sprintf("%v epoch %d flags %#x%s", c.Key, c.Epoch, c.Flags, what)
}

// followMap logs the slots that have changed since the last map.
func (c *cluster) followMap(m *placement.Map) {
	last := c.followedMap.Load()
	if followed == 0 || last != nil && m.Epoch <= last.Epoch {
		return
	}
	c.followedMap.Store(m)
	for _, p := range m.Pools {
		for _, s := range p.Slots {
			if last == nil || last.Pool(p.ID) == nil || last.Pool(p.ID).Slots[s.ID].Epoch != s.Epoch {
				down := slices.DeleteFunc(slices.Concat(s.Members, s.Incoming), m.IsUp)
				c.log.Info("sim: slot", "map", m.Epoch, "pool", p.ID, "slot", fmt.Sprintf("%+v", s), "down", down)
			}
		}
	}
}
