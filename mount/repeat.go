package mount

import (
	"cmp"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// The kernel ignores the reply to a GETATTR if, since the request, pages were dropped, a write has returned or another
// reply was applied. stat(2) still gives the new attributes. But the kernel checks the old permissions, lseek(2) gives
// the old end, and a mapping gets SIGBUS beyond it. So when a reply has news and may be ignored, the mount first gives
// them to the kernel (kernelsize.go): a larger size by a store, and the rest in GETATTRs of its own, which ask no server,
// until it sees that one was applied.
//
// A reply can also be made while the kernel has no pages, and be applied after another thread has read some. So such a
// READ gives the kernel the larger size first.

// news are the changes in the replies about a file since the mount last saw what the kernel has.
type news struct {
	shorter, access bool
	count           uint32 // of replies with changes; 0 if there are none
	unread          bool   // no READ of pages has come since a reply with a larger size

	asked  time.Time // when the last request began whose reply is repeated
	newest [3]uint32 // the permissions in that reply. A slower thread must not put older ones back
}

// noteNews notes what a reply changes. mu is held.
func (t *toldSize) noteNews(size int64, access [3]uint32) {
	n, differs := &t.news, t.access != access && t.access != [3]uint32{}
	if differs || size != t.size {
		n.shorter, n.access = n.shorter || size < t.size, n.access || differs
		n.unread = n.unread || t.size >= 0 && size > t.size
		n.count++
	}
}

// A lastChange is the last call on this node that has changed a file's bytes or size, while the file is open.
type lastChange struct {
	thread atomic.Uint32
	at     atomic.Int64 // in nanoseconds since the start of this process
}

// begin notes the start of such a request. The caller passes the result to note at its end.
func (l *lastChange) begin(thread uint32) uint32 {
	l.note(thread)
	return thread
}

func (l *lastChange) note(thread uint32) {
	l.thread.Store(thread)
	l.at.Store(int64(time.Since(started)))
}

// mayOverlap reports whether the call may return during a request of the thread.
func (l *lastChange) mayOverlap(thread uint32) bool {
	last := l.thread.Load()
	return last != 0 && last != thread && time.Since(started)-time.Duration(l.at.Load()) < crowdTime
}

// mayMiss reports whether the kernel may lack news after a reply with a to the thread. sizes.tell has seen that reply.
func (fs *fileSystem) mayMiss(a *attr.Attr, thread uint32) bool {
	t := fs.sizes.find(a.Inode)
	told := t.toldFile
	t.mu.Unlock()
	if told.ino != a.Inode || told.news.count == 0 {
		return false
	}
	crowded, f := time.Since(told.crowded) < crowdTime, fs.kept.find(a.Inode)
	switch {
	case crowded && told.news.access:
		return true
	case f == nil || f.readable.Load() == 0 && !told.news.shorter && !told.news.access:
		return false
	case a.Writers: // their writes can have pages dropped at any time
		return crowded || fs.pages.hasReads(a.Inode) || f.changed.mayOverlap(thread)
	}
	return crowded && told.news.shorter || time.Since(told.dropped) < crowdTime || f.changed.mayOverlap(thread)
}

// beginRepeat returns a file's news, and a function that gives its newest permissions.
func (s *sizes) beginRepeat(a *attr.Attr, asked time.Time) (n news, access func() [3]uint32) {
	t := s.of(a.Inode)
	defer t.mu.Unlock()
	if asked.After(t.news.asked) {
		t.news.asked, t.news.newest = asked, accessOf(a)
	}
	ino, own := a.Inode, accessOf(a)
	return t.news, func() [3]uint32 {
		defer s.of(ino).mu.Unlock()
		return cmp.Or(t.news.newest, own)
	}
}

// endRepeat forgets the news n that the kernel has now, unless another reply differs from a.
func (s *sizes) endRepeat(a *attr.Attr, n news, withSize bool) {
	t := s.of(a.Inode)
	defer t.mu.Unlock()
	if t.news.count != n.count || t.size != a.Size || t.access != accessOf(a) || t.access != t.news.newest {
		return
	}
	if t.news.access = false; withSize {
		t.news = news{asked: t.news.asked, newest: t.news.newest}
	}
}

// repeatAttr gives the kernel the permissions in a, and the size if a handle can use it. It gives up at end.
func (fs *fileSystem) repeatAttr(c *call, a *attr.Attr, end time.Time) {
	n, access := fs.sizes.beginRepeat(a, c.began)
	f, withSize := fs.files.find(func(f *file) bool {
		return f.kept != nil && f.Inode() == a.Inode && (f.access != unix.O_WRONLY || n.shorter)
	})
	if !withSize && !n.access {
		return
	}
	k := fs.openKernelSize(c, f, a.Inode, a.Size)
	if k == nil {
		return
	}
	defer k.close()
	k.access = access
	hasSize := withSize && fs.raiseGuarded(c, k, a.Size)
	lowers := withSize && n.shorter
	for try := 0; !k.isCurrent(lowers) || withSize && f.closing.Load(); try++ {
		if c.Err() != nil || time.Now().After(end) || fs.buffering(a.Inode) != nil {
			return
		}
		if withSize && f.closing.Load() {
			fs.repeatAttr(c, a, end) // with another handle
			return
		}
		if pause.Until(c, time.Until(end), k.getUnlocked(lowers)); !k.isCurrent(lowers) {
			pause.For(c, lowerWait(try/lockedTries))
		}
	}
	fs.sizes.endRepeat(a, n, hasSize)
}

// takeUnread notes a READ of pages. It returns a larger size that another thread may still be about to apply.
func (s *sizes) takeUnread(ino rfs.InodeID, thread uint32) (size int64, ok bool) {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino != ino || !t.news.unread {
		return 0, false
	}
	t.news.unread = false
	return t.size, time.Since(t.told) < crowdTime && (t.pid != thread || time.Since(t.crowded) < crowdTime)
}

// raiseBeforePages is called before the answer to a READ of pages. Their drop would make the kernel ignore a pending
// reply, and their write-back could meet its size (gaps.go).
func (fs *fileSystem) raiseBeforePages(c *call, f *file) {
	if !f.Shared() && f.kept.mappable.Load() == 0 || fs.buffering(f.Inode()) != nil {
		return
	}
	size, ok := fs.sizes.takeUnread(f.Inode(), c.pid)
	if !ok {
		return
	}
	if k := fs.openKernelSize(c, f, f.Inode(), size); k != nil {
		defer k.close()
		defer fs.guardStore(c, k, size)()
		k.raiseTo(c, size, lockedTries)
	}
}
