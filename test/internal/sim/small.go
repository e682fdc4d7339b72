package sim

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// In a separate directory, the first client creates batches of small files that share a pack, and soon removes most of
// them, so that the pack is rewritten. Each file is filled with its inode number, and some are overwritten with a
// different length. All clients read the remaining files. Those files also gain more and more hard links, and every
// client must see the new link count at once.
const (
	smallFiles = 6 // at a time
	smallSize  = 7 << 10
)

// makeSmall removes most of the small files, and makes others.
func (w *worker) makeSmall(ctx context.Context) error {
	h, dir := w.h, w.c.dirs[2]
	h.mu.Lock()
	keep := slices.DeleteFunc(slices.Clone(h.small), func(rfs.InodeID) bool { return w.rng.IntN(5) < 3 })
	for _, ino := range h.small {
		h.removedSmall[ino] = !slices.Contains(keep, ino)
	}
	h.small = keep
	h.mu.Unlock()
	all, _, err := w.m.ReadDir(ctx, dir, 0, 0, false)
	if err != nil {
		return err
	}
	for _, e := range all { // including files left by clients that died
		if slices.Contains(keep, e.Inode) {
			continue
		}
		if _, err := w.m.Unlink(ctx, dir, e.Name); err != nil && !errors.Is(err, rfs.ErrNotFound) {
			return err
		}
	}
	if err := w.linkSmall(ctx, keep); err != nil {
		return err
	}
	var made []rfs.InodeID
	for range 1 + w.rng.IntN(smallFiles-1) {
		name := fmt.Sprint("s", h.write())
		a, written, err := w.makeFull(ctx, dir, name, 0, smallSize, 0)
		if err == nil && w.rng.IntN(4) == 0 { // as a job replaces its checkpoint
			if a, written, err = w.makeFull(ctx, dir, name+"~", 0, smallSize, 0); err == nil {
				err = w.m.Rename(ctx, dir, name+"~", dir, name, 0)
			}
		}
		if errors.Is(err, rfs.ErrQuota) {
			break
		}
		if fs, can := w.m.fileSystem.(todays); err == nil && can && w.rng.IntN(3) == 0 { // as git stores an object
			if _, err = fs.Link(ctx, a.Inode, dir, name+"+"); err == nil {
				_, err = fs.Unlink(ctx, dir, name)
			}
		}
		if err != nil {
			return err
		}
		if written {
			made = append(made, a.Inode)
		}
	}
	if err := w.m.SyncDir(ctx, dir); err != nil { // else they are gone if the client dies
		return err
	}
	if made, err = w.overwriteSmall(ctx, made); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.small = append(h.small, made...)
	return nil
}

// overwriteSmall writes some of the files anew, and returns those that have bytes afterwards. A file that is opened again at once gets shards of its own.
func (w *worker) overwriteSmall(ctx context.Context, all []rfs.InodeID) (full []rfs.InodeID, err error) {
	// The record of a truncation may stay on the targets for good if an earlier client writes nothing after it, or if daemons of release 0.1 delete the file.
	fs, can := w.m.fileSystem.(todays)
	can = can && (w.c.born != placement.Version1 || fs.Map().Has(placement.Version2))
	for _, ino := range all {
		written := true
		for can && w.rng.IntN(2) == 0 {
			f, err := w.m.Open(ctx, ino, client.OpenWrite|client.OpenTruncate)
			if err == nil {
				written, err = w.fill(ctx, f, ino, smallSize<<(2*w.rng.IntN(2)), 0)
			}
			for err == nil && written && w.rng.IntN(2) == 0 {
				err = w.lengthen(ctx, ino)
			}
			if err == nil && w.rng.IntN(4) == 0 {
				if f, err = w.m.Open(ctx, ino, client.OpenRead); err == nil {
					// The first sync reports ENOSPC for bytes that were dropped, even if they have been rewritten
					// since.
					err = errors.Join(retryOnNoSpace(ctx, func() error { return f.Sync(ctx) }), f.Close(ctx))
				}
			}
			if err != nil {
				return nil, err
			}
		}
		if written {
			full = append(full, ino)
		}
	}
	return full, w.m.SyncDir(ctx, w.c.dirs[2])
}

// lengthen appends one more copy of its inode number to a small file, if the quota allows.
func (w *worker) lengthen(ctx context.Context, ino rfs.InodeID) error {
	f, err := w.m.Open(ctx, ino, client.OpenWrite)
	if err != nil {
		return err
	}
	size, _ := w.h.sizes.Load(ino)
	err = retryOnNoSpace(ctx, func() error {
		_, err := f.WriteAt(ctx, numbers(ino, 1), int64(size.(int)))
		if errors.Is(err, rfs.ErrQuota) {
			return f.Flush(ctx)
		}
		w.h.sizes.Store(ino, size.(int)+8)
		return errors.Join(err, f.Flush(ctx))
	})
	return errors.Join(err, f.Close(ctx))
}

