package client

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/work"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// close(2) of a new small file returns before the targets have its bytes (pack.go). So the client owes them to the program (inode.owed):
//
//	HasPlenty    it owes bytes only while all targets have plenty of space, and lets the targets take them from their reserves (wire.FlagOwed)
//	holdName     nobody else hears of the file's name before the targets have the bytes, unless that takes longer than nameTime
//	finish       what the targets refuse all the same is tried again for as long as the client lives

const (
	// packTime is how long a report of names waits for the targets at a time.
	packTime = 5 * time.Second
	// slowTime is how long close(2) waits for the targets itself after they were slower than that.
	slowTime = 15 * time.Second
	// nameTime is how long the client keeps a name back. Where there is no space, another client may have to remove files, and to see the names.
	nameTime = 30 * time.Second
	// maxHeld bounds the bytes of the files whose names are held, and so the space that a client takes from the reserves.
	maxHeld = 32 << 20
)

// heldFiles are the files whose names are held.
type heldFiles struct {
	packing *semaphore.Weighted // held while files go into packs, which waits for targets

	mu    sync.Mutex       // may be taken inside an inode's mu
	all   map[*inode]*File // the handle, if the program has closed it
	bytes int64
	slow  time.Time // no name is held until then
}

// hold leaves the bytes of a new small file where they are until the next report of names. It returns false if the file is to be written like
// others. If closed is set, the client closes the handle by then.
func (f *File) hold(closed bool) bool {
	ino := f.ino
	if f.flags&(OpenWrite|OpenSync) != OpenWrite {
		return false
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	h := &ino.fs.held
	h.mu.Lock()
	defer h.mu.Unlock()
	if f.closed || ino.smallBuffer() == nil || h.bytes > maxHeld || time.Now().Before(h.slow) || !ino.fs.targets.HasPlenty() || !ino.fs.meta.HoldName(ino.id) {
		return false
	}
	if h.all == nil {
		h.all = map[*inode]*File{}
	}
	if _, again := h.all[ino]; !again {
		h.bytes += ino.size
	}
	h.all[ino] = nil
	if !ino.stripes.Owed.Swap(true) {
		ino.owedSince = time.Now()
	}
	if closed {
		h.all[ino] = f
		f.closed = true
		f.ahead.Drop()
	}
	return true
}

// smallBuffer returns the buffer of a file that could go into a pack: a new one, open once, of which the targets and other clients know nothing. mu is held.
func (ino *inode) smallBuffer() *cache.Buffer {
	b := ino.buffers.Dirty(0)
	dirty, inFlight := ino.buffers.Count()
	tight, refused := ino.stripes.Refusal()
	switch {
	case b == nil || dirty > 1 || inFlight > 0 || ino.stripes.Sent():
	case ino.opens != 1 || ino.writers != 1 || ino.buffers.Err() != nil || ino.cache != attr.CacheReadWrite || ino.emptyFrom > 0 || ino.cutOff.Load() != nothingCutOff:
	case ino.size > int64(ino.layout.Cell) || !b.Shards[0].Dirty.Covers(0, uint32(ino.size)) || refused != nil || tight || !ino.fs.Map().Has(placement.Version2):
	default:
		return b
	}
	return nil
}

// reporting is called before the client tells the metadata service of names.
func (fs *FS) reporting() {
	if fs.held.packing.TryAcquire(1) { // else the next report has the files that go into packs now
		defer fs.held.packing.Release(1)
		fs.pack()
	}
}

// packHeld writes the files whose names are held. It reports whether another try is needed, and ctx allows it.
func (fs *FS) packHeld(ctx context.Context) bool {
	if work.Acquire(ctx, fs.held.packing, 1) != nil {
		return false
	}
	defer fs.held.packing.Release(1)
	return fs.pack()
}

// pack is packHeld for the holder of held.packing.
func (fs *FS) pack() bool {
	fs.held.mu.Lock()
	held := fs.held.all
	fs.held.all, fs.held.bytes = nil, 0
	fs.held.mu.Unlock()
	if len(held) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(fs.ctx, packTime)
	defer cancel()
	order := slices.SortedFunc(maps.Keys(held), func(a, b *inode) int { return cmp.Compare(a.id, b.id) })
	var g errgroup.Group
	g.SetLimit(16)
	for _, p := range fs.divide(order, held) {
		g.Go(func() error {
			if p.write(ctx) == nil {
				fs.endPacked(p)
			}
			return nil
		})
	}
	_ = g.Wait()
	for _, ino := range order {
		if f := held[ino]; f == nil || !f.packed() {
			g.Go(func() error { return fs.letGo(ctx, ino, f) })
		}
	}
	err := g.Wait()
	if ctx.Err() != nil {
		fs.held.mu.Lock()
		fs.held.slow = time.Now().Add(slowTime)
		fs.held.mu.Unlock()
	}
	if err != nil {
		_ = work.Pause(ctx, 100*time.Millisecond, nil)
	}
	return err != nil
}

// letGo writes a file whose name is held like any other, releases the name, and closes f, if that is not nil. If the targets do not take the bytes,
// it returns an error and holds the name further on, but no longer than nameTime.
func (fs *FS) letGo(ctx context.Context, ino *inode, f *File) error {
	err := ino.flushAll(ctx)
	ino.mu.Lock()
	late := ino.buffers.Err() != nil || time.Since(ino.owedSince) > nameTime
	ino.mu.Unlock()
	if err != nil && !late && fs.ctx.Err() == nil {
		fs.held.mu.Lock()
		defer fs.held.mu.Unlock()
		if fs.held.all == nil {
			fs.held.all = map[*inode]*File{}
		}
		if f != nil || fs.held.all[ino] == nil {
			fs.held.all[ino] = f
		}
		return err
	}
	fs.meta.ReleaseName(ino.id)
	if f != nil {
		fs.finish(f)
	} else if err == nil {
		ino.stripes.Owed.Store(false)
	}
	return nil
}

// finish closes, in the background, a handle whose program does not wait for that any more. It first tries to write the bytes until the targets
// have taken them.
func (fs *FS) finish(f *File) {
	if fs.ctx.Err() != nil {
		return
	}
	ino := f.ino
	fs.work.Go(func() {
		err := ino.flushAll(fs.ctx)
		for err != nil && !errors.Is(err, rfs.ErrSessionLost) && work.Pause(fs.ctx, time.Second, nil) == nil {
			err = ino.flushAll(fs.ctx)
		}
		if err == nil {
			ino.stripes.Owed.Store(false)
		}
		if err = errors.Join(err, fs.release(fs.ctx, f)); err != nil && !errors.Is(err, ErrClosed) { // FS.Close tells of that
			fs.log.Error("could not write a file that was closed", "inode", ino.id, "err", err)
		}
	})
}

// packed reports whether the handle was closed with the file's pack.
func (f *File) packed() bool {
	f.ino.mu.Lock()
	defer f.ino.mu.Unlock()
	return f.left != 0
}
