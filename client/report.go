package client

import (
	"context"
	"fmt"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// sizeWanted reports the size of a file whose attributes another client asks for. That client may be about to finish a truncation. So this
// one fetches the attributes: a write under way must hear of the truncation, and later writes must ask for room in quotas.
func (fs *FS) sizeWanted(id rfs.InodeID) {
	if full := attr.ReservedIn(id); full != 0 {
		fs.stopKeepingIn(full)
		return
	}
	ino := fs.lookupOpen(id)
	if ino == nil {
		return
	}
	err := ino.commitAttr(fs.ctx)
	if err == nil && (ino.writing() || ino.accounts() != (attr.Accounts{})) {
		var a attr.Attr
		if a, err = ino.refresh(fs.ctx); err == nil && len(a.Trims) > 0 {
			ino.awaitChanges()
		}
	}
	if err != nil {
		fs.log.Error("could not report file size", "inode", id, "err", err)
	}
}

// commitAttr reports size and mtime to the metadata service, if they changed.
func (ino *inode) commitAttr(ctx context.Context) error {
	return ino.commitBy(ctx, func(spec attr.CommitSpec) (attr.Attr, error) { return ino.fs.meta.Commit(ctx, ino.id, spec) })
}

// commitInBatch is commitAttr by a close that ends no open. That shares a command with the session's other changes, and
// the session goes on answering for the file's attributes. It needs cluster version 7.
func (ino *inode) commitInBatch(ctx context.Context, mode attr.OpenMode) error {
	return ino.commitBy(ctx, func(spec attr.CommitSpec) (attr.Attr, error) { return ino.fs.meta.CloseFile(ctx, ino.id, mode, spec) })
}

func (ino *inode) commitBy(ctx context.Context, send func(attr.CommitSpec) (attr.Attr, error)) error {
	if err := work.Acquire(ctx, ino.reporting, 1); err != nil {
		return err
	}
	defer ino.reporting.Release(1)
	spec, told := ino.unreported()
	if spec == nil {
		return nil
	}
	a, err := send(*spec)
	if err != nil {
		return fmt.Errorf("commit the size of %v: %w", ino.id, err)
	}
	told(a)
	if a.Regain {
		ino.regain()
	}
	return nil
}

// unreported returns the changes that the metadata service does not know, or nil, and a function to call with its answer.
// reporting is held until then.
func (ino *inode) unreported() (spec *attr.CommitSpec, told func(attr.Attr)) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	clock := ino.stripes().UnreportedClock()
	if !ino.size.edited() && clock == 0 || ino.buffers.Err() != nil {
		return nil, func(attr.Attr) {}
	}
	spec = &attr.CommitSpec{Clock: clock, Stripes: new(ino.stripes().Stripes()), Unsent: ino.buffers.FirstUnsent(ino.filled.Sure())}
	if ino.size.edited() {
		spec.Run, ino.filled.run = ino.filled.run, attr.Run{}
	}
	r := ino.size.beginReport(spec)
	return spec, func(a attr.Attr) {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		ino.size.endReport(r)
		if spec.Unsent == 0 { // else a later report says that the targets have all
			ino.stripes().Reported(clock)
		}
		ino.adopt(&a)
	}
}

// grow notes a change that made the file reach to end. mu is held.
func (ino *inode) grow(end int64) {
	ino.size.grow(end)
	ino.edit()
}

// edit notes a change that left the file as long as the metadata service knows it. mu is held.
func (ino *inode) edit() {
	ino.size.edit()
	ino.access.changed()
}

// reaches asks the metadata service whether the file still reaches to end. If another client has truncated it meanwhile, the
// answer also names the truncation, and the next report has the end.
func (ino *inode) reaches(ctx context.Context, end int64) (bool, error) {
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	if err != nil {
		return false, err
	}
	if a.Regain {
		ino.regain()
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.adopt(&a)
	if a.Size < end {
		ino.grow(end)
	}
	return a.Size >= end, nil
}

// refresh asks the metadata service for the attributes, without a question to other writers, and merges them.
func (ino *inode) refresh(ctx context.Context) (attr.Attr, error) {
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	if err == nil {
		ino.merge(&a)
	}
	return a, err
}

// merge takes over newer attributes from a, and puts this client's newer size and mtime into a.
func (ino *inode) merge(a *attr.Attr) {
	if a.Regain {
		ino.regain()
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.adopt(a)
	ino.size.into(a)
}

// adopt takes over attributes from the metadata service, unless the client has newer ones. mu is held.
func (ino *inode) adopt(a *attr.Attr) {
	ino.adoptShared(a.Shared)
	if a.Shared.Object != ino.shares.Object { // the truncations of an earlier object have ended
		a.Trims = nil
	}
	if ino.cuts.hear(a) {
		ino.filled.run = attr.Run{}
	}
	if ino.size.adopt(a, ino.IsOpen() && ino.Alone()) {
		ino.filled.Filled = a.Filled
		ino.quota.learn(a)
	}
}

// sizeNow returns the file's size as a read from off to end must see it. No other client keeps bytes there then.
func (ino *inode) sizeNow(ctx context.Context, off, end int64) (int64, error) {
	ino.mu.Lock()
	size, own, shares := ino.size.now, ino.size.ownEnd(), ino.sharesRanges()
	cached := ino.cached() || end <= size && ino.ranges.Covers(off, end)
	ino.mu.Unlock()
	if cached && ino.fs.leaseHolds() {
		return size, nil
	}
	if shares {
		a, err := ino.askRange(ctx, attr.RangeUse{Range: attr.Range{From: off, To: end}})
		ino.mu.Lock()
		defer ino.mu.Unlock()
		// A later answer may have overtaken this one, with the size of bytes that another client keeps under a new lease.
		return min(ino.size.now, max(a.Size, own)), err
	}
	// The others write through: the metadata service knows the size of every write that returned.
	a, err := ino.refresh(ctx)
	return a.Size, err
}
