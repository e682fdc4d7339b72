package chunkstore

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
)

// A store of format 2 can keep a change set for a slot: the shards that it has changed since the slot's members last
// agreed on them. docs/internals/resync.md has the protocol. The sets are in memory, and the index has a copy. A shard
// enters that copy by the same entry of the log as its first change. Rebuild does not restore it.

const (
	// maxRuns is how many runs a store remembers.
	maxRuns = 64
	// maxChanged bounds one set, which must fit a reply. All sets together may have that many shards, or one for each
	// bytesPerChanged of the capacity.
	maxChanged      = 1 << 17
	bytesPerChanged = 16 << 20
	// clearStep is how many shards ClearChanges removes while writers wait.
	clearStep = 256
)

// A Position is a point in the history of a store.
type Position struct {
	Run uint64 // a random number for each Open
	Seq uint64 // rises with each change of a tracked slot
}

// Changes describe the change set of a slot. All fields are empty in format 1.
type Changes struct {
	Shards []rfs.ShardKey // in ascending order
	// Agreed is the argument of the last ClearChanges. If it is empty, any shard may have changed.
	Agreed []Position
	// Runs has the last durable position of each recent run, and finally the present position: the mark.
	Runs []Position
}

// changeSets holds the sets. Shards are added under the shared barrier, and removed under the exclusive one.
type changeSets struct {
	runs []Position // constant after Open; the last one is the start of this run

	mu      sync.Mutex
	slots   map[slotRef]*changeSet
	shards  int    // in all sets
	durable uint64 // the seq of the last flush
	cleared int    // the shards removed since then
}

// A slotRef is pool<<32 | slot.
type slotRef uint64

func refOf(pool rfs.PoolID, slot rfs.SlotID) slotRef { return slotRef(pool)<<32 | slotRef(slot) }

const changeSetKeyLen = 7

func (r slotRef) shardKey(b []byte, k rfs.ShardKey) []byte {
	b = appendSlotKey(b[:0], rfs.PoolID(r>>32), rfs.SlotID(r), k)
	b[0] = keyChanged
	return b
}

func (r slotRef) key() []byte { return r.shardKey(nil, rfs.ShardKey{})[:changeSetKeyLen] }

type changeSet struct {
	shards map[rfs.ShardKey]uint64 // the seq of each one's last change
	agreed []Position
	last   uint64 // a seq that covers all changes of the slot
	since  uint64 // the seq at which the set was started or last cleared; earlier marks are void
	tries  int    // the rounds that have seen all changes up to last
}

// start adds an empty set.
func (cs *changeSets) start(ref slotRef, seq uint64) {
	cs.slots[ref] = &changeSet{shards: map[rfs.ShardKey]uint64{}, last: seq, since: seq}
}

// add puts a shard into a set, and into c if it is new there.
func (cs *changeSets) add(c *change, ref slotRef, key rfs.ShardKey, seq uint64) {
	set := cs.slots[ref]
	was, has := set.shards[key]
	if set.shards[key] = max(was, seq); !has {
		cs.shards++
		c.set(ref.shardKey(make([]byte, 0, slotKeyLen), key), nil)
	}
}

func (cs *changeSets) at(seq uint64) Position { return Position{cs.runs[len(cs.runs)-1].Run, seq} }

// changeShard is applyToShard for a change that other members can see. r is any record of the shard.
func (s *Store) changeShard(key rfs.ShardKey, r record, c *change) error {
	cs, ref := &s.changeSets, refOf(r.pool(), r.slot())
	cs.mu.Lock()
	if set := cs.slots[ref]; set != nil {
		set.last, set.tries = s.seq.Add(1), 0
		if cs.add(c, ref, key, set.last); s.overflows(set) {
			pause.Signal(s.flushSoon)
		}
	}
	cs.mu.Unlock()
	return s.applyToShard(key, *c)
}

func (s *Store) overflows(set *changeSet) bool {
	most := s.o.maxChanged
	return len(set.shards) > most || s.changeSets.shards > max(most, int(s.capacity/bytesPerChanged))
}

