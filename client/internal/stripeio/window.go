package stripeio

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/pipe"
	"rfs/client/internal/stripebuf"
	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/transport/arena"
	"rfs/transport/wire"
)

// A write waits for all live members of its write set, because a reader asks only one target for a shard, and must
// find every acknowledged write there. So a slow target delays all stripes of which it has a shard, until the map
// removes it. Two limits keep these stripes from using up the memory and delaying all others:
//
//	window         One target may occupy 75% of the least send window, 16 MiB at most. It then counts as behind,
//	               and gets no more stripes until it answers.
//	Memory.Spare   A quarter of the memory for dirty bytes is used only while some target is behind,
//	               and only by stripes that need no such target.

// The send window counts bytes of parity. Its size follows the rate and the delay of long writes (package pipe), from
// Memory.Window up to the limit of Memory.Send.

const (
	// DataPerParity is how many bytes of stripe buffers the client has for each byte of the send window.
	DataPerParity = 3
	// leastCost is what a short version takes of the window. Each of its requests takes as much of a server's credits.
	leastCost = 128 << 10
	sendGain  = 1.5
)

// inTurn waits until the slot can be written, none of its targets is behind, and the send window has space. It then
// calls send, which sends a version of the shards in set, with bytes of b. A short version of a quiet user does not
// wait (users.go).
func (w *version) inTurn(ctx context.Context, set rfs.ShardSet, b *stripebuf.Buffer, send func() error) error {
	key, short := w.ts.keyOf(ctx), b.Memory() <= shortWrite
	passes, stripes := w.ts.window.arrive(key.User, short)
	w.passes, w.shares = passes, w.shares && !passes && stripes > sharingFrom
	w.cost = w.costOf(b)
	defer func() {
		w.ts.window.depart(key.User, w.passes)
		w.passes = false
	}()
	if !w.passes {
		if err := w.awaitWindow(ctx, key, set); err != nil {
			return err
		}
		defer w.ts.window.end(w.cost)
		defer w.updatePending(nil)
	}
	w.w = rfs.ShardSet{}
	defer w.reset()
	began := time.Now()
	err := send()
	if err == nil && b.Full() { // a wide stripe is limited by its buffer, and not by its parity
		w.ts.window.note(max(w.cost, b.Memory()/DataPerParity), began)
	}
	return err
}

// costOf returns what a version with bytes of b takes of the send window.
func (w *version) costOf(b *stripebuf.Buffer) int64 {
	each := uint32(min(b.Memory(), partialMax))
	if w.kind == wire.Full {
		each = b.Longest()
	}
	least := int64(leastCost)
	if w.ts.window.widest < 4*partialMax { // with so little memory, more stripes at a slow target make shares uneven
		least = partialMax
	} else if w.shares {
		least = maxSharing
	}
	return max(int64(max(b.Layout.M, 1))*stripebuf.ClassSize(each), least)
}

func (w *version) awaitWindow(ctx context.Context, key fair.Key, set rfs.ShardSet) error {
	for begun := false; !begun; {
		news := w.ts.nextMap()
		w.w = set
		err := w.members(ctx)
		if err == nil {
			w.pending = w.pending[:0]
			for _, l := range w.legs {
				w.pending = append(w.pending, l.target)
			}
			turn := trace.WaitFor(ctx, w.ts.WriteBack())
			begun, err = w.ts.window.begin(ctx, key, w.pending, w.cost, news)
			turn.End()
		}
		if err != nil {
			w.pending = w.pending[:0]
			return err
		}
	}
	return nil
}

// updatePending releases the version's pending bytes in the send window for all targets, except for those legs that
// have not accepted it yet.
func (w *version) updatePending(legs []leg) {
	w.pending = slices.DeleteFunc(w.pending, func(t rfs.TargetID) bool {
		if slices.ContainsFunc(legs, func(l leg) bool { return l.target == t && l.state != legTaken }) {
			return false
		}
		w.ts.window.answered(t, w.cost)
		return true
	})
}

// window is the send window. It admits stripes by fair shares, and counts the pending bytes of each target.
type window struct {
	size   atomic.Int64 // changed with mu held
	widest int64
	most   int64 // the most bytes that may be pending at one target

	mu       sync.Mutex
	gauge    pipe.Gauge
	used     int64 // bytes of the window in use
	crowded  bool  // a sender is waiting for space in the window
	admitted int   // senders that use the window
	pending  map[rfs.TargetID]load
	caught   uint64 // how often a target caught up
	senders  fair.Queue[turn]

	// The stripes that wait or are being sent (users.go).
	stripes, passing int
	byUser           map[uint32]int

	behind   atomic.Pointer[[]rfs.TargetID] // targets that get no more stripes now; changed with mu held
	spare    *arena.Budget                  // usable only while some target is behind
	spareMax int64
}

// A load is what a target has yet to answer.
type load struct {
	bytes   int64
	stripes int
}

// A sender waits for space in the window, and for its targets to catch up.
type sender = fair.Item[turn]

type turn struct {
	members []rfs.TargetID
	ready   chan struct{}
}

// maxPending bounds the pending bytes of one target, since all targets of a node share the credits that the node
// grants a client.
const maxPending = 16 << 20

func (s *window) init(mem *Memory) {
	s.size.Store(mem.Window)
	s.widest, s.gauge = mem.Send.Limit(), pipe.Gauge{Gain: sendGain, Floor: mem.Window}
	s.most, s.spare, s.spareMax = min(mem.Window/4*3, maxPending), mem.Spare, mem.SpareMax
	s.pending, s.byUser = map[rfs.TargetID]load{}, map[uint32]int{}
	s.behind.Store(&[]rfs.TargetID{})
}

