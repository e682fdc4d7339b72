package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"golang.org/x/sync/semaphore"

	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// syncs is the state of a file's syncs.
type syncs struct {
	turn    *semaphore.Weighted // held during a sync
	foreign bool                // other clients may have written bytes that no SYNC of this one has covered; guarded by the inode's mu
}

// sync makes all that was written to the file durable: it writes what is dirty,
// has each target that took bytes since the last SYNC make them durable, and
// commits size and mtime meanwhile.
//
// With whole, sync also covers what other clients have written to the file.
func (ino *inode) sync(ctx context.Context, whole bool) error {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := ino.precede(ctx); err != nil {
		return err
	}
	hidden := ino.hiddenWrites()
	if err := ino.buffers.Flush(ctx); err != nil {
		return err
	}
	told := make(chan error, 1)
	go func() { told <- ino.tellAttr(ctx) }() // the metadata's disks and those of the targets need not wait for each other
	err := ino.syncTouched(ctx, whole, hidden)
	return cmp.Or(err, <-told)
}

// syncTouched has the targets make durable what they have taken of the file, which includes so many hidden writes.
func (ino *inode) syncTouched(ctx context.Context, whole bool, hidden uint64) error {
	if err := work.Acquire(ctx, ino.syncs.turn, 1); err != nil { // a second sync must not return before the first, which took the touched slots over, is done
		return err
	}
	defer ino.syncs.turn.Release(1)
	ino.mu.Lock()
	touched, foreign := ino.stripes().TakeTouched(), ino.syncs.foreign || !ino.cached()
	ino.syncs.foreign = !ino.cached() || foreign && !whole
	ino.mu.Unlock()
	var err error
	if foreign && whole {
		err = ino.touchForeign(ctx, touched)
	} else if foreign {
		touched.Widen()
	}
	if err == nil {
		err = ino.syncSlots(ctx, touched)
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if err != nil {
		ino.stripes().Touch(touched)
		ino.syncs.foreign = ino.syncs.foreign || foreign
		return fmt.Errorf("sync %v: %w", ino.id, err)
	}
	ino.hidden.synced = max(ino.hidden.synced, hidden)
	return nil
}

// touchForeign has other clients write what they keep of the file, and adds all slots with bytes of it to touched.
func (ino *inode) touchForeign(ctx context.Context, touched stripeio.Changes) error {
	if err := ino.beginUse(ctx); err != nil {
		return err
	}
	defer ino.endUse()
	size, err := ino.sizeNow(ctx, 0, math.MaxInt64)
	if err != nil {
		return err
	}
	ino.mu.Lock()
	a := attr.Attr{Layout: ino.layout, Place: ino.size.place, Shared: ino.shares.Shared}
	ino.mu.Unlock()
	ino.fs.touchBytes(touched, &a, 0, size)
	return nil
}

// touchBytes adds the slots to touched that have the bytes of a file from off to end.
func (fs *FS) touchBytes(touched stripeio.Changes, a *attr.Attr, off, end int64) {
	l := a.Layout
	if a.Place.Pack != 0 {
		l = a.Place.Layout(l)
	}
	if pool := fs.Map().Pool(l.Pool); pool != nil && off < end {
		touched.Add(pool.SlotsOf(l, uint32(off/l.StripeSize()), end)...)
		if a.Shared.Bytes > 0 { // its extents may lie anywhere
			touched.Add(pool.Slots...)
		}
	}
}

// precede waits until the metadata service knows this client's earlier changes of names, if the file has bytes to write. Else these bytes could outlive
// the client while a file that it closed before does not.
func (ino *inode) precede(ctx context.Context) error {
	ino.mu.Lock()
	dirty, _ := ino.buffers.Count()
	ino.mu.Unlock()
	if dirty > 0 {
		return ino.fs.meta.Precede(ctx, ino.id)
	}
	return nil
}

// tellAttr returns when the metadata service has durably stored the file's size and names.
//
// Writes in place by the file's only user need no command, and stay unreported until the close or a recall. A stored
// mtime would be of no use: the service asks a living writer for it, and gives the file a new one if the writer dies.
func (ino *inode) tellAttr(ctx context.Context) (err error) {
	ino.mu.Lock()
	alone, inPlace := ino.worksAlone(), ino.wroteInPlace()
	ino.mu.Unlock()
	if !alone {
		err = ino.commitAttr(ctx)
	} else if !inPlace {
		err = ino.commitInBatch(ctx, 0)
	}
	if err != nil {
		return err
	}
	return ino.fs.meta.Settle(ctx, ino.id)
}

// wroteInPlace reports whether readers find the unreported writes by the attributes that are reported already.
// mu is held.
func (ino *inode) wroteInPlace() bool {
	s, f := &ino.size, &ino.filled
	if s.reportingEnd > 0 || s.place.Pack != 0 || ino.shares.Bytes > 0 {
		return false
	}
	// After a power failure, checkEnd would take a zero in the place of Filled.Last for a lost append.
	return s.now == s.reported && s.unreportedEnd <= f.End && f.Unsure == 0 && (f.Last == 0 || f.run.Last == f.Last)
}

// syncSlots makes changes durable. If the targets have lost some, each handle reports that once.
func (ino *inode) syncSlots(ctx context.Context, touched stripeio.Changes) error {
	err := ino.fs.targets.Sync(ctx, ino.layout, touched)
	if errors.Is(err, stripeio.ErrLost) {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		ino.buffers.Lost.Note(err)
	}
	return err
}
