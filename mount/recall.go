package mount

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/host"
)

// startDrop drops all pages of a file in the background. It closes the returned channel when it is done.
func (ps *pages) startDrop(ino rfs.InodeID) <-chan struct{} { return ps.startDropWith(ino, 0) }

// startDropWith is like startDrop, but afterwards waits until no WRITE has arrived for the duration lull. It also
// awaits pending WRITEs before the drop, so that their pages can still be retrieved.
func (ps *pages) startDropWith(ino rfs.InodeID, lull time.Duration) <-chan struct{} {
	return ps.startDropBy(ps.dropAll, ino, lull)
}

func (ps *pages) startDropBy(drop func(ino rfs.InodeID, off, n int64), ino rfs.InodeID, lull time.Duration) <-chan struct{} {
	dropped := make(chan struct{})
	ps.add(ps.whole, ino, 1)
	go func() {
		defer close(dropped)
		defer ps.noteMove(ino)
		ps.copies.settle(ino, 0)
		ps.noteDrop(ino)
		ps.upgrades.dropAround(pageSpan{ino: ino}, drop)
		ps.copies.settle(ino, lull)
		ps.add(ps.whole, ino, -1)
	}()
	return dropped
}

// A recall cannot wait for a drop for ever, because the drop may depend on a request that is waiting for the recall.
// It gives up when the drop has stood still for recallWait, and the kernel has written no page for recallStall. Clean
// pages cause no requests, but take about 0.2 s a GiB: only the processor time of the drop shows that progress.
const (
	recallWait  = time.Second
	recallStall = 10 * time.Second
	leastWork   = time.Millisecond // a drop that uses less in recallWait stands still
)

// recall writes back and drops a file's pages before another client uses the file. Pages that were read under the
// lease are written whole, so a late write-back would overwrite the other client's bytes.
func (ps *pages) recall(ino rfs.InodeID) {
	var work host.Stopwatch
	dropped := ps.startDropBy(func(ino rfs.InodeID, off, n int64) {
		work.Run(func() { ps.dropAll(ino, off, n) })
	}, ino, recallLull)
	for wait := recallWait; wait > 0 && !pause.IsOver(dropped); {
		pause.Until(context.Background(), wait, dropped)
		ps.mu.Lock()
		wait = time.Until(ps.moved[ino].Add(recallStall))
		ps.mu.Unlock()
		if work.Lap() >= leastWork {
			wait = max(wait, recallWait)
		}
	}
}

// noteMove notes that the drops of a whole file make progress, or have ended.
func (ps *pages) noteMove(ino rfs.InodeID) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.whole[ino] > 0 {
		ps.moved[ino] = time.Now()
	} else {
		delete(ps.moved, ino)
	}
}
