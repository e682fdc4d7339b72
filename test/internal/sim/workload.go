package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

const (
	files   = 3
	byTurns = files - 1 // two clients at a time write this file
	clients = 3
	steps   = 40
	// longestCall limits how long a call may take once the storm has ended.
	longestCall = time.Minute
)

// A worker calls a mount, one call after the other. When its client dies or loses its session, it mounts again.
type worker struct {
	c        *cluster
	h        *history
	name     string
	rng      *rand.Rand
	noCache  bool // the client writes through, and sees others' writes at once
	ids      [files]rfs.InodeID
	number   int
	m        *mount
	released bool // the next mount runs the earlier release
	files    [files]file
	dirty    []*op // calls whose effect is unsure if the client dies now
	lost     int64 // LostWrites of the client so far
	unsynced []*op
	untold   []*op // writes that are forgotten if the client dies now
}

// run performs the worker's random steps. If dies is not 0, it calls countdown.arm(after) before the step with that
// number, which kills the client a few PREPAREs later.
func (w *worker) run(ctx context.Context, dies, after int) error {
	for i := range steps {
		longest := 50
		if w.rng.IntN(8) == 0 { // long enough for other clients to cache the files that this one has open
			longest = 2000
		}
		time.Sleep(millis(w.rng, longest))
		if i == steps/2-1 && w.c.released != nil { // before the call at which a client dies
			if err := w.unmount(ctx); err != nil {
				return err
			}
			w.changeRelease()
		}
		if i == dies && w.m != nil && dies > 0 {
			w.m.countdown.arm(after)
		}
		if err := w.step(ctx, w.randomStep); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	return w.unmount(ctx)
}

// step makes one call. The client's death is not an error, but a call that does not return in time is.
func (w *worker) step(ctx context.Context, do func(context.Context) error) error {
	limit := longestCall + max(0, time.Until(w.c.calmAt))
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	err := w.openAll(ctx)
	if err == nil {
		err = w.while(ctx, do)
	}
	w.noteLostWrites()
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return fmt.Errorf("a call did not return within %v: %w", limit, err)
	case errors.Is(err, errDied) || errors.Is(err, rfs.ErrSessionLost):
		w.c.log.Info("sim: client lost", "at", w.name, "err", err)
		w.h.markUnsure(w.dirty)
		w.h.markForgotten(w.untold)
		w.h.undone(w.name, errors.Is(err, errDied))
		w.dirty = nil
		w.abandonMount()
		return nil
	}
	return err
}

// noteLostWrites marks the dirty writes as unsure if the client has dropped any. That happens if the targets are full
// when another client opens the file. One sync or flush reports the loss, and the next succeeds without those bytes.
func (w *worker) noteLostWrites() {
	if w.m == nil {
		return
	}
	if n := w.m.Stats().LostWrites; n > w.lost {
		w.h.markDropped(w.dirty)
		w.dirty, w.lost = nil, n
	}
}

// while calls do, and returns errDied if the client dies.
func (w *worker) while(ctx context.Context, do func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m, life, returned := w.m, w.m.host.Life, make(chan struct{})
	defer close(returned)
	defer context.AfterFunc(life, func() {
		cancel()
		select {
		case <-returned:
		case <-time.After(longestCall): // a pending unlock returns only when its client is closed
			_ = m.Close(ctx)
		}
	})()
	err := do(ctx)
	if err != nil && life.Err() != nil {
		return errDied
	}
	return err
}

// openAll mounts, and opens the files that are not open.
func (w *worker) openAll(ctx context.Context) (err error) {
	if w.m == nil {
		if w.m, err = w.c.mount(ctx, w.name, w.released, w.noCache); err != nil {
			return err
		}
		context.AfterFunc(w.m.host.Life, func() { w.h.noteDeath(w.name) })
	}
	return w.while(ctx, func(ctx context.Context) (err error) {
		for i := range w.files {
			if w.files[i] == nil && err == nil {
				w.files[i], err = w.m.Open(ctx, w.ids[i], client.OpenRead|client.OpenWrite)
			}
		}
		return err
	})
}

