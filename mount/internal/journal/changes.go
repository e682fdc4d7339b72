package journal

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
)

// A Change says that a user has changed a file or a directory, and that only the process may know.
type Change struct {
	Inode  rfs.InodeID
	By     fair.Key
	Thread uint32 // 0 if unknown
	Bytes  bool   // it is not only of names or attributes
}

// Changes has a Change from before a request begins until the servers have its effect.
type Changes struct {
	// IsStored reports whether the servers have all finished changes of an inode. It is set before the first call.
	IsStored func(rfs.InodeID) bool

	table  *Table[Change]
	count  atomic.Int64
	added  chan struct{} // capacity 1
	shards [64]shard
}

type shard struct {
	mu    sync.Mutex
	marks map[Change]*Mark
}

// A Mark stands for the requests of one Change. It is the one allocation for a run of writes to a file.
type Mark struct {
	record *Change
	begun  uint64 // guarded by shard.mu
	ended  atomic.Uint64
}

func newChanges(table *Table[Change]) *Changes {
	cs := &Changes{table: table, added: make(chan struct{}, 1)}
	for i := range cs.shards {
		cs.shards[i].marks = map[Change]*Mark{}
	}
	return cs
}

func (cs *Changes) shard(ino rfs.InodeID) *shard {
	return &cs.shards[uint64(ino)%uint64(len(cs.shards))]
}

// Begin records a request that is about to change an inode. The caller calls End of the result.
func (cs *Changes) Begin(key Change) *Mark {
	s := cs.shard(key.Inode)
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.marks[key]
	if m == nil {
		m = &Mark{record: cs.table.Add(key)}
		s.marks[key] = m
		cs.count.Add(1)
		pause.Signal(cs.added)
	}
	m.begun++
	return m
}

// End notes that the request is carried out. m may be nil.
func (m *Mark) End() {
	if m != nil {
		m.ended.Add(1)
	}
}

// Count returns how many changes a death would count as lost now.
func (cs *Changes) Count() int64 { return cs.count.Load() }

// Run removes the changes that the servers have, until ctx ends. It looks less often while no new one comes.
func (cs *Changes) Run(ctx context.Context) {
	const first = 20 * time.Millisecond
	rest := pause.Growing{First: first, Last: 500 * time.Millisecond}
	for pause.Await(ctx, cs.added) == nil {
		for rest.Reset(); pause.For(ctx, first); pause.Until(ctx, rest.Next(), cs.added) {
			if cs.settleAll(); cs.Count() == 0 {
				break
			}
		}
	}
}

// Synced removes the changes of an inode at once if the servers have them, and those of others if they are few.
func (cs *Changes) Synced(ino rfs.InodeID) {
	const few = 16
	if cs.Count() <= few {
		cs.settleAll()
	} else {
		cs.settle(cs.shard(ino))
	}
}

func (cs *Changes) settleAll() {
	for i := range cs.shards {
		cs.settle(&cs.shards[i])
	}
}

func (cs *Changes) settle(s *shard) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, m := range s.marks {
		begun := m.begun
		if m.ended.Load() != begun {
			continue
		}
		s.mu.Unlock()
		stored := cs.IsStored(key.Inode)
		if s.mu.Lock(); stored && m.begun == begun && s.marks[key] == m {
			delete(s.marks, key)
			cs.table.Remove(m.record)
			cs.count.Add(-1)
		}
	}
}

// Unstored returns the changes that the servers lack.
func (cs *Changes) Unstored() (all []Change) {
	cs.settleAll()
	for i := range cs.shards {
		s := &cs.shards[i]
		s.mu.Lock()
		all = slices.AppendSeq(all, maps.Keys(s.marks))
		s.mu.Unlock()
	}
	return all
}

// Lose removes the changes of a dead process, each after a call of lost.
func (cs *Changes) Lose(lost func(Change)) {
	for _, c := range cs.table.All() {
		lost(*c)
		cs.table.Remove(c)
	}
}
