package connect

import (
	"context"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// targetTimeout is how long askTargets waits for each target.
const targetTimeout = 5 * time.Second

// A target that is up refuses requests while the answer to its heartbeat is late, as after a pause of a busy machine.
// It is asked up to fencedTries times, with fencedPause in between.
const fencedTries, fencedPause = 8, 250 * time.Millisecond

// askTargets sends a request that has only the common part to each of the targets. It passes their replies to
// answered, concurrently, with the target's index in ids.
func (c *Cluster) askTargets(
	ctx context.Context, m *placement.Map, ids []rfs.TargetID, op wire.Op, q wire.Common,
	answered func(i int, rep transport.Reply, err error),
) {
	lines := transport.Lines{T: c.Transport}
	defer lines.Close()
	_ = parallel.For(len(ids), 32, func(i int) error { // each answer has its own error
		q := q
		q.Target = ids[i]
		rep, err := askUntilServing(ctx, &lines, m, op, &q)
		answered(i, rep, err)
		return nil
	})
}

// askUntilServing repeats askTarget while a target that is up refuses requests.
func askUntilServing(ctx context.Context, lines *transport.Lines, m *placement.Map, op wire.Op, q *wire.Common) (transport.Reply, error) {
	for try := 1; ; try++ {
		rep, err := askTarget(ctx, lines, m, op, q)
		fenced := err == nil && rep.Status == wire.StatusUnavailable && m.IsUp(q.Target)
		if !fenced || try == fencedTries || !pause.For(ctx, fencedPause) {
			return rep, err
		}
	}
}

func askTarget(ctx context.Context, lines *transport.Lines, m *placement.Map, op wire.Op, q *wire.Common) (transport.Reply, error) {
	ctx, cancel := context.WithTimeout(ctx, targetTimeout)
	defer cancel()
	n := m.NodeOf(q.Target)
	if n == nil {
		return transport.Reply{}, fmt.Errorf("target %v: %w", q.Target, rfs.ErrNotFound)
	}
	conn, err := lines.Conn(ctx, n.Addr)
	if err != nil {
		return transport.Reply{}, err
	}
	return conn.Call(ctx, op, wire.AppendCommon(nil, q), nil, nil)
}

// TargetStats asks targets for their state. The answers are in the order of ids, with nil where a target gave none.
func TargetStats(ctx context.Context, c *Cluster, m *placement.Map, ids []rfs.TargetID) []*wire.TargetStat {
	out := make([]*wire.TargetStat, len(ids))
	c.askTargets(ctx, m, ids, wire.OpTargetStat, wire.Common{}, func(i int, rep transport.Reply, err error) {
		if err != nil || rep.Status != wire.StatusOK {
			return
		}
		if st, err := wire.DecodeTargetStat(rep.Header); err == nil {
			out[i] = &st
		}
	})
	return out
}
