package session

import (
	"context"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/internal/pause"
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
	// waitShare bounds the time to this part of that since a recall last had to wait for a long one.
	waitShare = 32
	// quietAnswers is the number of answers without a change after which the kernel keeps names of a directory that the session changes.
	quietAnswers = 16
	// movingTime is how long the kernel gets no names to keep of a directory that a name has left. Others often follow.
	movingTime = 2 * time.Second
)

// keptDir says what the kernel may keep of a directory. localNames.mu guards it.
type keptDir struct {
	until    time.Time // it has forgotten all names and their attributes by then
	answers  int       // since the last pause or change
	answered time.Time // the last of them
	newFiles int       // open ones whose first attributes it got
	newUntil time.Time // it has forgotten these by then
	leaving  bool      // it gets no more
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

// KeepName returns how long the kernel may keep the answer to a Lookup: the name and its attributes or, if a is nil, that the name does not
// exist. Other sessions cannot change them meanwhile. All changes of this session must pass through that kernel.
func (c *Client) KeepName(dir rfs.InodeID, name string, a *attr.Attr) time.Duration {
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	d, f, known := n.find(dir, name)
	if known && (a == nil && f == nil && d.shared || a != nil && f != nil && f.attr.Inode == a.Inode && n.isSteady(a)) {
		return c.keepEntry(d, a)
	}
	return 0
}

// KeepAttr is KeepName for the answer to a Getattr. A directory has to be delegated itself, and its time is always short.
func (c *Client) KeepAttr(a *attr.Attr) time.Duration {
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	if f := n.files[a.Inode]; f != nil && n.isSteady(a) {
		return c.keep(f.dir, false)
	}
	until := time.Now().Add(attr.KernelTime + kernelLag)
	if d := n.dirs[a.Inode]; d != nil && n.isSteady(a) && !d.kept.leaving && until.Before(c.LeaseUntil()) {
		d.kept.extend(until)
		return attr.KernelTime
	}
	return 0
}

// LookupKept is Lookup and KeepName for a listing. It asks nobody: the time is 0 if the client does not know the name.
func (c *Client) LookupKept(dir rfs.InodeID, name string) (attr.Attr, time.Duration) {
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	if d, f, _ := n.find(dir, name); f != nil {
		if a, _ := n.attr(f.attr.Inode); a != nil && n.isSteady(a) {
			return *a, c.keepEntry(d, a)
		}
	}
	return attr.Attr{}, 0
}

// isSteady reports whether a has an inode's newest attributes, and these do not change behind the kernel's back: the close of a
// writer sets times, and a write clears set-ID bits. mu is held.
func (n *localNames) isSteady(a *attr.Attr) bool {
	is, _ := n.attr(a.Inode)
	return is != nil && is.Change == a.Change && is.Ctime == a.Ctime && n.opens.told[a.Inode] == 0 && (a.IsDir() || a.Mode&(syscall.S_ISUID|syscall.S_ISGID) == 0)
}

// keepEntry chooses the time for a name in d and the attributes a, which are steady or nil. mu is held.
func (c *Client) keepEntry(d *localDir, a *attr.Attr) time.Duration {
	life := c.keep(d, a != nil && a.IsDir())
	if a == nil || life == 0 {
		return life
	}
	if _, in := c.names.attr(a.Inode); in.isGroup() {
		return min(life, c.keep(in, false))
	}
	return life
}

// keep chooses the time for one answer about d. That of a subdirectory is always short: all paths share its name, so that a longer time would save
// little, and the top directories would always keep their writers waiting. mu is held.
func (c *Client) keep(d *localDir, subdir bool) time.Duration {
	n, k, now := &c.names, &d.kept, time.Now()
	if t := n.tries[d.attr.Inode]; k.leaving || t != nil && now.Before(t.moving) {
		return 0
	}
	if now.After(k.until) && now.Sub(k.answered) > kernelLag {
		k.answers = 0
	}
	if k.answered = now; !subdir || k.answers < quietAnswers {
		k.answers++
	}
	life := min(time.Duration(k.answers)*kernelStep, now.Sub(n.waited)/waitShare, maxKernelTime)
	if !d.shared && life < quietAnswers*kernelStep {
		return 0
	}
	if subdir || life < attr.KernelTime {
		life = attr.KernelTime
	}
	if life = min(life, c.LeaseUntil().Add(-kernelLag).Sub(now)); life <= 0 {
		return 0
	}
	k.extend(now.Add(life + kernelLag))
	keptByKernel.Inc()
	return life
}

// KeepNew lets the kernel keep the attributes of a file that it has just made and opened for attr.KernelTime, but not its name. The caller
// calls closed when the kernel has closed the file, which it then reaches only by a Lookup. If closed is nil, the kernel may keep nothing.
func (c *Client) KeepNew(a *attr.Attr) (closed func()) {
	n := &c.names
	n.mu.Lock()
	defer n.mu.Unlock()
	f, until := n.files[a.Inode], time.Now().Add(attr.KernelTime+kernelLag)
	if f == nil || !f.private || f.dir.kept.leaving || a.Mode&(syscall.S_ISUID|syscall.S_ISGID) != 0 || until.After(c.LeaseUntil()) {
		return nil
	}
	k := &f.dir.kept
	k.newFiles++
	k.newUntil = until
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		k.newFiles--
	}
}

// awaitKernel returns when the kernel has forgotten all of a directory, or ctx has ended. mu is held, and released meanwhile.
func (n *localNames) awaitKernel(ctx context.Context, dir rfs.InodeID) {
	for d := n.dirs[dir]; d != nil && d.kept.left() > 0 && ctx.Err() == nil; d = n.dirs[dir] {
		d.kept.leaving = true
		wait := time.Until(d.kept.until)
		if wait > attr.KernelTime+kernelLag || wait > 0 && !d.shared {
			n.waited = d.kept.until
		}
		n.mu.Unlock()
		pause.For(ctx, max(wait, time.Millisecond)) // a new file may be closed at any moment
		n.mu.Lock()
	}
}

// beforeMove precedes the move of a name to another directory. The kernel keeps the name there for the rest of its time. So the session
// keeps that directory as long, and waits if it cannot have it.
func (c *Client) beforeMove(ctx context.Context, from, to rfs.InodeID) error {
	n := &c.names
	n.mu.Lock()
	var until time.Time
	if d := n.dirs[from]; d != nil {
		until = d.kept.until
	}
	if n.session != 0 {
		n.try(from).moving = time.Now().Add(movingTime)
	}
	if time.Now().Before(until) && n.dirs[to] == nil && c.lends() && n.try(to).mayAsk() {
		t := n.try(to)
		cmd := n.askFor(t, to, grant.Read)
		n.mu.Unlock()
		c.borrow(ctx, t, cmd, 0)
		n.mu.Lock()
	}
	wait := time.Until(until)
	if d := n.dirs[to]; d != nil && !d.kept.leaving {
		d.kept.extend(until)
		wait = 0
	}
	n.mu.Unlock()
	if wait > 0 {
		pause.For(ctx, wait)
	}
	return context.Cause(ctx)
}
