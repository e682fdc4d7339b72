package pinned

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
)

// A rig is one file and its kernel, whose page cache is anonymous memory. vmsplice(2) puts real references into the
// pipes.
type rig struct {
	*Watch
	t     *testing.T
	cache []byte
	share int
	keeps bool // the kernel has dropped no page

	mu      sync.Mutex
	stored  []byte
	refusal error
}

const ino = rfs.InodeID(7)

func withRig(t *testing.T, do func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{Watch: new(Watch), t: t, stored: make([]byte, 4*ShelfSize)}
		var err error
		r.cache, err = unix.Mmap(-1, 0, len(r.stored), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED|unix.MAP_ANON)
		r.check(err)
		defer unix.Munmap(r.cache)
		r.Start(t.Context(), Config{Retrieve: r.retrieve, Shelves: 1, Warn: r.check,
			Drop: func(rfs.InodeID, int64, int64) {}, Wrote: func(rfs.InodeID, int64, []byte) {}})
		defer r.Close()
		r.Trust()
		do(r)
	})
}

func (r *rig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Error(err)
	}
}

func (r *rig) retrieve(_ rfs.InodeID, off int64, n int, to *Pipe) (int, error) {
	if to == nil && r.keeps {
		return n, nil
	} else if to == nil {
		return 0, nil
	}
	return unix.Vmsplice(to.In, []unix.Iovec{{Base: &r.cache[off], Len: uint64(n)}}, 0)
}

func (r *rig) Inode() rfs.InodeID { return ino }
func (r *rig) Size() int64        { return int64(len(r.stored)) }

func (r *rig) WriteChanged(_ context.Context, p, was []byte, off int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i := range p {
		if p[i] != was[i] && r.refusal == nil {
			r.stored[int(off)+i] = p[i]
		}
	}
	return r.refusal
}

// writeBack sends a WRITE of zeros, and returns the bytes that reach the client.
func (r *rig) writeBack(off, n int) []byte {
	data := make([]byte, n)
	r.check(r.Write(r, data, int64(off), r.share, true, func() error { return nil }))
	return data
}

func (r *rig) want(off int, text string) {
	r.t.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	if got := r.stored[off:][:len(text)]; string(got) != text {
		r.t.Errorf("the file has %q at %d, want %q", got, off, text)
	}
}

