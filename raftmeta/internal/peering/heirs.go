package peering

import (
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
)

// heirs tells the tops of other groups what they inherit from this one's directories, after each change of their stubs
// or of a directory above these. A new leader does not know what has arrived, and tells all. Each group has a queue of
// its own, so one that is down holds no other up.
type heirs struct {
	*Peers
	work chan struct{} // capacity 1: dirty or changed has something new

	mu         sync.Mutex
	dirty      map[rfs.InodeID]struct{} // stubs
	changed    map[rfs.InodeID]struct{} // directories
	lost       bool                     // a group may have lost what it was told
	recoveries uint32                   // of all further groups
	reading    bool                     // a pass is under way, or the first is still to come
	queues     map[uint32]*heirQueue    // only those with work
	progress   chan struct{}            // is closed, and replaced, when a pass or a request ends

	// These belong to run.
	ways map[rfs.InodeID]struct{}          // the directories above the stubs
	told map[rfs.InodeID][sha256.Size]byte // the hash of what was last queued for each top
}

// An heirQueue has what the tops of one group have not been told yet.
type heirQueue struct {
	tops   map[uint64]*grouppb.Inherited
	failed bool // the last request has
}

// heirsAtOnce is how many tops one command updates, which takes a few milliseconds.
const heirsAtOnce = 128

func (h *heirs) init(p *Peers) {
	h.Peers, h.work, h.progress, h.reading = p, make(chan struct{}, 1), make(chan struct{}), true
	h.dirty, h.changed, h.queues = map[rfs.InodeID]struct{}{}, map[rfs.InodeID]struct{}{}, map[uint32]*heirQueue{}
	h.ways, h.told = map[rfs.InodeID]struct{}{}, map[rfs.InodeID][sha256.Size]byte{}
}

func (h *heirs) mark(stubs, dirs []rfs.InodeID) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, ino := range stubs {
		h.dirty[ino] = struct{}{}
	}
	for _, ino := range dirs {
		h.changed[ino] = struct{}{}
	}
	pause.Signal(h.work)
}

// noteTable has all tops told again if a group has gone on from an older state.
func (h *heirs) noteTable(table *grouppb.Table) {
	var sum uint32
	for _, g := range table.GetGroups() {
		sum += g.GetRecoveries()
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if sum != h.recoveries {
		h.recoveries, h.lost = sum, true
		pause.Signal(h.work)
	}
}

// Bequeathed reports whether all groups that answer have what their tops inherit. If not, the channel is closed when
// that may have changed.
func (p *Peers) Bequeathed() (<-chan struct{}, bool) {
	h := &p.heirs
	h.mu.Lock()
	defer h.mu.Unlock()
	done := !h.reading && len(h.dirty)+len(h.changed) == 0
	for _, q := range h.queues {
		done = done && q.failed
	}
	return h.progress, done
}

// advance wakes the callers of Bequeathed. mu is held.
func (h *heirs) advance() {
	close(h.progress)
	h.progress = make(chan struct{})
}

func (h *heirs) run() {
	for all := h.view.Standing().Several; h.ctx.Err() == nil; {
		err := h.pass(all)
		if all = err != nil; all {
			h.Log.Error("borders not read", "err", err)
			pause.For(h.ctx, callTime)
		} else {
			_ = pause.Await(h.ctx, h.work) // the loop ends with the context
		}
	}
}

// pass queues what the tops of the dirty stubs inherit. It looks at all stubs if all is set, or if a directory above one
// has changed.
func (h *heirs) pass(all bool) (err error) {
	h.mu.Lock()
	stubs := slices.Collect(maps.Keys(h.dirty))
	for dir := range h.changed {
		_, isWay := h.ways[dir]
		_, isStub := h.told[dir]
		all = all || isWay
		if isStub {
			stubs = append(stubs, dir)
		}
	}
	clear(h.dirty)
	clear(h.changed)
	if h.lost {
		clear(h.told)
	}
	all, h.lost, h.reading = all || h.lost, false, true
	h.mu.Unlock()
	for _, ino := range stubs {
		delete(h.told, ino)
	}
	if all {
		clear(h.ways)
		stubs, err = h.view.Stubs()
	}
	if err == nil && len(stubs) > 0 {
		err = h.queue(stubs)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reading = false
	h.advance()
	return err
}

// queue adds what is new for the tops of some stubs to the queues of their groups.
func (h *heirs) queue(stubs []rfs.InodeID) error {
	all, ways, err := h.view.Bequests(stubs)
	for _, dir := range ways {
		h.ways[dir] = struct{}{}
	}
	for _, b := range all {
		top, sum := rfs.InodeID(b.GetTop()), sha256.Sum256(grouppb.Encode(b.Inherited))
		if h.told[top] != sum {
			h.told[top] = sum
			h.add(b.To, b.Inherited)
		}
	}
	return err
}

func (h *heirs) add(group uint32, from *grouppb.Inherited) {
	h.mu.Lock()
	defer h.mu.Unlock()
	q := h.queues[group]
	if q == nil {
		q = &heirQueue{tops: map[uint64]*grouppb.Inherited{}}
		h.queues[group] = q
		h.spawn(func() { h.drain(group, q) })
	}
	q.tops[from.GetTop()] = from
}

// drain sends the queue of a group until it is empty, or the leadership ends.
func (h *heirs) drain(group uint32, q *heirQueue) {
	for some := h.next(group, q, nil, nil); len(some) > 0; {
		err := h.send(group, some)
		if some = h.next(group, q, some, err); err != nil && !pause.For(h.ctx, h.Round) {
			return
		}
	}
}

// next notes the outcome of a request, and returns the tops for the next one. It drops a queue that is empty.
func (h *heirs) next(group uint32, q *heirQueue, sent []*grouppb.Inherited, err error) (some []*grouppb.Inherited) {
	h.mu.Lock()
	defer h.mu.Unlock()
	defer h.advance()
	q.failed = err != nil
	for _, from := range sent {
		if err == nil && q.tops[from.GetTop()] == from {
			delete(q.tops, from.GetTop())
		}
	}
	for _, from := range q.tops {
		if some = append(some, from); len(some) == heirsAtOnce {
			break
		}
	}
	if len(some) == 0 {
		delete(h.queues, group)
	}
	return some
}

func (h *heirs) send(group uint32, all []*grouppb.Inherited) error {
	ctx, cancel := context.WithTimeout(h.ctx, callTime)
	defer cancel()
	_, err := h.command(ctx, group, &grouppb.Command{Op: &grouppb.Command_Inherit{Inherit: &grouppb.Inheritance{Stamp: h.stamp(), All: all}}})
	if errors.Is(err, remote.ErrGroupRemoved) {
		return nil
	}
	return err
}
