package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// In a third of the runs the workers also take snapshots of the root (or see makeHome) and clone files. The contents of a snapshot or
// clone enter the history as reads at a single moment between the call and its return. That moment cannot precede the
// start of any write that the contents show. Afterwards the contents must never change.

// sharing is what a run knows of its snapshots and clones. The history's lock guards all.
type sharing struct {
	root *subtree.Scope
	dirs [cloneDir + 1]rfs.InodeID // one per worker, then one for clones that is its own account
	all  []*frozen
}

// A frozen is a snapshot or a clone, with the bytes of its files. Nobody changes it.
type frozen struct {
	name  string // the snapshot's name; "" for a clone
	files map[rfs.InodeID][]byte
}

const (
	sharingUser, cloneDir = 77, clients + 1
	// maxFrozen is how many snapshots and clones the workers keep.
	maxFrozen = 4
	// marks is how many names a worker makes in its own directory before a snapshot. That gets the directory delegated.
	marks = 4
)

// shares reports whether the run uses snapshots and clones. A third of all runs do. Of the runs with an earlier
// release that supports snapshots two thirds do, because there are few such runs.
func (c *cluster) shares() bool {
	return c.seed%3 == 0 || c.seed%3 == 2 && c.released != nil && c.born >= placement.Version4
}

// beginSharing prepares the cluster for snapshots and clones. It needs cluster version 4.
func (c *cluster) beginSharing(ctx context.Context) error {
	m, err := c.mount(ctx, "maker", false, false)
	if err != nil {
		return err
	}
	s := &sharing{root: &subtree.Scope{Service: c.admin, Dir: c.dirs[0], IsDir: true}}
	for i := range s.dirs {
		dir, err := m.Mkdir(ctx, c.dirs[0], sharingDir(i), 0o755, sharingUser, 0)
		if s.dirs[i] = dir.Inode; err != nil {
			return err
		}
	}
	c.sharing = s
	return errors.Join(c.unmount(ctx, m), c.admin.SetQuota(ctx, s.dirs[cloneDir], attr.Quota{}), s.root.SetSnapshotRule(ctx, &metapb.SnapshotRule{Most: 1 << 40}))
}

func sharingDir(i int) string { return fmt.Sprint("sharing", i) }

// share makes, checks or removes a snapshot or a clone.
func (w *worker) share(ctx context.Context) error {
	s := w.c.sharing
	w.h.mu.Lock()
	var x *frozen
	i, full := w.rng.IntN(maxFrozen), len(s.all) >= maxFrozen
	if i < len(s.all) {
		if x = s.all[i]; full {
			s.all = slices.Delete(s.all, i, i+1)
		}
	}
	w.h.mu.Unlock()
	switch {
	case full:
		return errors.Join(w.checkFrozen(ctx, x), w.removeFrozen(ctx, x))
	case x != nil && w.rng.IntN(2) == 0:
		err := w.checkFrozen(ctx, x)
		w.h.mu.Lock()
		defer w.h.mu.Unlock()
		if errors.Is(err, rfs.ErrStale) && !slices.Contains(s.all, x) { // another worker has removed it
			return nil
		}
		return err
	case w.rng.IntN(3) == 0:
		return w.clone(ctx, w.rng.IntN(files))
	}
	return w.snapshot(ctx)
}