// pass lets simulated time pass.
func pass(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestStuckReadKeepsPagesWatched(t *testing.T) {
	withRig(t, func(r *rig) {
		read := r.BeginRead()
		r.writeBack(0, 3*pageSize)
		pass(10 * time.Minute)
		r.EndRead(read)
		copy(r.cache[pageSize-2:], "late")
		pass(time.Second)
		r.want(pageSize-2, "late")
		pass(lifeTicks * tickTime)
		if r.Has(ino) || len(r.shelves) > 0 || r.lens != nil || r.ticking {
			r.t.Errorf("the watch has not ended: %d shelves", len(r.shelves))
		}
	})
}

func TestFullWatchMakesWritesWait(t *testing.T) {
	withRig(t, func(r *rig) {
		read := r.BeginRead()
		r.writeBack(0, ShelfSize)
		time.AfterFunc(5*time.Second, func() { copy(r.cache, "late"); r.EndRead(read) })
		r.writeBack(2*ShelfSize, ShelfSize)
		r.want(0, "late")
		r.BeginRead() // it never ends
		r.writeBack(3*ShelfSize, ShelfSize)
		r.writeBack(0, ShelfSize)
		if synctest.Wait(); len(r.shelves) != 1 {
			r.t.Errorf("%d shelves, want only that of the last WRITE", len(r.shelves))
		}
	})
}

func TestSmallJobKeepsItsShare(t *testing.T) {
	withRig(t, func(r *rig) {
		r.cfg.Shelves = 100
		r.writeBack(0, ShelfSize)
		r.share = ShelfSize
		time.AfterFunc(tickTime/2, func() { copy(r.cache[ShelfSize:], "late") })
		r.writeBack(ShelfSize, 3*ShelfSize)
		r.want(ShelfSize, "late")
		if synctest.Wait(); len(r.shelves) != 2 || r.shelves[0].pages[0].off != 0 {
			r.t.Errorf("%d shelves, want that of the other job and one more", len(r.shelves))
		}
	})
}

func TestUnlockFindsItsThreadsPageBelowManyCopies(t *testing.T) {
	withRig(t, func(r *rig) {
		r.writeBack(pageSize, pageSize)
		r.check(r.Sync(r.ctx, ino, 1))
		buffer := r.cache
		for range 2 * maxCopies {
			r.writeBack(0, pageSize)
			r.cache = r.cache[pageSize:]
			r.check(errors.Join(r.BeforeFill(r.ctx, ino, 0, pageSize), r.Sync(r.ctx, ino, 2)))
		}
		copy(buffer, "late")
		r.check(r.Sync(r.ctx, ino, 2))
		r.want(0, "\x00") // the other thread does not pay for old copies
		r.check(r.Sync(r.ctx, ino, 1))
		r.want(0, "late")
	})
}

func TestLastReleaseSavesPagesThatAreNotDirtyYet(t *testing.T) {
	withRig(t, func(r *rig) {
		r.keeps = true
		r.check(r.Write(r, make([]byte, pageSize), 0, 0, false, func() error { return nil }))
		copy(r.cache, "late")
		r.check(r.Sync(r.ctx, ino, 0))
		r.want(0, "\x00") // the kernel is still expected to write it
		r.check(r.Release(r.ctx, r, func() Handle { return nil }))
		r.want(0, "late")
	})
}

func TestRefusedBytesAreReportedOnce(t *testing.T) {
	withRig(t, func(r *rig) {
		r.writeBack(0, pageSize)
		r.cache[0], r.refusal = 1, rfs.ErrNoSpace
		r.check(r.BeforeFill(r.ctx, ino, 0, pageSize))
		pass(time.Minute)
		if first, second := r.Lost(ino), r.Lost(ino); !errors.Is(first, rfs.ErrNoSpace) || second != nil {
			r.t.Errorf("errors %v and %v", first, second)
		}
	})
}

func TestWriteOfASecondCopyIsCorrected(t *testing.T) {
	withRig(t, func(r *rig) {
		dropped := make(chan struct{})
		defer close(dropped)
		r.cfg.Drop = func(rfs.InodeID, int64, int64) { <-dropped }
		r.writeBack(0, pageSize)
		r.check(r.BeforeFill(r.ctx, ino, 0, pageSize))
		copy(r.cache, "late")
		r.check(r.BeforeRead(r.ctx, ino, 0, 1))
		if got := r.writeBack(0, pageSize); !bytes.HasPrefix(got, []byte("late\x00")) {
			r.t.Errorf("the WRITE has %q", got[:5])
		}
	})
}

// A kernel that writes from copies drops a page while its WRITE is still on the way.
func TestWriteAfterItsDropIsCorrected(t *testing.T) {
	withRig(t, func(r *rig) {
		r.writeBack(0, pageSize)
		r.check(r.BeforeFill(r.ctx, ino, 0, pageSize))
		copy(r.cache, "late")
		r.check(r.BeforeChange(r.ctx, ino, 1, 2))
		synctest.Wait()
		if got := r.writeBack(0, pageSize); !bytes.HasPrefix(got, []byte("l\x00te\x00")) {
			r.t.Errorf("the WRITE has %q", got[:5])
		}
		if pass(time.Minute); r.Has(ino) {
			r.t.Error("the watch has not ended")
		}
	})
}

func TestUnfilledPagesOfOldKernelsAreNeverWritten(t *testing.T) {
	withRig(t, func(r *rig) {
		r.trusted.Store(false)
		copy(r.cache, "secret")
		r.writeBack(0, 3*pageSize)
		r.check(r.BeforeFill(r.ctx, ino, int64(pageSize), pageSize))
		copy(r.cache[pageSize:], "filled")
		copy(r.cache[2*pageSize:], "late")
		r.check(r.Sync(r.ctx, ino, 0))
		r.want(0, "\x00")
		r.want(pageSize, "\x00")
		r.want(2*pageSize, "late")
	})
}

func TestLargeFolioIsReadAfterItsReadAheadWasRefused(t *testing.T) {
	withRig(t, func(r *rig) {
		r.cfg.LargeFolios = true
		r.writeBack(0, pageSize)
		for i, c := range []struct {
			pages int
			want  error
		}{{8, ErrReadAhead}, {3, ErrReadAhead}, {4, nil}, {4, ErrReadAhead}, {1, nil}} {
			if err := r.BeforeFill(r.ctx, ino, 0, c.pages*pageSize); !errors.Is(err, c.want) {
				r.t.Errorf("READ %d: %v, want %v", i, err, c.want)
			}
		}
	})
}
