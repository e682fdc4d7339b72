package keeper

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file measures the links and disks of targets. A target that refuses a probe passes it.

const (
	linkProbeMiB = 2 // one in each direction
	// slowLink is the least time of a probe that counts as slow, and linkTimeout the most that is measured.
	slowLink, linkTimeout = 50 * time.Millisecond, time.Second
	// linkTries is how often a probe must be slow, and with how many nodes it is compared.
	linkTries = 3
	// slowMiB is the time in which a slow disk writes, flushes and reads a MiB.
	slowMiB = 250 * time.Millisecond
)

// timeLinks returns the best time of some transfers to the targets of one node. Unless that is below enough, it also
// returns the median for some other nodes. A result is 0 if nothing could be measured.
func (t *term) timeLinks(m *placement.Map, ids []rfs.TargetID, enough time.Duration) (took, usual time.Duration) {
	for i := 0; i < linkTries && len(ids) > 0 && (took == 0 || took >= enough); i++ {
		if d := t.timeLink(m, ids[i%len(ids)]); d > 0 {
			took = min(cmp.Or(took, d), d)
		}
	}
	if took < enough {
		return took, 0
	}
	var others []time.Duration
	tried := []rfs.NodeID{m.Target(ids[0]).Node}
	for i := 0; i < len(m.Targets) && len(others) < linkTries; i++ {
		if x := &m.Targets[i]; x.State == placement.Up && !slices.Contains(tried, x.Node) {
			tried, others = append(tried, x.Node), append(others, t.timeLink(m, x.ID))
		}
	}
	if slices.Sort(others); len(others) > 0 {
		usual = others[len(others)/2]
	}
	return took, usual
}

// timeLink returns how long a transfer to a target's memory and back takes, or 0 if that cannot be measured.
func (t *term) timeLink(m *placement.Map, id rfs.TargetID) time.Duration {
	ctx, cancel := context.WithTimeout(t.ctx, linkTimeout)
	defer cancel()
	var bufs [2]transport.Buf
	for i := range bufs {
		b, err := t.Arena.Get(ctx, linkProbeMiB<<20/len(bufs))
		if err != nil {
			return 0
		}
		defer b.Release()
		clear(b.Bytes())
		bufs[i] = b
	}
	conn, err := t.dialFromAfar(ctx, m, id)
	began, rep := time.Now(), transport.Reply{}
	if err == nil {
		defer conn.Close()
		rep, err = conn.Call(ctx, wire.OpProbe, wire.AppendCommon(nil, &wire.Common{Target: id}), bufs[0], bufs[1])
	}
	switch {
	case ctx.Err() != nil:
		return linkTimeout
	case err != nil || rep.Status != wire.StatusOK:
		return 0
	}
	return time.Since(began)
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
	return t.Transport.Dial(ctx, transport.Addr{Network: n.Addr.Network, Address: n.Addr.Address})
}
