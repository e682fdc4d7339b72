package dircache

import (
	"context"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

// The kernel of a mount keeps names and attributes of delegated directories, each for a time that the session chooses. The session gives
// a directory back when these times are over.
//
// No call takes a name back. FUSE_NOTIFY_INVAL_ENTRY needs the directory's lock, which a program may hold that waits for the very recall, and
// a mount that is killed in that call never ends. FUSE_NOTIFY_INC_EPOCH needs no lock, but unmounts what is mounted on directories of rfs.
//
// A long time thus saves requests here and keeps a writer waiting elsewhere. It grows with the requests for a directory, and is short after a recall had to wait.

const (
	// kernelStep is what each answer adds to the time of the next one, from attr.KernelTime up to maxKernelTime.
	kernelStep    = 2 * time.Millisecond
	maxKernelTime = 800 * time.Millisecond
	// kernelLag is how much later than the answer the kernel's time may begin: when the program that asked runs again.
	kernelLag = 90 * time.Millisecond
	// After a slow recall, names are cached for at most 1/waitShare of the time that has passed.
	waitShare = 32
	// quietAnswers is the number of answers without a change after which the kernel keeps names of a directory that the session changes.
	quietAnswers = 16
	// movingTime is how long the kernel gets no names to keep of a directory that a name has left. Others often follow.
	movingTime = 2 * time.Second
	// busyTime is how long it gets none of a directory that another session keeps changing. Its next change would wait for them.
	busyTime = 100 * time.Millisecond
)

// keptDir says what the kernel may keep of a directory. Cache.mu guards it.
type keptDir struct {
	until    time.Time // it has forgotten all names and their attributes by then
	answers  int       // since the last pause or change
	answered time.Time // the last of them
	newFiles int       // open ones whose first attributes it got
	newUntil time.Time // it has forgotten these by then
	leaving  bool      // it gets no more
	walked   bool      // a program changes all that it lists (walk.go), so that the kernel keeps names in spite of changes
}

// left returns how long the kernel may still keep anything.
func (k *keptDir) left() time.Duration {
	if k.newFiles > 0 && k.newUntil.After(k.until) {
		return time.Until(k.newUntil)
	}
	return time.Until(k.until)
}

func (k *keptDir) extend(until time.Time) {
	if until.After(k.until) {
		k.until = until
	}
}

// answer returns how long the kernel may keep an answer that it gets now. waited is when a recall last had to wait long, and lease the end of the
// session's lease. A brief answer gets the shortest time, and does not make later ones longer.
func (k *keptDir) answer(now time.Time, shared, brief bool, waited, lease time.Time) time.Duration {
	if now.After(k.until) && now.Sub(k.answered) > kernelLag {
		k.answers = 0
	}
	if k.answered = now; !brief || k.answers < quietAnswers {
		k.answers++
	}
	life := min(time.Duration(k.answers)*kernelStep, now.Sub(waited)/waitShare, maxKernelTime)
	if !shared && !k.walked && life < quietAnswers*kernelStep {
		return 0
	}
	if brief || life < attr.KernelTime {
		life = attr.KernelTime
	}
	if life = min(life, lease.Add(-kernelLag).Sub(now)); life <= 0 {
		return 0
	}
	k.extend(now.Add(life + kernelLag))
	return life
}

// KeepName returns how long the kernel may keep the answer to a Lookup: the name and its attributes or, if a is nil, that the name does not
// exist. Other sessions cannot change them meanwhile. All changes of this session must pass through that kernel.
func (c *Cache) KeepName(dir rfs.InodeID, name string, a *attr.Attr) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	d, f, known := c.find(dir, name)
	if known && (a == nil && f == nil && d.shared || a != nil && f != nil && f.attr.Inode == a.Inode && c.isSteady(a)) {
		if f != nil {
			f.lookups++
		}
		return c.keepEntry(d, a, f != nil && c.isOnce(f))
	}
	return 0
}

// KeepAttr is KeepName for the answer to a Getattr. A directory has to be delegated itself, and its time is always short.
func (c *Cache) KeepAttr(a *attr.Attr) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.files[a.Inode]; f != nil && c.isSteady(a) {
		return c.keep(f.dir, c.isOnce(f))
	}
	until := time.Now().Add(attr.KernelTime + kernelLag)
	if d := c.dirs[a.Inode]; d != nil && c.isSteady(a) && !d.kept.leaving && until.Before(c.service.LeaseUntil()) {
		d.kept.extend(until)
		return attr.KernelTime
	}
	return 0
}

// LookupKept is Lookup and KeepName for a listing. It asks nobody: the time is 0 if the client does not know the name.
func (c *Cache) LookupKept(dir rfs.InodeID, name string) (attr.Attr, time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if d, f, _ := c.find(dir, name); f != nil {
		if a, _ := c.attr(f.attr.Inode); a != nil && c.isSteady(a) {
			return *a, c.keepEntry(d, a, false)
		}
	}
	return attr.Attr{}, 0
}

