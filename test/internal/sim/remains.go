package sim

import (
	"context"
	"slices"
	"sync"

	"rfs"
	"rfs/fsck"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// remains knows the writes that a recovery of a size could not settle, because their target was away. If the other
// members then crash, that target may have the last copy for all they know, and the write takes effect late
// (docs/admin/guarantees.md). The zero value is ready.
type remains struct {
	mu      sync.Mutex
	written []remain // a map would draw a random number, and so change all seeds
}

// A remain is a stripe that a client has written on a target since that was last asked to settle the file.
type remain struct {
	object rfs.InodeID
	target rfs.TargetID
	stripe uint32
	missed bool // other targets were asked meanwhile
}

// A remainsTap is a storage daemon whose requests remains sees.
type remainsTap struct {
	transport.Handler
	all *remains
}

func (t remainsTap) ServeRPC(ctx context.Context, r transport.Request) {
	switch c, _ := wire.DecodeCommon(r.Header()); {
	case r.Op() == wire.OpPrepare && c.Flags&wire.FlagRepair == 0:
		t.all.wrote(remain{object: c.Key.Inode, target: c.Target, stripe: c.Key.Stripe})
	case r.Op() == wire.OpPrepares:
		all, _, _ := wire.DecodePrepares(r.Header(), nil)
		for _, p := range all {
			c, _ := wire.DecodeCommon(p.Header)
			t.all.wrote(remain{object: c.Key.Inode, target: c.Target, stripe: c.Key.Stripe})
		}
	case r.Op() == wire.OpExtents && c.Flags&wire.FlagSettle != 0:
		q, _ := wire.DecodeInodeRequest(r.Header())
		for span := range q.Inodes.From(0) {
			t.all.settled(span, c.Target)
		}
	}
	t.Handler.ServeRPC(ctx, r)
}

func (rs *remains) wrote(x remain) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if !slices.Contains(rs.written, x) {
		rs.written = append(rs.written, x)
	}
}

func (rs *remains) settled(span rfs.InodeRange, on rfs.TargetID) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	isAsked := func(x remain) bool { return span.First <= x.object && x.object < span.End }
	rs.written = slices.DeleteFunc(rs.written, func(x remain) bool { return isAsked(x) && x.target == on })
	for i, x := range rs.written {
		rs.written[i].missed = x.missed || isAsked(x)
	}
}

// explain reports whether the bytes behind a file's end lie in such a stripe, whose slot has lost writes.
func (rs *remains) explain(f *fsck.Finding, m *placement.Map, l rfs.Layout) bool {
	stripe, _ := l.Stripe(f.Want - 1)
	_, slot, err := m.Slot(l, stripe)
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return err == nil && slot.Lost.End != 0 &&
		slices.ContainsFunc(rs.written, func(x remain) bool { return x.missed && x.object == f.Inode && x.stripe == stripe })
}
