package journal

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
)

// A Change says that a user has changed a file or a directory, and that only the process may know.
type Change struct {
	Inode rfs.InodeID
	By    fair.Key
	Lost  bool // the process has died, and no call of the user has failed for that yet
}

// Changes has a Change from before a request begins until the servers have its effect.
type Changes struct {
	// IsStored reports whether the servers have all finished changes of an inode. It is set before the first call.
	IsStored func(rfs.InodeID) bool

	table  *Table[Change]
	count  atomic.Int64
	added  chan struct{} // capacity 1
	shards [64]shard

	anyLost atomic.Bool
	lostMu  sync.RWMutex
	lostBy  map[fair.Key][]*Change
	lostIn  map[rfs.InodeID][]*Change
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
	cs := &Changes{table: table, added: make(chan struct{}, 1), lostBy: map[fair.Key][]*Change{}, lostIn: map[rfs.InodeID][]*Change{}}
	for i := range cs.shards {
		cs.shards[i].marks = map[Change]*Mark{}
	}
	return cs
}

func (cs *Changes) shard(ino rfs.InodeID) *shard {
	return &cs.shards[uint64(ino)%uint64(len(cs.shards))]
}

// Begin records a request that is about to change an inode. The caller calls End of the result.
func (cs *Changes) Begin(ino rfs.InodeID, by fair.Key) *Mark {
	s, key := cs.shard(ino), Change{Inode: ino, By: by}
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

// Lose makes all changes of a dead process lost. It first calls fail for each that has not been so.
func (cs *Changes) Lose(fail func(Change)) {
	for _, c := range cs.table.All() {
		if !c.Lost {
			fail(*c)
		}
		cs.owe(c)
	}
}

// Owe adds a lost change.
func (cs *Changes) Owe(ino rfs.InodeID, by fair.Key) {
	if !owes(cs, cs.lostIn, ino) || !owes(cs, cs.lostBy, by) { // each page of a mapping is refused by itself
		cs.owe(cs.table.Add(Change{ino, by, true}))
	}
}

func (cs *Changes) owe(c *Change) {
	cs.lostMu.Lock()
	defer cs.lostMu.Unlock()
	c.Lost, cs.lostBy[c.By], cs.lostIn[c.Inode] = true, append(cs.lostBy[c.By], c), append(cs.lostIn[c.Inode], c)
	cs.anyLost.Store(true)
}

// Owed returns the lost changes whose users have not been told.
func (cs *Changes) Owed() (all []Change) {
	cs.lostMu.RLock()
	defer cs.lostMu.RUnlock()
	for _, some := range cs.lostBy {
		for _, c := range some {
			all = append(all, *c)
		}
	}
	return all
}

// TellUser reports, once, that changes of a user are lost. Their inodes count as told, too.
func (cs *Changes) TellUser(by fair.Key) bool {
	if !owes(cs, cs.lostBy, by) {
		return false
	}
	cs.lostMu.Lock()
	defer cs.lostMu.Unlock()
	for _, c := range cs.lostBy[by] {
		cs.forgetInode(c.Inode)
		cs.table.Remove(c)
	}
	delete(cs.lostBy, by)
	cs.anyLost.Store(len(cs.lostBy) > 0)
	return true
}

// TellInode reports, once, that changes of an inode are lost.
func (cs *Changes) TellInode(ino rfs.InodeID) bool {
	if !owes(cs, cs.lostIn, ino) {
		return false
	}
	cs.lostMu.Lock()
	defer cs.lostMu.Unlock()
	cs.forgetInode(ino)
	return true
}

// forgetInode leaves only the users to be told. lostMu is held.
func (cs *Changes) forgetInode(ino rfs.InodeID) {
	for _, c := range cs.lostIn[ino] {
		c.Inode = 0
	}
	delete(cs.lostIn, ino)
}

func owes[K comparable](cs *Changes, lost map[K][]*Change, key K) bool {
	if !cs.anyLost.Load() {
		return false
	}
	cs.lostMu.RLock()
	defer cs.lostMu.RUnlock()
	return lost[key] != nil
}
