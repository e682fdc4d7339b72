package stripeio

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// An Object is the stripes of one file or pack.
type Object struct {
	ts     *Targets
	ID     rfs.InodeID
	File   rfs.InodeID // the file that writes to the object, or ID if that is unknown
	Layout rfs.Layout

	// Owed says that close(2) has returned before the targets had the bytes. Targets may then use their reserved space
	// to store them (wire.FlagOwed).
	Owed atomic.Bool

	// WriteBack is the context in which buffered bytes are written. It ends with the client.
	WriteBack trace.Task
	writer    fair.Context // the parent of WriteBack; it names the user whose share the writes use
	mixed     atomic.Bool  // writer has changed

	account rfs.InodeID   // see For
	stripes atomic.Uint32 // see Stripes; stored with mu held
	isRead  atomic.Bool   // the client has fetched bytes of it

	mu      sync.Mutex
	sent    bool                    // at least one write was given a tag
	clock   uint64                  // the highest clock among the tags of unreported writes, or 0
	touched Changes                 // the changes since the last SYNC
	old     map[rfs.TargetID]uint64 // by target, the newest page of another client that a write has made stale
	apart   apart

	unsynced unsynced
}

// Object returns a new object, to which nothing was sent.
func (ts *Targets) Object(id rfs.InodeID, l rfs.Layout) *Object {
	o := &Object{ts: ts, ID: id, File: id, Layout: l, touched: Changes{}}
	o.writer.Context = ts.work.Ctx
	o.WriteBack.BeginIn(&o.writer, ts.WriteBack())
	return o
}

// Successor returns the object that takes the place of o in its file. The next SYNC covers both.
func (o *Object) Successor(id rfs.InodeID) *Object {
	next := o.ts.Object(id, o.Layout).For(o.account)
	next.File, next.touched = o.File, o.TakeTouched()
	if next.AddUnsynced(o.Unsynced()); o.HasLost() {
		next.NoteLost()
	}
	next.WrittenBy(o.Writer())
	return next
}

// Stripes returns one more than the highest stripe that may have been sent to the targets, or 0.
func (o *Object) Stripes() uint32 { return o.stripes.Load() }

// WillSend counts a stripe in Stripes.
func (o *Object) WillSend(stripe uint32) {
	if n := min(stripe, math.MaxUint32-1) + 1; n > o.Stripes() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.stripes.Store(max(o.Stripes(), n))
	}
}

// tagged notes the tag of a write. Other clients may read the bytes before the write returns, and then truncate
// the file. The service must know the tag, to give the truncation a higher one.
func (o *Object) tagged(stripe uint32, t rfs.Tag) {
	o.WillSend(stripe)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.sent, o.clock = true, max(o.clock, t.HLC)
}

// Sent reports whether bytes were sent to targets.
func (o *Object) Sent() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.sent
}

// UnreportedClock returns the highest clock in the tag of a write that the metadata service has not heard of, or 0.
func (o *Object) UnreportedClock() uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.clock
}

// Reported notes that the metadata service has heard of a clock.
func (o *Object) Reported(clock uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.clock == clock {
		o.clock = 0
	}
}

// MovedTo notes that the bytes went into a pack, and none into stripes of their own. The next SYNC covers the pack.
func (o *Object) MovedTo(to *Object) {
	o.Touch(to.Touched())
	o.mu.Lock()
	defer o.mu.Unlock()
	o.stripes.Store(0)
	o.clock = 0
}

func (o *Object) key(stripe uint32, shard uint8) rfs.ShardKey {
	return rfs.ShardKey{Inode: o.ID, Stripe: stripe, Shard: shard}
}

// common returns the common header of a request to the slot member that stores a shard.
func (o *Object) common(slot *placement.Slot, stripe uint32, shard uint8) wire.Common {
	return wire.Common{Target: slot.Members[shard], Key: o.key(stripe, shard), Pool: o.Layout.Pool, Slot: slot.ID, Epoch: slot.Epoch, Session: o.ts.Session()}
}

// outdated reports whether the slot of a stripe has changed.
func (o *Object) outdated(stripe uint32, had *placement.Slot) bool {
	_, slot, err := o.ts.Map().Slot(o.Layout, stripe)
	return err == nil && slot.Epoch > had.Epoch
}

// leaderOf returns the common header of a request to the leader of a stripe's slot.
func (o *Object) leaderOf(stripe uint32) (c wire.Common, err error) {
	m := o.ts.Map()
	pool, slot, err := m.Slot(o.Layout, stripe)
	if err != nil {
		return c, err
	}
	leader := m.Leader(pool, slot)
	if leader < 0 {
		return c, noParity(slot)
	}
	return o.common(slot, stripe, uint8(leader)), nil
}

func noParity(slot *placement.Slot) error {
	return fmt.Errorf("slot %d has no live parity target: %w", slot.ID, rfs.ErrUnavailable)
}

func unreadable(t rfs.TargetID) error {
	return fmt.Errorf("target %v is down or syncing: %w", t, rfs.ErrUnavailable)
}

// askLeader sends RESOLVE or ORDER of a stripe to its slot's leader.
func (o *Object) askLeader(ctx context.Context, op wire.Op, stripe uint32, tag rfs.Tag) (transport.Reply, error) {
	c, err := o.leaderOf(stripe)
	if err != nil {
		return transport.Reply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, o.ts.cfg.CallTimeout)
	defer cancel()
	return o.ts.ask(ctx, c.Target, op, wire.AppendTagRequest(nil, &wire.TagRequest{Common: c, Tag: tag}), nil)
}
