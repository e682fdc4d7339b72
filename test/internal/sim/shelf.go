package sim

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// A shelf has files that are written once and synced, most of them small enough for a pack. Its program later removes
// some, overwrites a byte of some, and replaces others by a rename without an fsync. A name gets only one such change,
// so that no later one hides a loss.
type shelf struct {
	*crew
	made            int
	fresh, replaced []*volume
}

// A volume is a path that must have one of some contents.
type volume struct {
	dir, name string
	contents  [][]byte
}

func contentOf(name string, size int) []byte { return bytes.Repeat([]byte(name), size/len(name)+1) }

func (s *shelf) change(rng *rand.Rand) error {
	return oneOf(rng, s.desks...).use(func(ctx context.Context, m *seat) error {
		defer pause.For(ctx, millis(rng, 1000))
		switch dice := rng.IntN(10); {
		case len(s.fresh) < 4:
			return s.add(ctx, m, rng)
		case dice == 0:
			return s.h.archive.clean(ctx, m)
		case dice < 3:
			_, err := m.Unlink(ctx, s.dir, s.take(rng).name)
			return err
		case dice < 5:
			return s.amend(ctx, m, s.take(rng))
		}
		old, next := s.take(rng), s.newVolume(rng)
		s.replaced = append(s.replaced, old)
		ino, err := putFile(ctx, m.FS, s.dir, next.name, next.contents[0], 0)
		if err != nil {
			return err
		}
		old.contents = append(old.contents, next.contents[0])
		s.h.log.Info("sim: rename", "at", m.process.host.Name, "inode", ino, "to", old.name)
		return m.Rename(ctx, s.dir, next.name, s.dir, old.name, 0)
	})
}

// amend takes a file out of its pack. If that fails, the file stays fresh, so that another client may repeat it.
func (s *shelf) amend(ctx context.Context, m *seat, v *volume) (err error) {
	defer func() {
		if err == nil {
			s.replaced = append(s.replaced, v)
		} else {
			s.fresh = append(s.fresh, v)
		}
	}()
	a, err := m.Walk(ctx, v.path())
	if err != nil {
		return err
	}
	f, err := m.Open(ctx, a.Inode, client.OpenWrite)
	if err != nil {
		return err
	}
	s.h.log.Info("sim: amend", "at", m.process.host.Name, "inode", a.Inode)
	v.contents = append(v.contents, append([]byte{'V'}, v.contents[0][1:]...))
	_, err = f.WriteAt(ctx, []byte{'V'}, 0)
	return cmp.Or(err, f.Close(ctx))
}

func (s *shelf) newVolume(rng *rand.Rand) *volume {
	s.made++
	name := fmt.Sprint("volume", s.made)
	return &volume{s.path, name, [][]byte{contentOf(name, rng.IntN(oneOf(rng, 3000, 3000, 2*stripeSize)))}}
}

func (s *shelf) take(rng *rand.Rand) *volume {
	i := rng.IntN(len(s.fresh))
	v := s.fresh[i]
	s.fresh = slices.Delete(s.fresh, i, i+1)
	return v
}

// add writes a few files, and then opens and syncs each.
func (s *shelf) add(ctx context.Context, m *seat, rng *rand.Rand) (err error) {
	var all [3]*volume
	var inodes [len(all)]rfs.InodeID
	session := m.Session()
	for i := range all {
		all[i] = s.newVolume(rng)
		if inodes[i], err = putFile(ctx, m.FS, s.dir, all[i].name, all[i].contents[0], 0); err != nil {
			return err
		}
	}
	pause.For(ctx, millis(rng, 500))
	s.putOff(ctx)
	for i, v := range all {
		if err := syncFile(ctx, m.FS, inodes[i]); err != nil || m.Session() != session {
			return err
		}
		s.h.log.Info("sim: synced", "at", m.process.host.Name, "inode", inodes[i], "name", v.name)
		s.fsyncs.Add(1)
		s.fresh = append(s.fresh, v)
	}
	return nil
}

func (v *volume) path() string { return v.dir + "/" + v.name }

func (v *volume) check(ctx context.Context, fs *resume.FS) error {
	a, err := fs.Walk(ctx, v.path())
	if errors.Is(err, rfs.ErrNotFound) {
		return &loss{0, fmt.Errorf("%s: %w", v.path(), err)}
	} else if err != nil {
		return err
	}
	p, err := readFile(ctx, fs, a.Inode, int(a.Size))
	if err := checkLength(a.Inode, len(p), int(a.Size), err); err != nil {
		return fmt.Errorf("%s: %w", v.path(), err)
	}
	if !slices.ContainsFunc(v.contents, func(c []byte) bool { return bytes.Equal(c, p) }) {
		return &loss{a.Inode, fmt.Errorf("%s has %d bytes that are none of its versions: %.20q", v.path(), len(p), p)}
	}
	return nil
}

// putFile makes a file with the bytes of p from off on.
func putFile(ctx context.Context, fs *resume.FS, dir rfs.InodeID, name string, p []byte, off int) (rfs.InodeID, error) {
	f, a, err := fs.Create(ctx, dir, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	if err != nil {
		return 0, err
	}
	_, err = f.WriteAt(ctx, p[off:], int64(off))
	return a.Inode, cmp.Or(err, f.Close(ctx))
}

func syncFile(ctx context.Context, fs *resume.FS, ino rfs.InodeID) error {
	f, err := fs.Open(ctx, ino, client.OpenRead)
	if err != nil {
		return err
	}
	return cmp.Or(f.Sync(ctx), f.Close(ctx))
}

// readFile reads up to n bytes from the start of a file.
func readFile(ctx context.Context, fs *resume.FS, ino rfs.InodeID, n int) ([]byte, error) {
	f, err := fs.Open(ctx, ino, client.OpenRead)
	if err != nil {
		return nil, err
	}
	p := make([]byte, n)
	n, err = f.ReadAt(ctx, p, 0)
	if _ = f.Close(ctx); errors.Is(err, io.EOF) {
		err = nil
	}
	return p[:n], err
}