// limitChanges gives up the largest sets until the others are within their bounds. The caller holds the barrier
// exclusively, and applies c.
func (s *Store) limitChanges(c *change) {
	cs := &s.changeSets
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for cs.shards > s.o.maxChanged {
		ref := slices.MaxFunc(slices.Collect(maps.Keys(cs.slots)), func(a, b slotRef) int {
			return cmp.Compare(len(cs.slots[a].shards), len(cs.slots[b].shards))
		})
		if !s.overflows(cs.slots[ref]) {
			return
		}
		s.log.Info("too many changes to track: the slot will be compared in full", "pool", rfs.PoolID(ref>>32), "slot", rfs.SlotID(ref))
		cs.remove(c, ref)
	}
}

func (cs *changeSets) remove(c *change, ref slotRef) {
	if set := cs.slots[ref]; set != nil {
		cs.shards -= len(set.shards)
		delete(cs.slots, ref)
		c.add(opDeleteRange, ref.key(), (ref + 1).key())
	}
}

// flushed records that all changes up to seq are durable.
func (cs *changeSets) flushed(seq uint64) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	cs.durable, cs.cleared = seq, 0
}

// editChanges calls edit while no shard changes, and applies its change. A lazy change causes no flush: it goes to the
// disk with the next one.
func (s *Store) editChanges(edit func(cs *changeSets, c *change) (lazy bool)) error {
	if err := s.awaitLog(); err != nil || s.journal.Load() == nil {
		return err
	}
	s.barrier.Lock()
	defer s.barrier.Unlock()
	s.changeSets.mu.Lock()
	defer s.changeSets.mu.Unlock()
	var c change
	if edit(&s.changeSets, &c) {
		defer s.changes.Store(s.changes.Load())
	}
	if len(c) == 0 {
		return nil
	}
	return s.apply(c)
}

// Changes returns the change set of a slot. With track, it starts one if there is none.
func (s *Store) Changes(pool rfs.PoolID, slot rfs.SlotID, track bool) (list Changes, err error) {
	ref := refOf(pool, slot)
	err = s.editChanges(func(cs *changeSets, c *change) bool {
		if track && cs.slots[ref] == nil {
			cs.start(ref, s.seq.Add(1))
			c.set(runsKey, encodePositions(cs.runs))
		}
		list.Runs = slices.Clone(cs.runs)
		list.Runs[len(list.Runs)-1].Seq = s.seq.Load()
		if set := cs.slots[ref]; set != nil {
			list.Shards, list.Agreed = set.list(), slices.Clone(set.agreed)
		}
		return false
	})
	slices.SortFunc(list.Shards, rfs.ShardKey.Compare)
	return list, err
}

func (set *changeSet) list() []rfs.ShardKey {
	return slices.AppendSeq(make([]rfs.ShardKey, 0, len(set.shards)), maps.Keys(set.shards))
}

// HasChanges reports whether the slot needs a round. Shards that two rounds could not clear do not count until the slot
// changes again. Each ClearChanges raises round.
func (s *Store) HasChanges(pool rfs.PoolID, slot rfs.SlotID) (has bool, round uint64) {
	cs := &s.changeSets
	cs.mu.Lock()
	defer cs.mu.Unlock()
	set := cs.slots[refOf(pool, slot)]
	if set == nil {
		return s.journal.Load() != nil, 0
	}
	// The members need a newer position of this store before it forgets the run of the one that they have.
	recent := slices.ContainsFunc(cs.runs[max(len(cs.runs)-maxRuns/2, 0):], func(end Position) bool {
		return slices.ContainsFunc(set.agreed, func(p Position) bool { return p.Run == end.Run })
	})
	return !recent || len(set.shards) > 0 && set.tries < 2, set.since
}

// SyncChanges returns a position that covers all changes of a slot so far, once it is durable. If it must wait for
// that, it does so as Sync, or with later as SyncLater. It returns rfs.ErrNotFound if the slot has no change set.
func (s *Store) SyncChanges(ctx context.Context, pool rfs.PoolID, slot rfs.SlotID, later bool) (Position, error) {
	cs := &s.changeSets
	cs.mu.Lock()
	set := cs.slots[refOf(pool, slot)]
	if set == nil {
		cs.mu.Unlock()
		return Position{}, fmt.Errorf("chunkstore: change set of slot %d of pool %d: %w", slot, pool, rfs.ErrNotFound)
	}
	at, durable := cs.at(set.last), set.last <= cs.durable
	cs.mu.Unlock()
	if durable {
		return at, s.usable()
	}
	return at, s.joinFlush(ctx, later)
}

