package keeper

import (
	"context"
	"errors"
	"time"

	"rfs"
	"rfs/internal/linkprobe"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file measures the links and disks of targets. A target that refuses a probe passes it.

const (
	// slowLink is the least time of a probe that counts as slow.
	slowLink = 50 * time.Millisecond
	// slowMiB is the time in which a slow disk writes, flushes and reads a MiB.
	slowMiB = 250 * time.Millisecond
)

// timeLinks compares the link of one node, which has these targets, with those of others: see linkprobe.Prober.Compare.
func (t *term) timeLinks(m *placement.Map, ids []rfs.TargetID, enough time.Duration) (took, usual time.Duration) {
	return linkprobe.Prober{Transport: t.Transport, Arena: t.Arena}.Compare(t.ctx, m, ids, enough)
}

// hasSlowDisk probes a disk. again says that it has just been slow, and may refuse because that probe still runs.
func (t *term) hasSlowDisk(m *placement.Map, id rfs.TargetID, again bool) bool {
	b, err := t.call(m, id, wire.OpProbe, wire.AppendCommon(nil, &wire.Common{Target: id, Flags: wire.FlagDisk}))
	if err != nil {
		return errors.Is(err, context.DeadlineExceeded) || again && errors.Is(err, rfs.ErrUnavailable)
	}
	rep, err := wire.DecodeProbeReply(b)
	return err == nil && rep.Write+rep.Read >= time.Duration(rep.Bytes>>20)*slowMiB
}

// dialFromAfar connects to a target at the address that clients on other hosts use.
func (t *term) dialFromAfar(ctx context.Context, m *placement.Map, id rfs.TargetID) (transport.Conn, error) {
	n := m.NodeOf(id)
	if n == nil {
		return nil, rfs.ErrNotFound
	}
	return t.Transport.Dial(ctx, linkprobe.FromAfar(n.Addr))
}
