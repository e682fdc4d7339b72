// Package linkprobe times the network between this host and storage nodes. A probe moves a MiB into a target's memory,
// and one back. It has a connection of its own, so it waits behind no other request, and it touches no disk.
package linkprobe

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// MiB is what a probe moves, in both directions together.
	MiB = 2
	// Timeout is the most time that a probe measures.
	Timeout = time.Second
	// tries is how often a probe must be slow, and with how many nodes it is compared.
	tries = 3
)

// A Prober sends probes.
type Prober struct {
	Transport transport.Transport
	Arena     interface {
		Get(ctx context.Context, n int) (transport.Buf, error)
	}
	Self rfs.NodeID // is left out of comparisons; it may be zero
}

// Compare returns the best time of some probes of the targets of one node. Unless that is below enough, it also returns
// the median for a few other nodes that are up. A result is 0 if nothing could be measured.
func (p Prober) Compare(ctx context.Context, m *placement.Map, suspects []rfs.TargetID, enough time.Duration) (took, usual time.Duration) {
	for i := 0; i < tries && len(suspects) > 0 && (took == 0 || took >= enough); i++ {
		if d := p.time(ctx, m, suspects[i%len(suspects)]); d > 0 {
			took = min(cmp.Or(took, d), d)
		}
	}
	if took < enough {
		return took, 0
	}
	var others []time.Duration
	tried := []rfs.NodeID{p.Self, m.Target(suspects[0]).Node}
	first := int(binary.LittleEndian.Uint16(p.Self[:])) // so that all servers do not load the same nodes
	for i := 0; i < len(m.Targets) && len(others) < tries; i++ {
		if t := &m.Targets[(first+i)%len(m.Targets)]; t.State == placement.Up && !slices.Contains(tried, t.Node) {
			tried, others = append(tried, t.Node), append(others, p.time(ctx, m, t.ID))
		}
	}
	if slices.Sort(others); len(others) > 0 {
		usual = others[len(others)/2]
	}
	return took, usual
}

// time returns how long one probe takes, or 0 if that cannot be measured, or the target refuses it.
func (p Prober) time(ctx context.Context, m *placement.Map, to rfs.TargetID) time.Duration {
	n := m.NodeOf(to)
	if n == nil {
		return 0
	}
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	var bufs [2]transport.Buf
	for i := range bufs {
		b, err := p.Arena.Get(ctx, MiB<<20/len(bufs))
		if err != nil {
			return 0
		}
		defer b.Release()
		clear(b.Bytes())
		bufs[i] = b
	}
	conn, err := p.Transport.Dial(ctx, FromAfar(n.Addr))
	began, rep := time.Now(), transport.Reply{}
	if err == nil {
		defer conn.Close()
		rep, err = conn.Call(ctx, wire.OpProbe, wire.AppendCommon(nil, &wire.Common{Target: to}), bufs[0], bufs[1])
	}
	switch {
	case ctx.Err() != nil:
		return Timeout
	case err != nil || rep.Status != wire.StatusOK:
		return 0
	}
	return time.Since(began)
}

// FromAfar returns the address that other hosts use. It lacks the local socket.
func FromAfar(a transport.Addr) transport.Addr {
	return transport.Addr{Network: a.Network, Address: a.Address}
}

// Knock opens a new connection, and closes it. It returns the error of the dial.
func Knock(ctx context.Context, t transport.Transport, a transport.Addr) error {
	conn, err := t.Dial(ctx, a)
	if err == nil {
		_ = conn.Close()
	}
	return err
}
