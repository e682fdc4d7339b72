package mount

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// recent remembers the last LOOKUPs of each thread, for the GETATTR that follows in the same
// system call. The GETATTR may use the attributes once, if it is the thread's next request and the inode has not
// changed since. A few slots are enough, since a lost entry costs only a request.
//
// The mount cannot tell whether a GETATTR really belongs to the same system call: access(2) followed by fstat(2) looks
// the same, and another thread may have written in between. So every local change invalidates the saved attributes
// before it is answered. So does every recall, which precedes any remote write to a file that is open here.
type recent struct {
	clock atomic.Uint64      // counts changes
	last  [256]atomic.Uint64 // by inode number: clock at the last change
	slots [256]struct {
		sync.Mutex
		tid   uint32
		fresh bool // no GETATTR has used attr yet
		at    time.Time
		asked uint64 // clock before the LOOKUP
		attr  attr.Attr
		// The last two LOOKUPs are kept, because a rename looks up two names.
		last, before foundName
	}
}

// recentTime is how long the attributes may be used. System calls that need no attributes, such as open with O_PATH,
// leave an entry behind.
const recentTime = 500 * time.Microsecond

// now returns the clock for noteLookup. The caller reads it before it sends the LOOKUP to the service.
func (r *recent) now() uint64 { return r.clock.Load() }

func (r *recent) noteLookup(tid uint32, dir uint64, name string, a *attr.Attr, asked uint64) {
	if tid == 0 {
		return
	}
	s := &r.slots[tid%uint32(len(r.slots))]
	s.Lock()
	if s.tid != tid {
		s.last = foundName{}
	}
	s.tid, s.at, s.asked, s.attr = tid, time.Now(), asked, *a
	s.fresh = a.Inode != 0 && !a.Writers          // while a file has writers, a LOOKUP's size may be stale
	if s.last.dir != dir || s.last.name != name { // the kernel asks twice for a name that has changed
		s.before = s.last
	}
	s.last = foundName{dir, name, *a}
	s.Unlock()
}

// foundName is the result of a LOOKUP. Without an inode, the name did not exist.
type foundName struct {
	dir  uint64
	name string
	attr attr.Attr
}

// found returns what the thread's recent LOOKUP of a name found. It is used when the same system call goes on to
// remove or rename that name.
func (r *recent) found(tid uint32, dir uint64, name string) (a attr.Attr, ok bool) {
	s := &r.slots[tid%uint32(len(r.slots))]
	s.Lock()
	defer s.Unlock()
	for _, l := range [...]foundName{s.last, s.before} {
		if tid != 0 && s.tid == tid && l.dir == dir && l.name == name {
			return l.attr, true
		}
	}
	return a, false
}

func (r *recent) useAttr(tid uint32, ino rfs.InodeID) (a attr.Attr, ok bool) {
	s := &r.slots[tid%uint32(len(r.slots))]
	s.Lock()
	defer s.Unlock()
	if tid == 0 || s.tid != tid || !s.fresh {
		return a, false
	}
	s.fresh = false
	return s.attr, s.attr.Inode == ino && time.Since(s.at) < recentTime && r.last[uint64(ino)%uint64(len(r.last))].Load() <= s.asked
}

// dropAttr discards the thread's saved attributes. Any other request calls it, because a GETATTR after that may belong
// to a new system call.
func (r *recent) dropAttr(tid uint32) { r.useAttr(tid, 0) }

// noteChange is called after an inode's attributes changed, before any program is told.
func (r *recent) noteChange(ino uint64) {
	now, last := r.clock.Add(1), &r.last[ino%uint64(len(r.last))]
	for old := last.Load(); old < now && !last.CompareAndSwap(old, now); {
		old = last.Load()
	}
}

// noteChangeOfAny is noteChange for a call that does not say which inodes it changed.
func (r *recent) noteChangeOfAny() {
	for i := range r.last {
		r.noteChange(uint64(i))
	}
}