// abandonMount ends a client that was killed or whose session ended, in the background.
func (w *worker) abandonMount() {
	if m := w.m; m != nil {
		m.host.Kill(false)
		w.c.reap(func() { _ = w.c.unmount(context.Background(), m) })
	}
	w.m, w.files, w.lost, w.untold = nil, [files]file{}, 0, nil
	w.changeRelease()
}

// changeRelease switches the next mount to the other release, or to today's once the mixed phase is over.
func (w *worker) changeRelease() { w.released = w.c.mixed && !w.released }

// unmount writes all bytes and unmounts.
func (w *worker) unmount(ctx context.Context) error {
	if w.m == nil {
		return nil
	}
	return w.step(ctx, func(ctx context.Context) error {
		for _, f := range w.files {
			if f != nil {
				if err := retryOnNoSpace(ctx, func() error { return f.Flush(ctx) }); err != nil {
					return err
				}
			}
		}
		err := w.c.unmount(ctx, w.m)
		w.noteLostWrites()
		if err == nil {
			w.m, w.files, w.untold = nil, [files]file{}, nil
		}
		return err
	})
}

func (w *worker) randomStep(ctx context.Context) error {
	if w.crowds() {
		return w.crowd(ctx)
	}
	if w.c.turns.Load()%2 == 1 {
		return w.takeTurns(ctx)
	}
	if w.gateway() != nil && w.rng.IntN(6) == 0 {
		return w.usePublished(ctx)
	}
	for range w.rng.IntN(3) {
		if err := w.makeSome(ctx); err != nil {
			return err
		}
	}
	if w.c.isGrouped() && w.rng.IntN(3) == 0 {
		if err := w.goOnInOrder(ctx); err != nil {
			return err
		}
	}
	if _, can := w.m.fileSystem.(todays); can && w.c.sharing != nil && w.rng.IntN(4) == 0 {
		if err := w.share(ctx); err != nil {
			return err
		}
	}
	if err := w.readSmall(ctx, w.rng.IntN(2*smallFiles)); err != nil {
		return err
	}
	if w.name == "client0" && w.rng.IntN(6) == 0 {
		if err := w.makeSmall(ctx); err != nil {
			return err
		}
	}
	i := w.rng.IntN(files)
	f := w.files[i]
	off := w.rng.IntN(fileGrains)
	n := 1 + w.rng.IntN(fileGrains-off)
	switch w.rng.IntN(4) {
	case 0: // whole stripes
		const stripe = stripeSize / grain
		off, n = off/stripe*stripe, stripe
	case 1, 2:
		n = min(n, 1+w.rng.IntN(2*perBlock))
	}
	switch dice := w.rng.IntN(27); {
	case dice < 8 && i == byTurns:
		return w.takeTurns(ctx)
	case dice < 8:
		return w.write(ctx, i, f, off, n)
	case dice < 9:
		return w.readColumn(ctx, i, f, off)
	case dice < 15:
		return w.read(ctx, i, f, off, n)
	case dice < 16:
		return w.truncate(ctx, i, f, off)
	case dice < 18:
		err := retryOnNoSpace(ctx, func() error { return f.Sync(ctx) })
		w.noteLostWrites()
		if err == nil {
			w.dirty, w.untold = others(w.dirty, i), others(w.untold, i)
			for _, o := range w.unsynced {
				o.synced = o.synced || o.file == i
			}
			w.unsynced = others(w.unsynced, i)
		}
		return err
	case dice < 22:
		return w.rename(ctx)
	case dice < 23:
		return w.list(ctx)
	case dice < 25:
		return w.lock(ctx, i)
	default:
		if err := retryOnNoSpace(ctx, func() error { return f.Flush(ctx) }); err != nil {
			return err
		}
		if dice == 25 {
			return w.closeFile(ctx, i, off, n)
		}
		reader, err := w.m.Open(ctx, w.ids[i], client.OpenRead) // under a lease it shares the writer's open
		if err != nil {
			return err
		}
		if err = w.closeFile(ctx, i, off, n); err == nil {
			err = w.read(ctx, i, reader, off, n)
		}
		return errors.Join(err, reader.Close(ctx))
	}
}

