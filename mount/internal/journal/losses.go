package journal

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/handover"
)

// Losses has the errors that programs are owed, for changes that have died with a process. handover.Loss lists their
// kinds. Each Tell method reports whether a call has to fail, and counts that as done.
type Losses struct {
	table *Table[handover.Loss]
	count atomic.Int64
	// near counts the errors by a hash. Some are never told, and must not make all later calls take the lock.
	near [1024]atomic.Int32

	mu        sync.Mutex
	owed      map[handover.Loss]*handover.Loss
	processes []handover.Loss // those of owed that have a PID
}

func newLosses(table *Table[handover.Loss]) *Losses {
	ls := &Losses{table: table, owed: map[handover.Loss]*handover.Loss{}}
	for _, l := range table.All() {
		ls.index(l)
	}
	return ls
}

func lossOf(ino rfs.InodeID, by fair.Key, pid uint32) handover.Loss {
	return handover.Loss{Inode: ino, User: by.User, Job: by.Job, PID: pid}
}

func (ls *Losses) nearTo(l handover.Loss) *atomic.Int32 {
	return &ls.near[(uint64(l.Inode)+31*uint64(l.User)+131*uint64(l.Job))%uint64(len(ls.near))]
}

// Owe adds the errors for one change. pid is 0 if its process is unknown.
func (ls *Losses) Owe(ino rfs.InodeID, by fair.Key, pid uint32) {
	ls.Add(lossOf(0, by, 0), lossOf(0, by, pid), lossOf(ino, by, 0), handover.Loss{Inode: ino})
}

// Add adds errors that are not yet owed.
func (ls *Losses) Add(all ...handover.Loss) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, l := range all {
		if ls.owed[l] == nil {
			ls.index(ls.table.Add(l))
		}
	}
}

func (ls *Losses) index(l *handover.Loss) {
	if ls.owed[*l] = l; l.PID != 0 {
		ls.processes = append(ls.processes, *l)
	}
	ls.nearTo(*l).Add(1)
	ls.count.Add(1)
}

// Any reports whether an error is owed. It takes no lock.
func (ls *Losses) Any() bool { return ls.count.Load() > 0 }

// All returns the errors that are owed.
func (ls *Losses) All() []handover.Loss {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return slices.Collect(maps.Keys(ls.owed))
}

// TellLook is for a call that opens an inode, or looks a name up in it.
func (ls *Losses) TellLook(ino rfs.InodeID, by fair.Key) bool {
	if ls.nearTo(lossOf(ino, by, 0)).Load() == 0 {
		return false
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.take(lossOf(ino, by, 0))
}

// TellSync is for a sync of an inode.
func (ls *Losses) TellSync(ino rfs.InodeID) bool { return ls.TellLook(ino, fair.Key{}) }

// TellChange is for any change or sync by a thread. A user who is told so may look again.
func (ls *Losses) TellChange(by fair.Key, thread uint32) bool {
	if ls.nearTo(lossOf(0, by, 0)).Load() == 0 {
		return false
	}
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if told := ls.tellProcess(by, thread); !ls.take(lossOf(0, by, 0)) {
		return told
	}
	for l := range ls.owed {
		if l == lossOf(l.Inode, by, 0) {
			ls.take(l)
		}
	}
	return true
}

// tellProcess also forgets the user's processes that have ended. Signal 0 only checks the ids.
func (ls *Losses) tellProcess(by fair.Key, thread uint32) (told bool) {
	exists := func(err error) bool { return err == nil || errors.Is(err, unix.EPERM) }
	ls.processes = slices.DeleteFunc(ls.processes, func(l handover.Loss) bool {
		if l != lossOf(0, by, l.PID) {
			return false
		}
		calls := exists(unix.Tgkill(int(l.PID), int(thread), 0))
		told = told || calls
		return (calls || !exists(unix.Kill(int(l.PID), 0))) && ls.take(l)
	})
	return told
}

func (ls *Losses) take(l handover.Loss) bool {
	record, ok := ls.owed[l]
	if ok {
		ls.table.Remove(record)
		delete(ls.owed, l)
		ls.nearTo(l).Add(-1)
		ls.count.Add(-1)
	}
	return ok
}
