package client

import (
	"context"
	"fmt"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// sizeWanted is called for the metadata service: another client asks for the file's attributes, perhaps to finish a truncation. A write
// under way must hear of that, and later ones must ask for room in quotas.
func (fs *FS) sizeWanted(id rfs.InodeID) {
	ino := fs.lookupOpen(id)
	if ino == nil {
		return
	}
	err := ino.commitAttr(fs.ctx)
	if err == nil && (ino.writing() || ino.accounts() != (attr.Accounts{})) {
		var a attr.Attr
		if a, err = fs.meta.GetattrLazy(fs.ctx, id); err == nil {
			ino.merge(&a)
			if len(a.Trims) > 0 {
				ino.awaitChanges()
			}
		}
	}
	if err != nil {
		fs.log.Error("could not report file size", "inode", id, "err", err)
	}
}

// commitAttr reports size and mtime to the metadata service, if they changed.
func (ino *inode) commitAttr(ctx context.Context) error {
	if err := work.Acquire(ctx, ino.reporting, 1); err != nil {
		return err
	}
	defer ino.reporting.Release(1)
	return ino.reportAttr(ctx)
}

// reportAttr is commitAttr with reporting held.
func (ino *inode) reportAttr(ctx context.Context) error {
	spec, told := ino.unreported()
	if spec == nil {
		return nil
	}
	a, err := ino.fs.meta.Commit(ctx, ino.id, *spec)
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
	edits, wrote, filled := ino.edits, ino.stripes.UnreportedClock(), ino.writtenBytes
	if edits == ino.reportedEdits && wrote == 0 || ino.buffers.Err() != nil {
		return nil, func(attr.Attr) {}
	}
	spec = &attr.CommitSpec{Clock: wrote, Written: new(filled - ino.reportedBytes), Stripes: new(ino.stripes.Stripes()), Unsent: ino.buffers.FirstUnsent(ino.filled.Sure())}
	if edits != ino.reportedEdits {
		ino.reportingEnd, ino.unreportedEnd = max(ino.reportingEnd, ino.unreportedEnd), 0
		spec.Size, spec.Mtime = ino.reportingEnd, ino.mtime
		spec.Run, ino.filled.run = ino.filled.run, attr.Run{}
	}
	return spec, func(a attr.Attr) {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		ino.reportedEdits, ino.reportingEnd, ino.reportedBytes = edits, 0, filled
		if spec.Unsent == 0 { // else a later report says that the targets have all
			ino.stripes.Reported(wrote)
		}
		ino.adopt(&a)
	}
}

// grow notes a change that made the file reach to end. mu is held.
func (ino *inode) grow(end int64) {
	ino.size, ino.unreportedEnd = max(ino.size, end), max(ino.unreportedEnd, end)
	ino.edit()
}

// edit notes a change that left the file as long as the metadata service knows it. mu is held.
func (ino *inode) edit() {
	ino.mtime = time.Now().UnixNano()
	ino.edits++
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

// merge takes over newer attributes from a, and puts this client's newer size and mtime into a.
func (ino *inode) merge(a *attr.Attr) {
	if a.Regain {
		ino.regain()
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.adopt(a)
	a.Size, a.Holes = ino.size, max(ino.size-ino.otherBytes-(ino.writtenBytes-ino.reportedBytes), 0)
	if ino.edits != ino.reportedEdits {
		a.Mtime, a.Ctime = max(a.Mtime, ino.mtime), max(a.Ctime, ino.mtime)
	}
}

// adopt takes over the size from the metadata service, which others may have
// changed, unless a is older than the attributes that the client has. mu is held.
//
// While this client alone may write the file, the size only grows: a was perhaps on its way when the session took note of a larger
// size, of which the service hears later. Only resize makes it smaller.
func (ino *inode) adopt(a *attr.Attr) {
	ino.hear(a)
	if a.Change >= ino.newestChange {
		size := max(a.Size, ino.unreportedEnd, ino.reportingEnd)
		if ino.opens > 0 && ino.cache == attr.CacheReadWrite {
			size = max(size, ino.size)
		}
		ino.size, ino.newestChange, ino.otherBytes = size, a.Change, a.Size-a.Holes
		ino.reportedSize, ino.place, ino.filled.Filled = a.Size, a.Place, a.Filled
		ino.learnAccounts(a)
	}
}
