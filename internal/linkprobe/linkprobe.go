// Package linkprobe times the network between this host and storage nodes. A probe moves a MiB into a target's memory,
// and one back. It has a connection of its own, so it waits behind no other request, and it touches no disk.
package linkprobe

import (
	"cmp"
	"context"
	"iter"
	"slices"
	"time"

	"rfs"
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

// An End is a target, with the address of its node.
type End struct {
	Target rfs.TargetID
	Addr   transport.Addr
}

// A Prober sends probes.
type Prober struct {
	Transport transport.Transport
	Arena     interface {
		Get(ctx context.Context, n int) (transport.Buf, error)
	}
}

// Compare returns the best time of some probes of the targets of one node. Unless that is below enough, it also returns
// the median for the first few other nodes of all. A result is 0 if nothing could be measured.
func (p Prober) Compare(ctx context.Context, suspects []End, all iter.Seq[End], enough time.Duration) (took, usual time.Duration) {
	for i := 0; i < tries && len(suspects) > 0 && (took == 0 || took >= enough); i++ {
		if d := p.time(ctx, suspects[i%len(suspects)]); d > 0 {
			took = min(cmp.Or(took, d), d)
		}
	}
	if took < enough {
		return took, 0
	}
	var others []time.Duration
	tried := []transport.Addr{suspects[0].Addr}
	for x := range all {
		if slices.Contains(tried, x.Addr) {
			continue
		}
		if tried, others = append(tried, x.Addr), append(others, p.time(ctx, x)); len(others) == tries {
			break
		}
	}
	if slices.Sort(others); len(others) > 0 {
		usual = others[len(others)/2]
	}
	return took, usual
}

// time returns how long one probe takes, or 0 if that cannot be measured, or the target refuses it.
func (p Prober) time(ctx context.Context, to End) time.Duration {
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
	conn, err := Dial(ctx, p.Transport, to.Addr)
	began, rep := time.Now(), transport.Reply{}
	if err == nil {
		defer conn.Close()
		rep, err = conn.Call(ctx, wire.OpProbe, wire.AppendCommon(nil, &wire.Common{Target: to.Target}), bufs[0], bufs[1])
	}
	switch {
	case ctx.Err() != nil:
		return Timeout
	case err != nil || rep.Status != wire.StatusOK:
		return 0
	}
	return time.Since(began)
}

// Dial connects to a node as other hosts do, and never by its local socket.
func Dial(ctx context.Context, t transport.Transport, a transport.Addr) (transport.Conn, error) {
	return t.Dial(ctx, transport.Addr{Network: a.Network, Address: a.Address})
}
