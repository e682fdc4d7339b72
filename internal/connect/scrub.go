package connect

import (
	"context"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// scrubTimeout is how long Scrubs waits for each target.
const scrubTimeout = 5 * time.Second

// A TargetScrub is a target's report on its scrub.
type TargetScrub struct {
	wire.ScrubReply
	Err error // why the target gave no report
}

// Scrubs asks targets for the progress of their scrubs. With begin each starts a scrub now, unless a requested one is
// already running. The answers are in the order of ids.
func (c *Cluster) Scrubs(ctx context.Context, m *placement.Map, begin bool, ids ...rfs.TargetID) []TargetScrub {
	out := make([]TargetScrub, len(ids))
	lines := transport.Lines{T: c.Transport}
	defer lines.Close()
	_ = parallel.For(len(ids), 32, func(i int) error { // each answer has its own error
		ctx, cancel := context.WithTimeout(ctx, scrubTimeout)
		defer cancel()
		out[i].ScrubReply, out[i].Err = askScrub(ctx, &lines, m, ids[i], begin)
		return nil
	})
	return out
}

func askScrub(ctx context.Context, lines *transport.Lines, m *placement.Map, id rfs.TargetID, begin bool) (r wire.ScrubReply, err error) {
	n := m.NodeOf(id)
	if n == nil {
		return r, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	}
	conn, err := lines.Conn(ctx, n.Addr)
	if err != nil {
		return r, err
	}
	q := wire.Common{Target: id}
	if begin {
		q.Flags = wire.FlagScrub
	}
	rep, err := conn.Call(ctx, wire.OpScrub, wire.AppendCommon(nil, &q), nil, nil)
	switch {
	case err != nil:
		return r, err
	case rep.Status == wire.StatusUnknownOp:
		return r, fmt.Errorf("node %s has an older release, which does not scrub: upgrade it: %w", n.Name, rfs.ErrUnsupported)
	case rep.Status == wire.StatusPermission:
		return r, fmt.Errorf("this host has a client key: run the command on a server: %w", rfs.ErrPermission)
	case rep.Status != wire.StatusOK:
		return r, &transport.StatusError{Op: wire.OpScrub, Status: rep.Status}
	}
	return wire.DecodeScrubReply(rep.Header)
}
