package client

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"rfs"
	"rfs/client/internal/work"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// CloneRange is CopyRange that moves no bytes: dst shares them with f until one of the two changes them. It may share fewer than n before the end of f.
// Clients that write f pause for it.
//
// It fails with rfs.ErrUnsupported where the caller has to copy: the files are the same or in different pools, another client uses dst, dst was opened
// with OpenAppend, or the cluster has no version 4. That is also the answer where a copy costs less: for up to one cell, and for less than a stripe at
// different offsets.
func (f *File) CloneRange(ctx context.Context, off int64, dst *File, dstOff, n int64) (int64, error) {
	fs := f.ino.fs
	if off < 0 || dstOff < 0 || n < 0 {
		return 0, fmt.Errorf("clone %d bytes from %d to %d: %w", n, off, dstOff, rfs.ErrInvalid)
	}
	if err := cmp.Or(f.usable(OpenRead), dst.usable(OpenWrite)); err != nil {
		return 0, err
	}
	if f.Shared() {
		if _, err := fs.Getattr(ctx, f.ino.id); err != nil {
			return 0, err
		}
	}
	l, joined := dst.ino.layout, dst.flags&OpenJoined != 0
	if n = min(n, f.Size()-off); n <= 0 || !joined && (n <= int64(l.Cell) || n < l.StripeSize() && off != dstOff) || dst.flags&OpenAppend != 0 ||
		dst.ino.fs != fs || dst.ino == f.ino || f.ino.layout.Pool != l.Pool || !fs.complete || !fs.Map().Has(placement.Version4) {
		return 0, rfs.ErrUnsupported
	}
	if err := cmp.Or(f.ino.checkEnd(ctx, false), dst.ino.checkEnd(ctx, true)); err != nil {
		return 0, err
	}
	if err := dst.beginChange(ctx, change{off: dstOff, n: int(n)}); err != nil {
		return 0, err
	}
	defer dst.ino.endUse()
	n, err := dst.ino.clone(ctx, dstOff, f.ino.id, attr.Range{From: off, To: off + n}, joined)
	if err != nil {
		return 0, err
	}
	if f.NoteRead(); dst.flags&OpenSync != 0 {
		err = dst.ino.sync(ctx, true)
	}
	return n, err
}

// clone writes and reports all that the client has of the file, and then has the service share a range of another. No write may go to the old
// object after that. So the client waits for the answer even if its caller gives up.
func (ino *inode) clone(ctx context.Context, at int64, source rfs.InodeID, of attr.Range, joined bool) (int64, error) {
	fs := ino.fs
	ctx, done := fs.work.Call(ctx)
	defer done()
	if err := ino.enterAs(ctx, alone); err != nil {
		return 0, err
	}
	end := at + of.To - of.From
	if joined {
		end = 0
	}
	grown, err := ino.prepareClone(ctx, end)
	if err != nil {
		ino.io.Release(alone)
		return 0, err
	}
	var n int64
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		defer ino.io.Release(alone)
		defer ino.endUse()
		defer grown()
		var a attr.Attr
		a, n, err = fs.meta.Clone(fs.ctx, ino.id, at, source, of)
		ino.mu.Lock()
		defer ino.mu.Unlock()
		if ino.shares.cloning = false; err == nil {
			ino.adopt(&a)
			ino.blank, ino.syncs.foreign = blank{max(ino.blank.zerosFrom, a.Size), math.MaxInt64}, true
			ino.access.changed()
		}
	}()
	if err := pause.Await(ctx, answered); err != nil {
		return 0, err
	}
	return n, err
}

// prepareClone leaves the file with nothing that only the client knows, and with room in its quotas up to end. io is held alone. It begins a use.
func (ino *inode) prepareClone(ctx context.Context, end int64) (grown func(), err error) {
	ino.mu.Lock()
	shared := !ino.Alone()
	ino.mu.Unlock()
	if shared {
		return nil, rfs.ErrUnsupported
	}
	if err := cmp.Or(ino.unpack(ctx), ino.flushToClose(ctx), ino.refusal(), ino.commitAttr(ctx)); err != nil {
		return nil, err
	}
	ino.fs.targets.PushCommits(ctx)
	if grown, err = ino.mayGrow(ctx, end); err == nil {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		ino.shares.cloning = true
		ino.lease.BeginUse()
	}
	return grown, err
}

// yield answers the recall for a snapshot or a clone. It waits for the changes under way, has the targets and the service know all, and gives the file up.
// The next change first opens the file again (enterAs), and so hears of its new object.
func (fs *FS) yield(r attr.Recall) (yielded bool) {
	ino := fs.lookupOpen(r.Inode)
	if ino == nil || work.Acquire(fs.ctx, ino.io, alone) != nil { // the answer to the open is on its way, or the close
		fs.recall(r)
		return false
	}
	defer ino.io.Release(alone)
	fs.recall(r)
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.opens == 0 || !ino.isClean() || ino.buffers.Err() != nil {
		return false
	}
	ino.lease.Yield(r.At)
	ino.dropRanges()
	return true
}