// linkSmall gives some of the files one more name.
func (w *worker) linkSmall(ctx context.Context, all []rfs.InodeID) error {
	fs, can := w.m.fileSystem.(todays)
	for _, ino := range all {
		if !can || w.rng.IntN(3) == 0 {
			continue
		}
		a, err := fs.Link(ctx, ino, w.c.dirs[2], fmt.Sprint("s", w.h.write()))
		if err == nil {
			err = fs.SyncDir(ctx, w.c.dirs[2]) // else a second name is gone if the client dies
		}
		if err != nil {
			return err
		}
		w.h.links.Store(ino, a.Nlink)
	}
	return nil
}

// countLinks fails if a small file has fewer names than it was given before.
func (w *worker) countLinks(ctx context.Context, ino rfs.InodeID) error {
	fs, can := w.m.fileSystem.(todays)
	want, linked := w.h.links.Load(ino)
	if !can || !linked {
		return nil
	}
	a, err := fs.Getattr(ctx, ino)
	w.h.mu.Lock()
	defer w.h.mu.Unlock()
	if err == nil && a.Nlink < want.(uint32) && slices.Contains(w.h.small, ino) {
		return fmt.Errorf("%d names, of %d that it was given", a.Nlink, want)
	}
	return err
}

// readSmall reads one of the small files, if it is still there.
func (w *worker) readSmall(ctx context.Context, i int) error {
	w.h.mu.Lock()
	all := w.h.small
	w.h.mu.Unlock()
	if i >= len(all) {
		return nil
	}
	ino := all[i]
	size, _ := w.h.sizes.Load(ino)
	f, err := w.m.Open(ctx, ino, client.OpenRead)
	p := make([]byte, size.(int)+1)
	n := 0
	if err == nil {
		if w.rng.IntN(4) == 0 { // its pack may be rewritten meanwhile
			pause.For(ctx, millis(w.rng, 2000))
		}
		if n, err = f.ReadAt(ctx, p, 0); errors.Is(err, io.EOF) {
			err = nil
		}
		err = errors.Join(err, w.countLinks(ctx, ino), f.Close(ctx))
	}
	w.h.mu.Lock()
	gone := !slices.Contains(w.h.small, ino)
	w.h.mu.Unlock()
	switch {
	case gone && (err == nil || errors.Is(err, rfs.ErrStale)):
		return nil
	case err != nil:
		return fmt.Errorf("small file %v: %w", ino, err)
	case n != size.(int):
		return fmt.Errorf("small file %v has %d bytes, not the %d that were written last", ino, n, size)
	case !bytes.Equal(p[:n], numbers(ino, n/8)):
		return fmt.Errorf("small file %v has %d bytes, and not its number everywhere: %x", ino, n, p[:min(n, 32)])
	}
	return nil
}

// numbers returns the number of an inode n times.
func numbers(ino rfs.InodeID, n int) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, uint64(ino)), n)
}

// makeFull creates a file of up to size bytes, fills it with its inode number if the quota allows, and closes it. If
// later is not 0, it also writes the same bytes at that offset, so that the file has shards in several slots.
func (w *worker) makeFull(ctx context.Context, dir rfs.InodeID, name string, user uint32, size int, later int64) (a attr.Attr, written bool, err error) {
	f, a, err := w.m.Create(ctx, dir, name, attr.CreateSpec{Mode: 0o644, UID: user, Excl: true}, client.OpenWrite)
	if err != nil {
		return a, false, err
	}
	written, err = w.fill(ctx, f, a.Inode, size, later)
	return a, written, err
}

// fill is makeFull for an open file that is empty.
func (w *worker) fill(ctx context.Context, f file, ino rfs.InodeID, size int, later int64) (written bool, err error) {
	p := numbers(ino, 1+w.rng.IntN(size/8))
	w.h.sizes.Store(ino, len(p))
	err = retryOnNoSpace(ctx, func() error {
		_, err := f.WriteAt(ctx, p, 0)
		if err == nil && later > 0 {
			_, err = f.WriteAt(ctx, p, later)
		}
		if written = !errors.Is(err, rfs.ErrQuota); !written {
			err = nil
		}
		return errors.Join(err, f.Flush(ctx))
	})
	return written, errors.Join(err, f.Close(ctx))
}
