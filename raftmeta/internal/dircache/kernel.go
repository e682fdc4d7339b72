package dircache

import (
	"context"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/base/expiry"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// Kernel decides how long the kernel of a mount may cache the names and attributes of delegated directories.
//
// The mount cannot invalidate a cached name. FUSE_NOTIFY_INVAL_ENTRY needs the directory's lock, which may be held by
// a program that is waiting for this very recall, and a mount that is killed during that call never exits.
// FUSE_NOTIFY_INC_EPOCH needs no lock, but unmounts whatever is mounted on directories of rfs.
//
// So a recall waits until the kernel's entries expire. A long timeout saves requests on this node, and delays a
// writer on another. The timeout therefore grows with the requests for a directory, and is short again after a recall
// has had to wait. The mount can often tell that a timeout is over before kernelLag has passed (package expiry).
//
// Invariants: each timeout ends before the session's lease does, and is recorded in the directory's keptDir. A
// directory that is being given back gets no new timeouts.
type Kernel struct {
	service interface{ LeaseUntil() time.Time }
	threads atomic.Pointer[expiry.Threads] // the mount's; nil until it has looked a name up

	mu        *sync.Mutex
	table     *table
	opens     *localOpens
	histories *histories
	waited    time.Time // the end of the last long wait of a recall
	made      int       // how many files the kernel has made without a pause
	madeAt    time.Time // when it made the last one
}

const (
	// Each answer adds kernelStep to the next timeout, which lies between attr.KernelTime and maxKernelTime.
	kernelStep    = 2 * time.Millisecond
	maxKernelTime = 800 * time.Millisecond
	// kernelLag allows for a timeout that starts late: the kernel starts it when the asking program runs again.
	kernelLag = expiry.Lag
	// After a slow recall, a timeout is at most 1/waitShare of the time since that recall.
	waitShare = 32
	// In a directory that the session changes, the kernel caches names only after quietAnswers answers without a
	// change. Paths lead through its subdirectories all the while, so their names count in spite of changes.
	quietAnswers = 16
	// The kernel caches the attributes of a new file only after it has made manyMade files without a pause.
	manyMade = 8
	// After a name has moved out of a directory, the kernel caches no names there for movingTime, because more moves
	// often follow.
	movingTime = 2 * time.Second
	// busyTime is the same pause for a directory that another session keeps changing.
	busyTime = 100 * time.Millisecond
	// contendedTime is the same pause after a delegation that was recalled within that time.
	contendedTime = time.Second
)

// A keptDir records how long the kernel may still have entries of one directory.
type keptDir struct {
	until    time.Time     // all names and their attributes have expired by then
	longest  time.Duration // none of their timeouts is longer
	absent   time.Time     // the negative entries have expired by then
	answers  int           // how many answers the kernel has got since the last pause or change
	quiet    int           // how many it has got since the last change
	paths    int           // how many it has got about subdirectories
	answered time.Time     // the time of the last answer
	newFiles int           // how many files of KeepNew are still open
	newUntil time.Time     // the attributes of those files have expired by then
	leaving  bool          // the directory is being given back
	walked   bool          // a program changes all that it lists (walk.go), so the kernel caches names despite changes
}

// restart makes the next timeouts short again, after a change.
func (k *keptDir) restart() { k.answers, k.quiet = 0, 0 }

// leave ends all further caching, because the directory is about to be given back.
func (k *keptDir) leave() { k.leaving = true }

func (k *keptDir) isLeaving() bool        { return k.leaving }
func (k *keptDir) setWalked(walked bool)  { k.walked = walked }
func (k *keptDir) namesExpire() time.Time { return k.until }

// left returns the time until all of the kernel's entries have expired.
func (k *keptDir) left() time.Duration {
	if k.newFiles > 0 && k.newUntil.After(k.until) {
		return time.Until(k.newUntil)
	}
	return time.Until(k.until)
}

// extend records a timeout that is over by until.
func (k *keptDir) extend(now, until time.Time, life time.Duration) {
	if now.After(k.until) {
		k.longest = 0
	}
	if k.longest = max(k.longest, life); until.After(k.until) {
		k.until = until
	}
}

// answer chooses and records the timeout of an answer that the kernel gets now. waited is Kernel.waited, and lease is
// the end of the session's lease. A brief answer gets the shortest timeout, and counts only up to quietAnswers.
func (k *keptDir) answer(now time.Time, shared, brief bool, waited, lease time.Time) time.Duration {
	if now.After(k.until) && now.Sub(k.answered) > kernelLag {
		k.answers = 0
	}
	if k.answered = now; !brief || k.answers < quietAnswers {
		k.answers++
	}
	if k.quiet++; brief {
		k.paths++
	}
	calm, steady := now.Sub(waited)/waitShare, k.quiet >= quietAnswers || brief && k.paths >= quietAnswers
	if !shared && !k.walked && (!steady || calm < quietAnswers*kernelStep) {
		return 0
	}
	life := min(time.Duration(k.answers)*kernelStep, calm, maxKernelTime)
	if brief || life < attr.KernelTime {
		life = attr.KernelTime
	}
	if life = min(life, lease.Add(-kernelLag).Sub(now)); life <= 0 {
		return 0
	}
	k.extend(now, now.Add(life+kernelLag), life)
	return life
}

// KeepName returns how long the kernel may cache the answer to a Lookup: the name and its attributes or, if a is nil,
// that the name does not exist. Other sessions cannot change them meanwhile. All changes by this session must pass
// through the same kernel.
func (kc *Kernel) KeepName(dir rfs.InodeID, name string, a *attr.Attr) time.Duration {
	kc.mu.Lock()
	defer kc.mu.Unlock()
	d, f, known := kc.table.find(dir, name)
	same := a != nil && f != nil && f.attr.Inode == a.Inode
	if known && (a == nil && f == nil || same && (kc.isSteady(a) || kc.isCrowded(a))) {
		if f != nil {
			f.lookups++
		}
		life := kc.entryTimeout(d, a, f != nil && kc.isOnce(f))
		if a == nil {
			d.kept.absent = d.kept.until
		}
		return life
	}
	return 0
}

// KeepStub is KeepName for the name alone of a directory in another Raft group.
func (kc *Kernel) KeepStub(dir rfs.InodeID, name string, sub rfs.InodeID) time.Duration {
	kc.mu.Lock()
	defer kc.mu.Unlock()
	if d, f, _ := kc.table.find(dir, name); f != nil && f.attr.Inode == sub {
		return kc.timeout(d, true)
	}
	return 0
}

// KeepAttr is KeepName for the answer to a Getattr. A directory's attributes are cached only if the directory itself
// is delegated, and always with the shortest timeout.
func (kc *Kernel) KeepAttr(a *attr.Attr) time.Duration {
	kc.mu.Lock()
	defer kc.mu.Unlock()
	if f := kc.table.file(a.Inode); f != nil && kc.isSteady(a) {
		return kc.timeout(f.dir, kc.isOnce(f))
	}
	now := time.Now()
	until := now.Add(attr.KernelTime + kernelLag)
	if d := kc.table.dir(a.Inode); d != nil && kc.isSteady(a) && kc.mayKeep(d, now) && until.Before(kc.service.LeaseUntil()) {
		d.kept.extend(now, until, attr.KernelTime)
		return attr.KernelTime
	}
	return 0
}

// LookupKept combines Lookup and KeepName for an entry of a listing. It never asks the service: the timeout is 0 if
// the cache does not know the name.
func (kc *Kernel) LookupKept(dir rfs.InodeID, name string) (attr.Attr, time.Duration) {
	kc.mu.Lock()
	defer kc.mu.Unlock()
	if d, f, _ := kc.table.find(dir, name); f != nil {
		if a, _ := kc.table.attr(f.attr.Inode); a != nil && kc.isSteady(a) {
			return *a, kc.entryTimeout(d, a, false)
		}
	}
	return attr.Attr{}, 0
}

// isSteady reports whether a has the inode's newest attributes, and these cannot change without the kernel noticing.
// They can if the file has a writer, whose close sets the times, or set-ID bits, which a write clears. mu is held.
func (kc *Kernel) isSteady(a *attr.Attr) bool {
	is, _ := kc.table.attr(a.Inode)
	return is != nil && is.Change == a.Change && is.Ctime == a.Ctime && !kc.opens.hasWriter(a.Inode) && (a.IsDir() || a.Mode&(syscall.S_ISUID|syscall.S_ISGID) == 0)
}

// isCrowded reports whether a is a directory that this session and others are changing right now, between two joint
// delegations. Its size and times may lag as they do under these. mu is held.
func (kc *Kernel) isCrowded(a *attr.Attr) bool {
	h := kc.histories.peek(a.Inode)
	return a.IsDir() && h != nil && h.crowded && time.Since(h.changed) < busyTime
}

// isOnce reports whether a file under a shared delegation is likely to be used only once, because no program has
// listed its directory or looked it up before. Ranks that each read one file gain nothing from a long timeout, and
// the next writer would have to wait for it. mu is held.
func (kc *Kernel) isOnce(f *localFile) bool {
	h := kc.histories.peek(f.dir.attr.Inode)
	return f.dir.shared && !f.dir.isGroup() && f.lookups <= 1 && !h.wasListed()
}

// entryTimeout chooses the timeout for a name in d with the attributes a, which may be nil. A subdirectory
// always gets the shortest one. Many paths share its name, so a longer timeout would save little, and writers in the
// top directories would always have to wait. mu is held.
func (kc *Kernel) entryTimeout(d *localDir, a *attr.Attr, once bool) time.Duration {
	life := kc.timeout(d, once || a != nil && a.IsDir())
	if a == nil || a.IsDir() || life == 0 {
		return life
	}
	if _, in := kc.table.attr(a.Inode); in.isGroup() {
		return min(life, kc.timeout(in, false))
	}
	return life
}

// timeout chooses the timeout for one answer about d. mu is held.
func (kc *Kernel) timeout(d *localDir, brief bool) time.Duration {
	k, now := &d.kept, time.Now()
	if !kc.mayKeep(d, now) {
		return 0
	}
	life := k.answer(now, d.shared, brief, kc.waited, kc.service.LeaseUntil())
	if life > 0 {
		keptByKernel.Inc()
	}
	return life
}

// mayKeep reports whether the kernel may get new entries of d. mu is held.
func (kc *Kernel) mayKeep(d *localDir, now time.Time) bool {
	return !d.kept.leaving && d.joint == nil && !kc.histories.peek(d.attr.Inode).barsKernel(now)
}

// KeepNew lets the kernel cache the attributes, but not the name, of a file that it has just made and opened, for
// attr.KernelTime. The caller calls closed when the kernel has closed the file. From then on the kernel needs a
// Lookup to reach it, so a recall need not wait. If closed is nil, the kernel may cache nothing.
//
// That saves one request, which matters only to a program that makes many files. A rank that makes a job's common file
// keeps it open, and all other nodes would wait for these attributes.
func (kc *Kernel) KeepNew(a *attr.Attr) (closed func()) {
	kc.mu.Lock()
	defer kc.mu.Unlock()
	now := time.Now()
	if now.Sub(kc.madeAt) > kernelLag {
		kc.made = 0
	}
	kc.made, kc.madeAt = kc.made+1, now
	f, until := kc.table.file(a.Inode), now.Add(attr.KernelTime+kernelLag)
	if kc.made <= manyMade || f == nil || !f.private || f.dir.kept.leaving || a.Mode&(syscall.S_ISUID|syscall.S_ISGID) != 0 || until.After(kc.service.LeaseUntil()) {
		return nil
	}
	k := &f.dir.kept
	k.newFiles++
	k.newUntil = until
	return func() {
		kc.mu.Lock()
		defer kc.mu.Unlock()
		k.newFiles--
	}
}

// awaitExpiry waits until the kernel's entries of a directory have expired, or ctx ends. mu is held, and is released
// during the wait.
func (kc *Kernel) awaitExpiry(ctx context.Context, dir rfs.InodeID) {
	var of *localDir
	var early expiry.Wait
	kc.table.pauseFor(ctx, kc.mu, dir, func(d *localDir) time.Duration {
		k := &d.kept
		if k.left() <= 0 {
			return 0
		}
		k.leaving = true
		wait := time.Until(k.until)
		if d != of {
			of, early = d, kc.threads.Load().Outlast(k.longest)
			if wait > attr.KernelTime+kernelLag || wait > 0 && !d.shared {
				kc.waited = k.until
			}
		}
		if wait = min(wait, early.Left()); wait <= 0 {
			k.until = time.Time{}
		}
		return min(max(wait, time.Millisecond), k.left()) // a new file may be closed at any moment
	})
}

// meet learns from the context of a call how to tell that the threads of the mount have taken their timeouts up.
func (kc *Kernel) meet(ctx context.Context) {
	if t := expiry.Of(ctx); t != nil {
		kc.threads.Store(t)
	}
}

// pauseFor sleeps for as long as left says, and then asks again. It returns when no time is left, the directory is
// gone, or ctx ends. mu is held, and is released during each sleep.
func (tb *table) pauseFor(ctx context.Context, mu *sync.Mutex, dir rfs.InodeID, left func(*localDir) time.Duration) {
	for d := tb.dir(dir); d != nil && ctx.Err() == nil; d = tb.dir(dir) {
		wait := left(d)
		if wait <= 0 {
			break
		}
		mu.Unlock()
		pause.For(ctx, wait)
		mu.Lock()
	}
}