// ClearChanges ends a round: it stores agreed, and leaves in the slot's set only the shards in differ and those that
// have changed since Changes returned the mark. It does nothing if the set was cleared or given up since the mark.
func (s *Store) ClearChanges(pool rfs.PoolID, slot rfs.SlotID, mark Position, agreed []Position, differ []rfs.ShardKey) error {
	ref := refOf(pool, slot)
	var shards []rfs.ShardKey
	var round uint64
	err := s.editChanges(func(cs *changeSets, c *change) (lazy bool) {
		set := cs.slots[ref]
		if set == nil || mark != cs.at(mark.Seq) || mark.Seq < set.since {
			return false
		}
		if set.last <= mark.Seq {
			set.tries++
		}
		shards, round = set.list(), s.seq.Add(1)
		for _, key := range differ {
			cs.add(c, ref, key, round)
		}
		c.set(ref.key(), encodePositions(agreed))
		lazy = slices.EqualFunc(set.agreed, agreed, func(a, b Position) bool { return a.Run == b.Run })
		set.agreed, set.since = slices.Clone(agreed), round
		return lazy
	})
	for some := range slices.Chunk(shards, clearStep) {
		err = cmp.Or(err, s.editChanges(func(cs *changeSets, c *change) (lazy bool) {
			if set := cs.slots[ref]; set != nil && set.since == round {
				cs.clear(c, ref, some, mark.Seq)
			}
			return cs.cleared <= 1 // a lone write must not cost one more flush
		}))
	}
	return err
}

// clear removes those of the shards that have not changed since the mark.
func (cs *changeSets) clear(c *change, ref slotRef, shards []rfs.ShardKey, mark uint64) {
	set := cs.slots[ref]
	for _, key := range shards {
		if set.shards[key] <= mark {
			delete(set.shards, key)
			c.delete(ref.shardKey(make([]byte, 0, slotKeyLen), key))
			cs.shards--
			cs.cleared++
		}
	}
	if len(set.shards) == 0 {
		set.shards = map[rfs.ShardKey]uint64{} // a map never shrinks
	}
}

// ForgetChanges gives up the change set of a slot, if it has one.
func (s *Store) ForgetChanges(pool rfs.PoolID, slot rfs.SlotID) error {
	if _, round := s.HasChanges(pool, slot); round == 0 {
		return nil // without making writers wait
	}
	return s.editChanges(func(cs *changeSets, c *change) bool {
		cs.remove(c, refOf(pool, slot))
		return false
	})
}

// loadChanges reads the sets, and begins a run. The last run has ended at synced. The caller applies c together with
// the new value of syncedKey.
func (s *Store) loadChanges(c *change, synced uint64) (err error) {
	cs, seq := &s.changeSets, s.seq.Load()
	cs.slots, cs.durable = map[slotRef]*changeSet{}, seq
	stored, err := s.get(runsKey)
	runs := decodePositions(stored)
	cs.runs = append(runs[max(len(runs)+1-maxRuns, 0):], Position{random.Uint64(), seq})
	if len(runs) == 0 {
		return err
	}
	cs.runs[len(cs.runs)-2].Seq = synced
	c.set(runsKey, encodePositions(cs.runs))
	if scrub, _ := s.ScrubState(); s.recovery.OldCopy || s.recovery.Cut || scrub.Rebuilt { // a Check may have seen the cut
		c.add(opDeleteRange, []byte{keyChanged}, []byte{keyChanged + 1})
		return nil
	}
	for k, v := range s.entries(ofKind(keyChanged), &err) {
		if len(k) != changeSetKeyLen && len(k) != slotKeyLen {
			return fmt.Errorf("index key %x is not of a change set", k)
		}
		ref := refOf(rfs.PoolID(be.Uint16(k[1:])), rfs.SlotID(be.Uint32(k[3:])))
		if cs.slots[ref] == nil {
			cs.start(ref, seq)
		}
		if len(k) == changeSetKeyLen {
			cs.slots[ref].agreed = decodePositions(v)
		} else {
			cs.slots[ref].shards[parseShardPrefix(k[changeSetKeyLen-1:])] = seq
			cs.shards++
		}
	}
	return err
}

func encodePositions(ps []Position) []byte {
	b, _ := binary.Append(nil, be, ps) // numbers cannot fail
	return b
}

func decodePositions(b []byte) []Position {
	ps := make([]Position, len(b)/binary.Size(Position{}))
	_, _ = binary.Decode(b, be, ps) // b is long enough
	return ps
}
