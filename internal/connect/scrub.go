package connect

import (
	"context"
	"fmt"

	"rfs"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// A TargetScrub is a target's report on its scrub.
type TargetScrub struct {
	wire.ScrubReply
	Err error // why the target gave no report
}

// Scrubs asks targets for the progress of their scrubs. With begin each starts a scrub now, unless a requested one is
// already running. The answers are in the order of ids.
func (c *Cluster) Scrubs(ctx context.Context, m *placement.Map, begin bool, ids ...rfs.TargetID) []TargetScrub {
	out := make([]TargetScrub, len(ids))
	var q wire.Common
	if begin {
		q.Flags = wire.FlagScrub
	}
	c.askTargets(ctx, m, ids, wire.OpScrub, q, func(i int, rep transport.Reply, err error) {
		if out[i].Err = err; err == nil {
			out[i].ScrubReply, out[i].Err = decodeScrub(rep, m.NodeOf(ids[i]))
		}
	})
	return out
}

func decodeScrub(rep transport.Reply, n *placement.Node) (r wire.ScrubReply, err error) {
	switch {
	case rep.Status == wire.StatusUnknownOp:
		return r, fmt.Errorf("node %s has an older release, which does not scrub: upgrade it: %w", n.Name, rfs.ErrUnsupported)
	case rep.Status == wire.StatusPermission:
		return r, fmt.Errorf("this host has a client key: run the command on a server: %w", rfs.ErrPermission)
	case rep.Status != wire.StatusOK:
		return r, &transport.StatusError{Op: wire.OpScrub, Status: rep.Status}
	}
	return wire.DecodeScrubReply(rep.Header)
}