// isSteady reports whether a has an inode's newest attributes, and these do not change behind the kernel's back: the close of a
// writer sets times, and a write clears set-ID bits. mu is held.
func (c *Cache) isSteady(a *attr.Attr) bool {
	is, _ := c.attr(a.Inode)
	return is != nil && is.Change == a.Change && is.Ctime == a.Ctime && c.opens.writing[a.Inode] == 0 && (a.IsDir() || a.Mode&(syscall.S_ISUID|syscall.S_ISGID) == 0)
}

// isOnce reports whether a file of a directory that is delegated for reading may be wanted only once: no program has listed the directory, nor
// asked for the name before. Ranks that read a file each would gain nothing by a long time, and the next change would wait for it. mu is held.
func (c *Cache) isOnce(f *localFile) bool {
	t := c.tries[f.dir.attr.Inode]
	return f.dir.shared && !f.dir.isGroup() && f.lookups <= 1 && (t == nil || !t.listed)
}

// keepEntry chooses the time for a name in d and the attributes a, which are steady or nil. That of a subdirectory is always short: all paths share
// its name, so that a longer time would save little, and the top directories would always keep their writers waiting. mu is held.
func (c *Cache) keepEntry(d *localDir, a *attr.Attr, once bool) time.Duration {
	life := c.keep(d, once || a != nil && a.IsDir())
	if a == nil || life == 0 {
		return life
	}
	if _, in := c.attr(a.Inode); in.isGroup() {
		return min(life, c.keep(in, false))
	}
	return life
}

// keep chooses the time for one answer about d. mu is held.
func (c *Cache) keep(d *localDir, brief bool) time.Duration {
	k, now := &d.kept, time.Now()
	if t := c.tries[d.attr.Inode]; k.leaving || d.joint != nil || t != nil && now.Before(t.moving) {
		return 0
	}
	life := k.answer(now, d.shared, brief, c.waited, c.service.LeaseUntil())
	if life > 0 {
		keptByKernel.Inc()
	}
	return life
}

// noteBusy keeps the kernel from the names of a directory that was changed just before the session got it for reading again. The time of
// the change is by another clock, so that this is only a guess.
func (t *tries) noteBusy(dir *attr.Attr) {
	if now := time.Now(); now.Sub(time.Unix(0, dir.Ctime)).Abs() < busyTime && t.moving.Before(now.Add(busyTime)) {
		t.moving = now.Add(busyTime)
	}
}

// KeepNew lets the kernel keep the attributes of a file that it has just made and opened for attr.KernelTime, but not its name. The caller
// calls closed when the kernel has closed the file, which it then reaches only by a Lookup. If closed is nil, the kernel may keep nothing.
func (c *Cache) KeepNew(a *attr.Attr) (closed func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f, until := c.files[a.Inode], time.Now().Add(attr.KernelTime+kernelLag)
	if f == nil || !f.private || f.dir.kept.leaving || a.Mode&(syscall.S_ISUID|syscall.S_ISGID) != 0 || until.After(c.service.LeaseUntil()) {
		return nil
	}
	k := &f.dir.kept
	k.newFiles++
	k.newUntil = until
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		k.newFiles--
	}
}

// awaitKernel returns when the kernel has forgotten all of a directory, or ctx has ended. mu is held, and released meanwhile.
func (c *Cache) awaitKernel(ctx context.Context, dir rfs.InodeID) {
	for d := c.dirs[dir]; d != nil && d.kept.left() > 0 && ctx.Err() == nil; d = c.dirs[dir] {
		d.kept.leaving = true
		wait := time.Until(d.kept.until)
		if wait > attr.KernelTime+kernelLag || wait > 0 && !d.shared {
			c.waited = d.kept.until
		}
		c.mu.Unlock()
		pause.For(ctx, max(wait, time.Millisecond)) // a new file may be closed at any moment
		c.mu.Lock()
	}
}

// beforeMove precedes the move of a name to another directory. The kernel keeps the name there for the rest of its time. So the session
// keeps that directory as long, and waits if it cannot have it.
func (c *Cache) beforeMove(ctx context.Context, from, to rfs.InodeID) error {
	c.mu.Lock()
	var until time.Time
	if d := c.dirs[from]; d != nil {
		until = d.kept.until
	}
	if c.session != 0 {
		c.try(from).moving = time.Now().Add(movingTime)
	}
	if time.Now().Before(until) && c.dirs[to] == nil && c.isVersion2() && c.try(to).mayAsk() {
		t := c.try(to)
		cmd := c.askFor(t, to, grant.Read)
		c.mu.Unlock()
		c.borrow(ctx, t, cmd, 0)
		c.mu.Lock()
	}
	wait := time.Until(until)
	if d := c.dirs[to]; d != nil && !d.kept.leaving && d.joint == nil {
		d.kept.extend(until)
		wait = 0
	}
	c.mu.Unlock()
	if wait > 0 {
		pause.For(ctx, wait)
	}
	return context.Cause(ctx)
}
