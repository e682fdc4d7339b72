package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// An FS has one session, and ends with it. This file has what package resume needs to continue with a successor.

// renewal is the state that an FS passes on to its successor.
type renewal struct {
	wanted atomic.Bool
	passed atomic.Bool // see Withdraw
	next   atomic.Pointer[FS]

	mu        sync.Mutex // taken before the mu of buckets and of inodes
	unwritten map[rfs.InodeID][]Piece
}

// A Piece is a run of a file's bytes, with its offset.
type Piece struct {
	Off   int64
	Bytes []byte
}

// Remains are the unfinished writes to a file at the time when its client lost the session.
type Remains struct {
	Unwritten []Piece // bytes that the targets may lack, in the order in which to write them
	End       int64   // the file reaches this far, though the metadata service may not know it
	Lost      error   // a loss of other bytes that the handle has not reported yet
}

// ExpectRenewal makes the client save its unwritten bytes for File.Remains when its session is lost. It returns false
// if Config.Meta does not support renewal.
func (fs *FS) ExpectRenewal() bool {
	fs.renewal.wanted.Store(fs.env.Complete)
	return fs.env.Complete
}

// saveUnwritten makes every open file fail with err, and copies the bytes of writes that have returned. The copies
// take at most as much memory as the buffers that they replace.
func (fs *FS) saveUnwritten(err error) {
	r := &fs.renewal
	if !r.wanted.Load() {
		return
	}
	all := map[rfs.InodeID][]Piece{}
	r.mu.Lock() // blocks Remains until all files are saved
	defer r.mu.Unlock()
	for _, ino := range fs.openInodes() {
		ino.mu.Lock()
		ino.buffers.Fail(err)
		ino.buffers.Unwritten(func(off int64, p []byte) { all[ino.id] = append(all[ino.id], Piece{off, p}) })
		ino.mu.Unlock()
	}
	r.unwritten = all
}

// Remains returns what is left of the file after the session was lost and all calls have ended. Only the first call
// for a file gets the bytes.
func (f *File) Remains() Remains {
	ino, r := f.ino, &f.ino.fs.renewal
	r.mu.Lock()
	pieces := r.unwritten[ino.id]
	delete(r.unwritten, ino.id)
	r.mu.Unlock()
	ino.mu.Lock()
	defer ino.mu.Unlock()
	left := Remains{End: ino.size.UnreportedEnd()}
	// A loss caused by the session's end counts even if it was reported, because the failed call may be retried.
	if f.seen != ino.buffers.Lost.Count || errors.Is(ino.buffers.Lost.Last, rfs.ErrSessionLost) {
		left.Lost = ino.buffers.Lost.Last
	}
	if ino.fs.meta.AwaitOverwrite(ino.fs.ctx, ino.id) != nil { // later writes would be mixed with the old content
		left.Lost = fmt.Errorf("the truncation of %v may be lost: %w", ino.id, rfs.ErrSessionLost)
	}
	for _, p := range pieces {
		if n := min(int64(len(p.Bytes)), ino.size.Now()-p.Off); n > 0 { // the rest belongs to a failed write
			left.Unwritten = append(left.Unwritten, Piece{p.Off, p.Bytes[:n]})
		}
	}
	return left
}

// Rewrite writes a piece of Remains at its offset, even if the handle has OpenAppend.
func (f *File) Rewrite(ctx context.Context, p Piece) error {
	if err := f.beginChange(ctx, change{repairs: true}); err != nil {
		return err
	}
	defer f.ino.lease.EndUse()
	f.ino.repair.Vouch()
	_, err := f.write(ctx, p.Bytes, p.Off, false) // the pieces fill the gaps at which repair.Check would cut the file
	return err
}

// Retire ends a client whose session was lost, and on which no call is under way. It returns the directories and files
// with changes that may not have reached the metadata service. ExpectRenewal must have returned true.
func (fs *FS) Retire() []rfs.InodeID {
	_ = fs.Close(context.Background()) // sends nothing, and only reports the lost session
	fs.renewal.mu.Lock()
	defer fs.renewal.mu.Unlock()
	fs.renewal.unwritten = nil
	return fs.meta.Unreported()
}

// Renew returns the successor of a retired client: one with the same settings and a new session. From then on Close
// closes the successor.
func (fs *FS) Renew(ctx context.Context) (*FS, error) {
	next, err := New(ctx, fs.cfg)
	if err != nil {
		return nil, err
	}
	next.targets.Follow(fs.targets)
	fs.passUnsynced(next)
	next.keepAtimes.Store(fs.keepAtimes.Load())
	next.onRecall.Store(fs.onRecall.Load())
	next.disk.SetStore(fs.disk.Store())
	next.InheritLosses(fs.SeenLosses())
	next.ExpectRenewal()
	fs.renewal.next.Store(next)
	return next, nil
}

// Untouched returns the ways in which other clients have certainly not used a file since the given earlier session
// expired.
func (fs *FS) Untouched(ctx context.Context, id rfs.InodeID, since rfs.SessionID) (attr.Uses, error) {
	ctx, done := fs.work.Call(ctx)
	defer done()
	return fs.meta.Untouched(ctx, id, since)
}

// Timeout returns Config.Soft.
func (fs *FS) Timeout() time.Duration { return fs.cfg.Soft }

// Confirm returns nil if the session is alive. It asks the metadata service only if the lease may have expired.
//
// Every read ends with this check. The targets may have deleted a file that only an expired session had open, and a
// deleted shard reads as zeros.
func (f *File) Confirm(ctx context.Context) error {
	fs := f.ino.fs
	if fs.env.LeaseHolds() {
		return nil
	}
	ctx, done := fs.work.Call(ctx)
	defer done()
	_, err := fs.meta.GetattrLazy(ctx, f.ino.id)
	if fs.meta.LeaseUntil().IsZero() { // the request was sent outside a session
		return fmt.Errorf("file %v: %w", f.ino.id, rfs.ErrSessionLost)
	}
	return err
}