// closeFile closes a file that is flushed, and may read a part of it again.
func (w *worker) closeFile(ctx context.Context, i, off, n int) error {
	f := w.files[i]
	w.files[i] = nil
	err := f.Close(ctx)
	w.noteLostWrites()
	if err != nil {
		return err
	}
	w.dirty, w.untold = others(w.dirty, i), others(w.untold, i)
	return w.reread(ctx, i, off, n)
}

// others returns the ops of all files but one.
func others(ops []*op, file int) []*op {
	return slices.DeleteFunc(slices.Clone(ops), func(o *op) bool { return o.file == file })
}

func (w *worker) begin(o op) *op {
	o.client = w.name
	x := w.h.begin(o)
	w.dirty = append(w.dirty, x)
	return x
}

// end notes that o returned. Without a cache, its effect outlasts the client.
func (w *worker) end(o *op) {
	w.h.end(o)
	if w.noCache {
		w.dirty = nil
	}
	if o.id != 0 && w.c.forgetsClocks() {
		w.untold = append(w.untold, o)
	}
	w.unsynced = append(w.unsynced, o)
}

func (w *worker) write(ctx context.Context, i int, f file, off, n int) error {
	id := w.h.write()
	p := make([]byte, n*grain)
	for j := range n {
		fill(p[j*grain:], id, off+j)
	}
	o := w.begin(op{file: i, id: id, off: off, n: n})
	err := o.untilTaken(ctx, func() error {
		_, err := f.WriteAt(ctx, p, int64(off)*grain)
		return err
	})
	return w.endUnlessOver(o, err)
}

// takeTurns writes every other block of a file. The next client writes the remaining blocks at the same time, so that
// the slots' leaders may gather the stripes.
func (w *worker) takeTurns(ctx context.Context) error {
	for off := int(w.c.turns.Add(1)) % 2 * perBlock; off < fileGrains; off += 2 * perBlock {
		if err := w.write(ctx, byTurns, w.files[byTurns], off, perBlock); err != nil {
			return err
		}
	}
	return nil
}

// endUnlessOver records that o has returned. If a quota refused o, it forgets o instead, because such a call must not
// have changed anything.
func (w *worker) endUnlessOver(o *op, err error) error {
	switch {
	case err == nil:
		w.end(o)
	case errors.Is(err, rfs.ErrQuota):
		if o.refused > 0 && o.id != 0 {
			w.c.unreserved.Add(int64(o.off+o.n) * grain)
		}
		w.dirty = w.dirty[:len(w.dirty)-1]
		w.h.forget(o)
		return nil
	}
	return err
}