// snapshot takes a snapshot through the admin client, so that the grants of the worker's own client are recalled too.
func (w *worker) snapshot(ctx context.Context) error {
	h := w.h
	x := &frozen{name: fmt.Sprint("s", h.write()), files: map[rfs.InodeID][]byte{}}
	mine := w.c.sharing.dirs[w.number]
	for i := range marks {
		if _, err := w.m.Mknod(ctx, mine, fmt.Sprint(x.name, ".", i), attr.MknodSpec{Mode: attr.TypeFIFO, UID: sharingUser}); err != nil {
			return err
		}
	}
	call, at := h.moment()
	w.c.snapshotting.Add(1)
	s, err := w.c.sharing.root.CreateSnapshot(ctx, x.name)
	w.c.snapshotting.Add(-1)
	ret, till := h.moment()
	if errors.Is(err, subtree.ErrSnapshotFailed) { // a client was cut off, or targets have lost their power
		w.c.log.Info("sim: no snapshot", "at", w.name, "err", err)
		return nil
	} else if err != nil {
		return err
	}
	w.c.log.Info("sim: snapshot", "at", w.name, "name", x.name, "began", at)
	// After this look-up the client caches the snapshot's names.
	if _, err := w.m.Lookup(ctx, attr.InSnapshot(attr.SnapshotsTag, w.c.dirs[0]), x.name); err != nil {
		return fmt.Errorf("snapshot %s: %w", x.name, err)
	}
	if _, err := w.m.Lookup(ctx, attr.InSnapshot(s.GetTag(), mine), fmt.Sprint(x.name, ".", marks-1)); err != nil {
		return fmt.Errorf("snapshot %s lacks the name that its maker made last: %w", x.name, err)
	}
	entries := map[rfs.InodeID]map[string]rfs.InodeID{}
	for _, d := range w.c.dirs[:4] {
		if entries[d], err = w.readFrozenDir(ctx, x, attr.InSnapshot(s.GetTag(), d)); err != nil {
			return fmt.Errorf("snapshot %s: %w", x.name, err)
		}
	}
	var reads []*op
	for i, ino := range w.ids {
		reads = append(reads, &op{client: x.name, file: i, call: call, ret: ret, at: at, till: till})
		if err := reads[i].find(x.files[attr.InSnapshot(s.GetTag(), ino)]); err != nil {
			return fmt.Errorf("snapshot %s: %w", x.name, err)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	call = h.addAtOnce(reads)
	list := new(dir)
	for i := range list {
		list[i] = 1 + slices.Index(w.ids[:], entries[w.c.dirs[0]][nameOf(i)])
	}
	h.names = append(h.names, &nameOp{client: x.name, list: list, call: call, ret: ret, at: at})
	for name := range allNames {
		d, _ := w.dirOf(name)
		h.made = append(h.made, &madeOp{client: x.name, verb: doLook, name: name, inode: entries[d][madeName(name)], call: call, ret: ret, at: at})
	}
	w.c.sharing.all = append(w.c.sharing.all, x)
	return nil
}

// find turns o into a read that returned p from the start of its file.
func (o *op) find(p []byte) (err error) {
	o.read, o.n = true, len(p)/grain
	o.got, err = parse(p, 0, o.n)
	return err
}

// addAtOnce adds reads that happened at a single moment, and returns the earliest time at which that moment can have
// been. mu is held.
func (h *history) addAtOnce(reads []*op) (call int64) {
	call = reads[0].call
	for _, w := range h.ops {
		if w.id != 0 && slices.ContainsFunc(reads, func(r *op) bool { return slices.Contains(r.got, w.id) }) {
			call = max(call, w.call)
		}
	}
	for _, r := range reads {
		r.call = min(call, r.ret-1) // a write that began after the read returned must not explain its result
	}
	h.ops = append(h.ops, reads...)
	return reads[0].call
}

// readFrozenDir reads the files of a directory in a snapshot into x, and returns the inodes that their names had.
func (w *worker) readFrozenDir(ctx context.Context, x *frozen, dir rfs.InodeID) (map[string]rfs.InodeID, error) {
	all, _, err := w.m.ReadDir(ctx, dir, 0, 0, false)
	names := map[string]rfs.InodeID{}
	for _, e := range all {
		_, ino := attr.SnapshotOf(e.Inode)
		if names[e.Name] = ino; e.Type != attr.TypeFile {
			continue
		}
		p, err := w.readWhole(ctx, e.Inode)
		switch {
		// ErrCorrupt is expected if a stat published the file's size, and its writer then died with unsent bytes.
		case errors.Is(err, rfs.ErrCorrupt) && !slices.Contains(w.ids[:], ino):
		case w.sharesDropped(err, slices.Index(w.ids[:], ino)):
		case err != nil:
			return nil, fmt.Errorf("%s: %w", e.Name, err)
		case dir == attr.InSnapshot(uint32(dir.Shard()), w.c.dirs[2]) && !bytes.Equal(p, numbers(ino, len(p)/8)):
			return nil, fmt.Errorf("small file %v has not its number everywhere: %x", ino, p[:min(len(p), 32)])
		default:
			x.files[e.Inode] = p
		}
	}
	return names, err
}

func (w *worker) readWhole(ctx context.Context, ino rfs.InodeID) ([]byte, error) {
	f, err := w.m.Open(ctx, ino, client.OpenRead)
	if err != nil {
		return nil, err
	}
	p := make([]byte, f.(*client.File).Size()+1)
	n, err := f.ReadAt(ctx, p, 0)
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return p[:n], errors.Join(err, f.Close(ctx))
}

// clone clones the workers' file i, and changes one byte of the clone.
func (w *worker) clone(ctx context.Context, i int) error {
	h := w.h
	read := &op{client: fmt.Sprint("c", h.write()), file: i}
	f, _, err := w.m.Create(ctx, w.c.sharing.dirs[cloneDir], read.client, attr.CreateSpec{Mode: 0o644, UID: sharingUser}, client.OpenWrite)
	if err != nil {
		return err
	}
	read.call, read.at = h.moment()
	_, err = w.files[i].(*client.File).CloneRange(ctx, 0, f.(*client.File), 0, fileGrains*grain)
	// The clone is refused if the source is short or torn, or if a writer was cut off.
	if read.ret, read.till = h.moment(); errors.Is(err, rfs.ErrUnsupported) {
		return f.Close(ctx)
	} else if err != nil {
		return err
	}
	p, err := w.readWhole(ctx, f.Inode())
	if w.sharesDropped(err, i) {
		return f.Close(ctx)
	}
	if err = errors.Join(err, read.find(p)); err != nil {
		return fmt.Errorf("clone %s: %w", read.client, err)
	}
	if len(p) > 0 {
		off := w.rng.IntN(len(p))
		p[off]++
		err = retryOnNoSpace(ctx, func() error { _, err := f.WriteAt(ctx, p[off:off+1], int64(off)); return err })
	}
	if err = errors.Join(err, retryOnNoSpace(ctx, func() error { return f.Sync(ctx) }), f.Close(ctx)); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.addAtOnce([]*op{read})
	w.c.sharing.all = append(w.c.sharing.all, &frozen{files: map[rfs.InodeID][]byte{f.Inode(): p}})
	return nil
}

// checkFrozen reads all files of x again.
func (w *worker) checkFrozen(ctx context.Context, x *frozen) error {
	for _, ino := range slices.Sorted(maps.Keys(x.files)) {
		p, err := w.readWhole(ctx, ino)
		if err == nil && !bytes.Equal(p, x.files[ino]) {
			err = w.h.explainChange(x.files[ino], p)
		}
		if err != nil {
			return fmt.Errorf("file %v, a clone or of snapshot %q: %w", ino, x.name, err)
		}
	}
	return nil
}

// explainChange describes how a file has changed, and lists the calls that wrote to the first changed grain.
func (h *history) explainChange(was, is []byte) error {
	at := 0
	for at < min(len(was), len(is)) && was[at] == is[at] {
		at++
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	var calls strings.Builder
	for _, o := range h.ops {
		if !o.read && o.off <= at/grain && at/grain < o.off+o.n {
			fmt.Fprintln(&calls, " ", o)
		}
	}
	return fmt.Errorf("it had %d bytes and has %d; at %d it had %.4x and has %.4x\n%s", len(was), len(is), at, was[at:], is[at:], &calls)
}

func (w *worker) removeFrozen(ctx context.Context, x *frozen) error {
	if x.name != "" {
		return w.c.sharing.root.RemoveSnapshot(ctx, x.name)
	}
	return w.removeIn(ctx, w.c.sharing.dirs[cloneDir], func(ino rfs.InodeID) bool { _, is := x.files[ino]; return is })
}

func (w *worker) removeIn(ctx context.Context, dir rfs.InodeID, which func(rfs.InodeID) bool) error {
	all, _, err := w.m.ReadDir(ctx, dir, 0, 0, false)
	for _, e := range all {
		if which(e.Inode) && err == nil {
			_, err = w.m.Unlink(ctx, dir, e.Name)
		}
	}
	return err
}

// checkAllFrozen checks that no snapshot or clone has changed.
func (w *worker) checkAllFrozen(ctx context.Context) error {
	if w.c.sharing == nil {
		return nil
	}
	for _, x := range w.c.sharing.all {
		if err := w.checkFrozen(ctx, x); err != nil {
			return err
		}
	}
	return nil
}

// endSharing removes all snapshots and clones, also those of clients that died.
func (w *worker) endSharing(ctx context.Context) error {
	s := w.c.sharing
	set, _, err := s.root.Snapshots(ctx)
	for _, x := range set.GetAll() {
		err = errors.Join(err, s.root.RemoveSnapshot(ctx, string(x.GetName())))
	}
	if s.all = nil; w.c.isGrouped() { // the files count for the root from now on
		err = errors.Join(err, w.c.admin.RemoveQuota(ctx, w.c.dirs[0]))
	}
	return errors.Join(err, w.step(ctx, func(ctx context.Context) error {
		for i, dir := range s.dirs {
			if err := w.removeIn(ctx, dir, func(rfs.InodeID) bool { return true }); err != nil {
				return err
			}
			if _, err := w.m.Rmdir(ctx, w.c.dirs[0], sharingDir(i)); err != nil {
				return err
			}
		}
		return nil
	}), w.unmount(ctx))
}

// copyAndDie runs just before a power cut. It takes a snapshot and writes one grain to each file, so that the
// write-back replaces bytes that were synced.
func (w *worker) copyAndDie(ctx context.Context) error {
	err := w.step(ctx, func(ctx context.Context) error {
		err := w.snapshot(ctx)
		for i, f := range w.files {
			err = errors.Join(err, w.write(ctx, i, f, 0, 1), f.(*client.File).Flush(ctx))
		}
		return err
	})
	w.h.markUnsure(w.dirty)
	w.h.endUnsure()
	w.abandonMount()
	return err
}