// isBehind reports whether one of the targets is behind.
func (s *window) isBehind(members []rfs.TargetID) bool {
	behind := *s.behind.Load()
	return len(behind) > 0 && slices.ContainsFunc(members, func(t rfs.TargetID) bool { return slices.Contains(behind, t) })
}

// setBehind records which targets are behind, and enables the spare memory if there are any. mu is held.
func (s *window) setBehind(targets []rfs.TargetID) {
	s.behind.Store(&targets)
	open := s.spareMax
	if len(targets) == 0 {
		open = 0
	}
	s.spare.SetLimit(open)
}

// begin waits until n bytes of the window are free and none of the members is behind. It then counts the bytes as
// pending at each member. It returns false if a newer map arrives first.
func (s *window) begin(
	ctx context.Context, k fair.Key, members []rfs.TargetID, n int64, news <-chan struct{},
) (bool, error) {
	x := &sender{Key: k, Cost: n, Value: turn{members, make(chan struct{})}}
	s.mu.Lock()
	s.senders.Push(x)
	s.serve()
	s.mu.Unlock()
	var err error
	select {
	case <-x.Value.ready:
		return true, nil
	case <-news:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.senders.Remove(x) { // its turn came meanwhile
		return true, nil
	}
	s.serve() // the next one may need less
	return false, err
}

// note adapts the window's size to a stripe that the targets have accepted. The stripe's end admits the next ones.
func (s *window) note(bytes int64, began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.size.Store(min(max(s.gauge.Note(now, bytes, now.Sub(began)), s.gauge.Floor), s.widest))
}

// end returns n bytes to the window.
func (s *window) end(n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.used, s.admitted = s.used-n, s.admitted-1
	s.serve()
}

// serve admits the waiting senders in turn, and skips those whose targets are behind. mu is held.
func (s *window) serve() {
	for {
		x := s.senders.First(func(x *sender) bool { return !s.isBehind(x.Value.members) })
		if s.crowded = x != nil && s.used > 0 && s.used+x.Cost > s.size.Load(); x == nil || s.crowded {
			return
		}
		s.senders.Take(x)
		s.used, s.admitted = s.used+x.Cost, s.admitted+1
		s.charge(x.Value.members, x.Cost)
		close(x.Value.ready)
	}
}

// charge adds n pending bytes to each target. mu is held.
func (s *window) charge(members []rfs.TargetID, n int64) {
	behind := *s.behind.Load()
	more := slices.Clone(behind)
	for _, t := range members {
		if s.addLoad(t, n, 1)+n > s.most && !slices.Contains(more, t) {
			more = append(more, t)
		}
	}
	if len(more) > len(behind) {
		s.setBehind(more)
	}
}

// addLoad changes a target's load, and returns its bytes. mu is held.
func (s *window) addLoad(t rfs.TargetID, bytes int64, stripes int) int64 {
	l := s.pending[t]
	s.pending[t] = load{l.bytes + bytes, l.stripes + stripes}
	return l.bytes + bytes
}

// answered notes that a target has answered for n bytes.
func (s *window) answered(t rfs.TargetID, n int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	left, behind := s.addLoad(t, -n, -1), *s.behind.Load()
	if !slices.Contains(behind, t) || left > 0 && left+n > s.most {
		return
	}
	s.setBehind(slices.DeleteFunc(slices.Clone(behind), func(b rfs.TargetID) bool { return b == t }))
	s.caught++
	s.serve()
}

// WindowUse reports whether another stripe would have to wait for the send window. busy says that it has a stripe for
// each MiB, not counting those that wait for a target that is behind.
func (ts *Targets) WindowUse() (full, busy bool) {
	s := &ts.window
	s.mu.Lock()
	defer s.mu.Unlock()
	size, moving := s.size.Load(), s.admitted
	for _, t := range *s.behind.Load() {
		moving -= s.pending[t].stripes
	}
	return s.crowded || s.used >= size, int64(moving)<<20 >= size
}

// Widened returns by how many bytes the send window exceeds Memory.Window.
func (ts *Targets) Widened() int64 { return ts.window.size.Load() - ts.cfg.Memory.Window }

// Beside returns a function that reports whether some target is behind while none of the stripe's members is. The
// function takes no lock.
func (o *Object) Beside(stripe uint32) func() bool {
	s, members := &o.ts.window, o.members(stripe)
	return func() bool { return len(*s.behind.Load()) > 0 && !s.isBehind(members) }
}

// Delayed reports whether a write of the stripe would wait for a target that is behind. *memo starts at 0, and caches
// a positive answer until some target catches up.
func (o *Object) Delayed(stripe uint32, memo *uint64) bool {
	s := &o.ts.window
	if len(*s.behind.Load()) == 0 {
		return false
	}
	s.mu.Lock()
	now := s.caught + 1
	s.mu.Unlock()
	if *memo != now && s.isBehind(o.members(stripe)) {
		*memo = now
	}
	return *memo == now
}

// members returns the targets that a write of the whole stripe goes to, by the newest map.
func (o *Object) members(stripe uint32) []rfs.TargetID {
	m := o.ts.Map()
	_, slot, err := m.Slot(o.Layout, stripe)
	if err != nil {
		return nil
	}
	live := make([]rfs.TargetID, 0, len(slot.Members)+1)
	for _, t := range liveMembers(m, slot) {
		live = append(live, t)
	}
	return live
}