// retryOnNoSpace retries do for as long as it fails with ErrNoSpace.
func retryOnNoSpace(ctx context.Context, do func() error) error {
	for {
		err := do()
		if !errors.Is(err, rfs.ErrNoSpace) || !pause.For(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// untilTaken is retryOnNoSpace for a call that changes a file. It counts the tries that failed.
func (o *op) untilTaken(ctx context.Context, do func() error) error {
	return retryOnNoSpace(ctx, func() error {
		err := do()
		if errors.Is(err, rfs.ErrNoSpace) {
			o.refused++
		}
		return err
	})
}

func (w *worker) truncate(ctx context.Context, i int, f file, off int) error {
	o := w.begin(op{file: i, off: off, n: fileGrains - off})
	truncate := func() error { return f.Truncate(ctx, int64(off)*grain) }
	if w.c.released == nil && w.rng.IntN(2) == 0 {
		truncate = func() error { return w.giveUp(ctx, o, f, int64(off)*grain) }
	}
	err := o.untilTaken(ctx, truncate)
	if errors.Is(err, errGaveUp) {
		w.dirty = w.dirty[:len(w.dirty)-1] // the truncation is recorded, even if this client dies
		return nil
	}
	return w.endUnlessOver(o, err)
}

// read reads a range. Bytes past the end of the file are not checked, because the client learns the size before it
// reads, and the size left by a dead writer may be discovered only later.
func (w *worker) read(ctx context.Context, i int, f file, off, n int) error {
	const block = rfs.BlockSize / grain
	blocks := w.batchBlocks(off, n)
	if blocks == 0 && n*grain >= cell && n%2 == 0 { // align the read, so that it can go straight into p
		off, n = off/block*block, n/block*block
	}
	o := w.begin(op{file: i, read: true, off: off, n: n})
	p := make([]byte, n*grain)
	var m int
	var err error
	if blocks > 0 {
		m, err = w.readInBatch(ctx, f, p, int64(off)*grain, blocks)
	} else {
		m, err = readWithoutCopy(ctx, f, p, int64(off)*grain)
	}
	if errors.Is(err, rfs.ErrCorrupt) && w.h.meetsDropped(o) {
		m, err = 0, nil
		clear(p)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if o.got, err = parse(p, off, n); err != nil {
		return fmt.Errorf("%w, read by %v", err, o)
	}
	w.end(o)
	o.n = (m + grain - 1) / grain
	return nil
}

// makeFiles creates the files that workers write, and the directories in which they make others.
func makeFiles(ctx context.Context, c *cluster) (ids [files]rfs.InodeID, err error) {
	m, err := c.mount(ctx, "maker", false, false)
	if err != nil {
		return ids, err
	}
	c.dirs = []rfs.InodeID{rfs.RootInode}
	rng, parent := c.rand(3), rfs.RootInode
	if c.isGrouped() {
		if c.dirs[0], parent, err = c.makeHome(ctx, m, rng.Int()); err != nil {
			return ids, err
		}
	}
	top, err := c.mkdir(ctx, m, parent, "top", 0, rng.Int())
	if err != nil {
		return ids, err
	}
	for i := range 3 + emptyDirs {
		a, err := c.mkdir(ctx, m, top.Inode, fmt.Sprint("d", i), 0, rng.Int())
		if err != nil {
			return ids, err
		}
		c.dirs = append(c.dirs, a.Inode)
	}
	c.dirs, c.empty = append(c.dirs[:4:4], top.Inode), c.dirs[4:]
	for i := range ids {
		f, _, err := m.Create(ctx, c.dirs[0], nameOf(i), attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
		if err != nil {
			return ids, err
		}
		ids[i] = f.Inode()
		if err := f.Close(ctx); err != nil {
			return ids, err
		}
	}
	return ids, c.unmount(ctx, m)
}

// readAll has a new client list and read all files.
func (w *worker) readAll(ctx context.Context) (all [files][]uint32, err error) {
	err = w.step(ctx, func(ctx context.Context) error {
		for i, f := range w.files {
			if err := w.read(ctx, i, f, 0, fileGrains); err != nil {
				return err
			}
			all[i] = w.unsynced[i].got
		}
		for i := range allNames {
			if err := w.madeStep(ctx, &madeOp{name: i, verb: doLook}); err != nil {
				return err
			}
		}
		for i := range w.h.small {
			if err := w.readSmall(ctx, i); err != nil {
				return err
			}
		}
		return errors.Join(w.list(ctx), w.readAllPublished(ctx), w.checkAllFrozen(ctx))
	})
	if err != nil {
		return all, fmt.Errorf("%s: %w", w.name, err)
	}
	return all, w.unmount(ctx)
}
