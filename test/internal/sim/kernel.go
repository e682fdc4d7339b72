package sim

import (
	"context"
	"errors"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// A keptName is a look-up result in the simulated kernel's cache. The kernel reuses it for as long as the client
// allows.
type keptName struct {
	attr  attr.Attr
	err   error
	until time.Time
}

// lookThrough looks up one of the names of made.go through the kernel's cache, as a program would.
func (w *worker) lookThrough(ctx context.Context, name int) (attr.Attr, error) {
	k := &w.m.kept[name]
	if time.Now().Before(k.until) {
		return k.attr, k.err
	}
	dir, _ := w.dirOf(name)
	k.attr, k.err = w.m.Lookup(ctx, dir, madeName(name))
	if fs, ok := w.m.fileSystem.(todays); ok && (k.err == nil || errors.Is(k.err, rfs.ErrNotFound)) {
		found := &k.attr
		if k.err != nil {
			found = nil
		}
		life := fs.KernelTimes().KeepName(dir, madeName(name), found)
		if life > 0 && w.c.bug == slowKernel {
			life += time.Second
		}
		k.until = time.Now().Add(life)
	}
	return k.attr, k.err
}

// emptyDirs is how many directories a client has to read before it asks for their tree.
const emptyDirs = 4

// watchMade looks the names up repeatedly, so that the client gets a read delegation of their directory and its kernel
// caches them. Half of the time it first walks the sibling directories.
func (w *worker) watchMade(ctx context.Context) error {
	if w.rng.IntN(2) == 1 {
		if err := w.walkBeside(ctx); err != nil {
			return err
		}
	}
	for i := range 10 * madeNames {
		if err := w.madeStep(ctx, &madeOp{name: i % madeNames, verb: doLook, unread: true}); err != nil {
			return err
		}
		pause.For(ctx, millis(w.rng, 6))
	}
	return nil
}

// walkBeside lists the empty directories and their parent, and looks up one more sibling. That gets the whole tree
// delegated to the client, which then prefetches the directory of made.go.
func (w *worker) walkBeside(ctx context.Context) error {
	top := w.c.dirs[4]
	for _, dir := range append([]rfs.InodeID{top}, w.c.empty...) {
		if _, _, err := w.m.ReadDir(ctx, dir, 0, 0, false); err != nil {
			return err
		}
	}
	_, err := w.m.Lookup(ctx, top, "d1")
	return err
}
