package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/extent"
	"rfs/client/internal/filestate"
	"rfs/client/internal/stripeio"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// A fileState is what the client knows of an open file. Its methods apply an event to several of its values in one
// step, or answer a question that depends on several.
//
// One mutex guards them all, because they must agree. A write, for example, checks its lease, fills a buffer and raises
// the size. A recall between these steps would hand the file to another client without the write's bytes or size.
type fileState struct {
	fs     *FS
	id     rfs.InodeID
	layout rfs.Layout

	access   filestate.AccessTime
	accounts filestate.Accounts

	// mu guards the fields below, and those of the inode's parts that say so. It is never held while the client waits
	// for the targets or the metadata service.
	mu          sync.Mutex
	opens       filestate.Opens
	grants      filestate.Grants
	size        filestate.Size
	truncations filestate.Truncations
	filled      filestate.Filled
	firstGap    filestate.FirstGap
	blank       filestate.Blank
	syncs       filestate.Syncs
	extents     extent.Map  // the bytes that lie in sealed objects
	buffers     *cache.File // dirty and refused bytes, and the file's own object, whose Owed is set with mu held
}

func (st *fileState) init(fs *FS, a *attr.Attr, owner cache.Owner) {
	st.fs, st.id, st.layout = fs, a.Inode, a.Layout
	st.grants, st.size = filestate.NewGrants(), filestate.NewSize(a)
	st.truncations.Init()
	st.filled.Adopt(a.Filled)
	st.blank.Inherit(a.Size)
	st.accounts.Adopt(a)
	st.buffers = fs.cache.NewFile(fs.targets.Object(a.Inode, a.Layout).For(a.Account), owner, &st.mu)
	st.adoptShared(a.Shared)
}

// stripes returns the file's own object. That changes only while the client has nothing unwritten.
func (st *fileState) stripes() *stripeio.Object { return st.buffers.Stripes() }

// fits returns an error if n bytes at off reach past the largest size of a file.
func (st *fileState) fits(off int64, n int) error {
	limit := int64(attr.MaxFileSize)
	if size := st.layout.StripeSize(); size < limit>>32 {
		limit = size << 32
	}
	if off > limit-int64(n) {
		return fmt.Errorf("write %d bytes at %d of %v, whose limit is %d: %w", n, off, st.id, limit, rfs.ErrFileTooBig)
	}
	return nil
}

// adopt takes over attributes from the metadata service, unless the client has newer ones. mu is held.
func (st *fileState) adopt(a *attr.Attr) {
	st.adoptShared(a.Shared)
	if a.Shared.Object != st.extents.Object { // the truncations of an earlier object have ended
		a.Trims = nil
	}
	if st.truncations.Adopt(a) {
		st.filled.EndRun() // the truncation may cut the run, so it is not reported
	}
	if st.size.Adopt(a, st.opens.Handles() > 0 && st.grants.Alone()) {
		st.filled.Adopt(a.Filled)
		st.accounts.Adopt(a)
	}
}

// adoptShared takes over a version of the file's extents, unless the client has a later one. mu is held.
func (st *fileState) adoptShared(s attr.Shared) {
	if !st.extents.Adopt(s) {
		return
	}
	st.filled.SetChecked(0)
	st.buffers.Invalidate()
	if own := st.stripes(); s.Object != 0 && s.Object != own.ID {
		st.buffers.SetStripes(own.Successor(s.Object))
	}
}

// adoptTruncated is adopt for a size that may be smaller. io is held alone, and the service knows all sizes up to here.
func (st *fileState) adoptTruncated(a *attr.Attr) {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.grants.Alone() {
		st.size.Truncate(a)
	}
	st.adopt(a)
	st.buffers.Invalidate()
}

// noteWrite notes a write that makes the file reach to end. mu is held.
func (st *fileState) noteWrite(off, end, last int64) {
	st.filled.Write(off, end, last, st.grants.Alone() && !st.size.Edited())
	st.grow(end)
}

// grow notes a change that made the file reach to end. mu is held.
func (st *fileState) grow(end int64) {
	st.size.Grow(end)
	st.edit()
}

// edit notes a change that left the file as long as the metadata service knows it. mu is held.
func (st *fileState) edit() {
	st.size.Edit(time.Now())
	st.access.Changed()
}

// dropBytes drops what this client has of the bytes from off to end, which are about to be zeros. io is held alone.
func (st *fileState) dropBytes(off, end int64) {
	st.stripes().DropCopies()
	st.mu.Lock()
	defer st.mu.Unlock()
	st.filled.Zero(off, end)
	st.buffers.Cut(off, end)
}

// aloneNow reports whether the client has the write lease at this moment. It takes mu.
func (st *fileState) aloneNow() bool {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.grants.Alone()
}

// worksAlone reports whether the client surely has the write lease, and the service takes late reports. mu is held.
func (st *fileState) worksAlone() bool {
	fs := st.fs
	return st.grants.Alone() && st.buffers.Err() == nil && fs.complete && fs.leaseHolds() && fs.Map().Has(placement.Version7)
}

// Keeps is keeps for all bytes in b. mu is held.
func (st *fileState) mayBuffer(b *cache.Buffer) bool {
	if st.grants.Alone() {
		return true
	}
	for off, end := range b.Ranges {
		if !st.grants.Ranges().Covers(off, end) {
			return false
		}
	}
	return true
}

// isClean reports whether the targets and the service have all changes of the file. mu is held.
func (st *fileState) isClean() bool {
	return st.buffers.Clean() && !st.size.Edited() && st.stripes().UnreportedClock() == 0
}

// mustHave returns what the targets must have of a stripe. Bytes that are dirty here may be reported already.
func (st *fileState) mustHave(stripe uint32) stripeio.Expected {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.buffers.Has(stripe) {
		return stripeio.Expected{}
	}
	f, start := st.filled.Known(), int64(stripe)*st.layout.StripeSize()
	if !f.Doubt {
		return stripeio.Expected{Unsure: f.End - start, End: f.End - start}
	}
	return stripeio.Expected{Unsure: f.Sure() - start, End: f.End - start}
}

// refusal returns why the targets do not have bytes that the file took, or nil.
func (st *fileState) refusal() error {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.buffers.Refusal()
}

// flushAll writes all bytes that are dirty now, and fails while the targets refuse some.
func (st *fileState) flushAll(ctx context.Context) error {
	return errors.Join(st.buffers.Flush(ctx), st.refusal())
}
