package client

import (
	"context"
	"fmt"

	"rfs/placement"
	"rfs/raftmeta/attr"
)

// A reader notices lost bytes only in the part of a file that has no holes, and only if a stripe is missing or the last one is short (filled.go).
// The loss of other writes would be hidden: their bytes would read as zeros. So close waits until the targets have flushed those:
//
//   - writes behind a hole, which includes the parts that many ranks write of one file
//   - the write that completes a stripe of which the targets had an earlier part, once the file has grown beyond that stripe

// hidden is guarded by the inode's mu.
type hidden struct {
	writes, synced uint64 // hidden writes so far, and how many of them a SYNC has covered
	gaps           bool   // a write began behind the file's end
	whole          int64  // the end of the last stripe that was sent in one piece
}

// noteHidden precedes a write from off to end, within one stripe, to a file of that size, and reports whether it is hidden. mu is held.
func (ino *inode) noteHidden(off, end, size int64) bool {
	m, h := ino.fs.Map(), &ino.hidden
	if end <= ino.filled.End || !m.Has(placement.Version3) {
		return false
	}
	h.gaps = h.gaps || off > size
	switch stripe, in := ino.layout.Stripe(off); {
	case h.gaps || ino.filled.End < ino.size.reported:
		return true
	case in == 0 && off == size && off != h.whole && stripe > 0:
		ino.stripes().TouchStripe(stripe - 1) // another client may have completed that stripe
		return true
	}
	return false
}

// hiddenWrites returns hidden.writes, or 0 if a SYNC has covered them all.
func (ino *inode) hiddenWrites() uint64 {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if h := &ino.hidden; h.writes > h.synced {
		return h.writes
	}
	return 0
}

// flushToClose is flush, and makes hidden writes and the name of a large file durable.
func (ino *inode) flushToClose(ctx context.Context) error {
	hidden := ino.hiddenWrites()
	if err := ino.buffers.Flush(ctx); err != nil {
		return err
	}
	if err := ino.settleLarge(ctx); err != nil || hidden == 0 {
		return err
	}
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	return ino.syncTouched(ctx, false, hidden)
}

// reportGaps tells the metadata service that the file has holes. If this client dies, the service would else take them for lost bytes.
func (ino *inode) reportGaps(ctx context.Context) error {
	a, err := ino.fs.meta.Commit(ctx, ino.id, attr.CommitSpec{Written: new(int64(0)), Stripes: new(uint32(0)), Gaps: true})
	if err != nil {
		return fmt.Errorf("report the holes of %v: %w", ino.id, err)
	}
	ino.merge(&a)
	return nil
}
