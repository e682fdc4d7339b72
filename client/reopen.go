package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The metadata service must know that a client writes a file, since it recovers the size if the client dies. It need
// not know through how many handles. So a client with the write lease lets further handles borrow an open that the
// service knows. If a program keeps opening a file, as for each line of a log, the client keeps that open in between:
//
//	program   open close  open close  open close  open close  open close
//	service   Open Close  Open . . . . . . . . . report . . . . . . . . . . . . Close
//
// Each close still writes its bytes to the targets. Other clients see a file that is open for writing, and ask for its
// size or recall its lease as always.

const (
	// reportEvery is how often the client reports the size of a file whose handles were closed without the service.
	reportEvery = 40 * time.Millisecond
	// maxPeriod is the longest time between two opens for which the client keeps the second one.
	maxPeriod = time.Second
)

// reopens is the state of a file's borrowed and kept opens. The inode's mu guards it.
type reopens struct {
	mode      uint32        // of the file, at the last open that the service knows
	borrowers int           // handles without an open of their own
	ending    int           // opens for writing that are being closed at the service
	kept      *File         // a closed handle, which still counts in the inode's opens and writers
	keepFor   time.Duration // after the last close
	closed    time.Time     // when that was
	watched   bool          // watchKept runs
}

// recentOpens remembers when existing files were last opened for writing. Files with the same place displace each other.
type recentOpens struct {
	mu    sync.Mutex // may be taken inside an inode's mu
	files [1024]struct {
		id rfs.InodeID
		at time.Time
	}
}

// note notes an open, and returns how long the client should keep it after its close.
func (r *recentOpens) note(id rfs.InodeID) (keepFor time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	last, now := &r.files[id%rfs.InodeID(len(r.files))], time.Now()
	if period := now.Sub(last.at); last.id == id && period < maxPeriod {
		keepFor = max(2*period, reportEvery)
	}
	last.id, last.at = id, now
	return keepFor
}

// reopen returns a handle for writing that borrows an open, or nil if the service has to open the file.
func (fs *FS) reopen(ctx context.Context, id rfs.InodeID, flags OpenFlags) *File {
	if openMode(flags)&attr.OpenWrite == 0 {
		return nil
	}
	ino := fs.lookupOpen(id)
	if ino == nil {
		return nil
	}
	f := ino.borrow(flags)
	if f == nil {
		return nil
	}
	if !ino.writeOwed(ctx) {
		fs.work.Go(func() { _ = fs.release(fs.ctx, f) }) // it has written nothing
		return nil
	}
	fs.meta.Reopened(id)
	return f
}

func (ino *inode) borrow(flags OpenFlags) *File {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	r := &ino.reopens
	if ino.writers <= r.borrowers+r.ending || !ino.worksAlone() {
		return nil
	}
	ino.opens++
	ino.writers++
	r.borrowers++
	r.keepFor = ino.fs.recent.note(ino.id)
	f := ino.newHandle(flags)
	f.borrowed = true
	return f
}

// worksAlone reports whether the client surely has the write lease, and the service takes late reports. mu is held.
func (ino *inode) worksAlone() bool {
	fs := ino.fs
	return ino.Alone() && ino.buffers.Err() == nil && fs.complete && fs.leaseHolds() && fs.Map().Has(placement.Version7)
}

// release ends a handle whose bytes are written, and its open unless the client keeps that.
func (fs *FS) release(ctx context.Context, f *File) error {
	ino, r := f.ino, &f.ino.reopens
	if !f.IsWriter() {
		return fs.endReader(ctx, f)
	}
	ino.mu.Lock()
	switch {
	case f.borrowed:
		ino.opens--
		ino.writers--
		r.borrowers--
	case r.kept == nil:
		r.kept = f
	default:
		return ino.endWriter(ctx, f)
	}
	if r.closed = time.Now(); r.kept != nil && !ino.needsKept() {
		return ino.endWriter(ctx, r.kept)
	}
	if !r.watched && fs.ctx.Err() == nil {
		r.watched = true
		fs.work.Go(ino.watchKept)
	}
	ino.mu.Unlock()
	f.reportAccess()
	return nil
}

// needsKept reports whether a handle has borrowed the kept open, or one is expected to. mu is held.
func (ino *inode) needsKept() bool {
	r := &ino.reopens
	return r.borrowers > 0 || time.Since(r.closed) < r.keepFor && ino.worksAlone() && ino.buffers.Clean()
}

// endWriter is endOpen for an open that no handle may borrow any more. It is called with mu held, and releases it.
func (ino *inode) endWriter(ctx context.Context, f *File) error {
	r := &ino.reopens
	if r.ending++; r.kept == f {
		r.kept = nil
	}
	ino.mu.Unlock()
	return ino.fs.endHost(ctx, f)
}

// watchKept reports the closes that the service has not heard of, and ends the kept open when its time is over.
func (ino *inode) watchKept() {
	fs, r := ino.fs, &ino.reopens
	var reported time.Time
	for again := true; again && work.Pause(fs.ctx, reportEvery, nil) == nil; {
		var err error
		ino.mu.Lock()
		closed, over := r.closed, r.kept != nil && !ino.needsKept()
		again = !over && (closed != reported || r.kept != nil && r.borrowers == 0)
		if r.watched = again; over {
			err = ino.endWriter(fs.ctx, r.kept)
		} else if ino.mu.Unlock(); closed != reported {
			reported, err = closed, ino.commitInBatch(fs.ctx, attr.Kept)
		}
		if err != nil && fs.ctx.Err() == nil {
			fs.log.Error("could not report file size", "inode", ino.id, "err", err)
		}
	}
}

// stopKeeping ends the kept open of a file that a program has removed, or whose mtime it has set. Else the space would
// come back late, and the client's death would change that time.
func (fs *FS) stopKeeping(ctx context.Context, id rfs.InodeID) {
	ino := fs.lookupOpen(id)
	if ino == nil {
		return
	}
	ino.mu.Lock()
	r := &ino.reopens
	if r.keepFor = 0; r.kept == nil || ino.needsKept() {
		ino.mu.Unlock()
		return
	}
	_ = ino.endWriter(ctx, r.kept) // the close goes on if the caller gives up
}

// stopKeepingIn ends the kept opens in an account that is full. Their files may have been replaced, or removed by
// another client, and count until they are closed.
func (fs *FS) stopKeepingIn(account rfs.InodeID) {
	var closes sync.WaitGroup // they share a command
	for _, ino := range fs.openInodes() {
		if of := ino.accounts(); slices.Contains(of[:], account) {
			closes.Go(func() { fs.stopKeeping(fs.ctx, ino.id) })
		}
	}
	closes.Wait()
}
