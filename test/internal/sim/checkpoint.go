package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// Each client has a directory in which it replaces a checkpoint: it writes a draft, closes it, and renames it over the
// previous checkpoint without a sync. Some renames leave a whiteout. No matter when a client dies, the checkpoint must
// be a complete file, and at least as new as any that another client has seen. The files count towards the root's
// quota.
const (
	checkpointName = "checkpoint"
	draftName      = "draft"
	checkpointSize = 2 << 10
)

// checkpoints is the history of one such directory. The history's mu guards it.
type checkpoints struct {
	number map[rfs.InodeID]int // sequence number of each draft, starting at 1
	sure   int                 // the highest number that the service is known to have
}

// useCheckpoints reads the checkpoint of some client, and replaces its own several times.
func (w *worker) useCheckpoints(ctx context.Context) error {
	if fs, can := w.m.fileSystem.(todays); !can || !fs.Map().Has(placement.Version7) {
		return nil
	}
	if err := w.readCheckpoint(ctx, w.rng.IntN(clients)); err != nil {
		return err
	}
	dir, err := w.checkpointDir(ctx, w.number)
	for n := w.rng.IntN(8); n > 0 && err == nil; n-- {
		err = w.replaceCheckpoint(ctx, dir)
	}
	return err
}

// checkpointDir returns the directory of a client, and makes it if it is missing.
func (w *worker) checkpointDir(ctx context.Context, client int) (rfs.InodeID, error) {
	name := fmt.Sprint("checkpoints", client)
	for {
		a, err := w.m.Lookup(ctx, rfs.RootInode, name)
		if errors.Is(err, rfs.ErrNotFound) {
			a, err = w.c.mkdir(ctx, w.m, rfs.RootInode, name, crowdUser, client)
		}
		if !errors.Is(err, rfs.ErrExist) {
			return a.Inode, err
		}
	}
}

func (w *worker) replaceCheckpoint(ctx context.Context, dir rfs.InodeID) error {
	if _, err := w.m.Unlink(ctx, dir, draftName); err != nil && !errors.Is(err, rfs.ErrNotFound) {
		return err
	}
	a, written, err := w.makeFull(ctx, dir, draftName, crowdUser, checkpointSize, 0)
	if err != nil || !written {
		return err
	}
	all := &w.h.checkpoints[w.number]
	w.h.mu.Lock()
	if all.number == nil {
		all.number = map[rfs.InodeID]int{}
	}
	all.number[a.Inode] = len(all.number) + 1
	w.h.mu.Unlock()
	if w.rng.IntN(6) > 0 {
		return w.m.Rename(ctx, dir, draftName, dir, checkpointName, 0)
	}
	owned := session.WithChecked(ctx, session.Checked{UID: crowdUser})
	if err := w.m.Rename(owned, dir, draftName, dir, checkpointName, attr.RenameWhiteout); err != nil {
		return err
	}
	left, err := w.m.Lookup(ctx, dir, draftName)
	if err == nil && (left.Mode != unix.S_IFCHR || left.UID != crowdUser) {
		err = fmt.Errorf("a rename has left %+v for a whiteout", left)
	}
	return err
}

func (w *worker) readCheckpoint(ctx context.Context, client int) error {
	h, all := w.h, &w.h.checkpoints[client]
	h.mu.Lock()
	least := all.sure
	h.mu.Unlock()
	dir, err := w.checkpointDir(ctx, client)
	if err != nil {
		return err
	}
	a, err := w.m.Lookup(ctx, dir, checkpointName)
	if errors.Is(err, rfs.ErrNotFound) && least == 0 {
		return nil
	} else if err != nil {
		return fmt.Errorf("checkpoint of client%d: %w", client, err)
	}
	p, err := w.readWhole(ctx, a.Inode)
	h.mu.Lock()
	defer h.mu.Unlock()
	number := all.number[a.Inode]
	size, _ := h.sizes.Load(a.Inode)
	switch {
	case number < max(least, 1):
		return fmt.Errorf("client%d has checkpoint %d after %d", client, number, least)
	case errors.Is(err, rfs.ErrStale) && number < len(all.number): // it was replaced meanwhile
	case err != nil:
		return fmt.Errorf("checkpoint %v: %w", a.Inode, err)
	case !bytes.Equal(p, numbers(a.Inode, size.(int)/8)):
		return fmt.Errorf("checkpoint %v has %d of %d bytes: %x", a.Inode, len(p), size, p[:min(len(p), 32)])
	}
	if client != w.number {
		all.sure = max(all.sure, number)
	}
	return nil
}
