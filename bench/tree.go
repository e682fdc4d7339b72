package bench

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sync/errgroup"
)

// ioSize is the size of each read and write. It matches the largest FUSE request of rfs.
const ioSize = 1 << 20

// Sum is a file's SHA-256.
type Sum [sha256.Size]byte

// A Tree is what Scan found, parents before children.
type Tree struct {
	Root  string
	Dirs  []string // relative paths
	Links []string
	Files []File
	Bytes int64
}

// A File of a Tree. Sum is known once the file has been copied.
type File struct {
	Path string // relative
	Size int64
	Mode fs.FileMode
	Sum  Sum
}

// Progress is called with the files and bytes done since its last call, from several goroutines.
type Progress func(files int, bytes int64)

// Scan lists the directories, symbolic links and regular files below root.
func Scan(root string) (*Tree, error) {
	root, err := filepath.EvalSymlinks(root)
	if err != nil {
		return nil, err
	}
	t := &Tree{Root: root}
	err = filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, p)
		if err != nil {
			return err
		}
		switch {
		case d.IsDir():
			t.Dirs = append(t.Dirs, rel)
		case d.Type()&fs.ModeSymlink != 0:
			t.Links = append(t.Links, rel)
		case d.Type().IsRegular():
			info, err := d.Info()
			if err != nil {
				return err
			}
			t.Files = append(t.Files, File{Path: rel, Size: info.Size(), Mode: info.Mode().Perm()})
			t.Bytes += info.Size()
		}
		return nil
	})
	return t, err
}

// Copy copies the tree to dst, which must not exist, in workers goroutines. It keeps
// the sum of each file as it was read.
func (t *Tree) Copy(ctx context.Context, dst string, workers int, p Progress) error {
	for _, d := range t.Dirs {
		if err := os.Mkdir(filepath.Join(dst, d), 0o755); err != nil {
			return err
		}
	}
	for _, l := range t.Links {
		to, err := os.Readlink(filepath.Join(t.Root, l))
		if err == nil {
			err = os.Symlink(to, filepath.Join(dst, l))
		}
		if err != nil {
			return err
		}
	}
	return t.each(ctx, workers, func(f *File, buf []byte) error {
		sum, n, err := copyFile(ctx, filepath.Join(t.Root, f.Path), filepath.Join(dst, f.Path), f.Mode, buf)
		f.Sum, f.Size = sum, n
		p(1, n)
		return err
	})
}

// Verify reads the copy in dst and compares each file's sum.
func (t *Tree) Verify(ctx context.Context, dst string, workers int, p Progress) error {
	for _, l := range t.Links {
		want, err := os.Readlink(filepath.Join(t.Root, l))
		if err != nil {
			return err
		}
		if have, err := os.Readlink(filepath.Join(dst, l)); err != nil || have != want {
			return fmt.Errorf("%s: points to %q, want %q: %w", l, have, want, errors.Join(err, ErrMismatch))
		}
	}
	return t.each(ctx, workers, func(f *File, buf []byte) error {
		err := VerifyFile(ctx, filepath.Join(dst, f.Path), f.Size, f.Sum, buf, func(int, int64) {})
		p(1, f.Size)
		return err
	})
}

// ErrMismatch means that the data read differs from the data written.
var ErrMismatch = errors.New("content differs from what was written")

// each calls do for every file, in workers goroutines with a buffer each.
func (t *Tree) each(ctx context.Context, workers int, do func(f *File, buf []byte) error) error {
	g, inner := errgroup.WithContext(ctx)
	g.SetLimit(workers)
	buffers := sync.Pool{New: func() any { b := make([]byte, ioSize); return &b }}
	for i := range t.Files {
		if inner.Err() != nil {
			break
		}
		g.Go(func() error {
			if err := context.Cause(inner); err != nil {
				return err
			}
			buf := buffers.Get().(*[]byte)
			defer buffers.Put(buf)
			return do(&t.Files[i], *buf)
		})
	}
	return cmp.Or(g.Wait(), context.Cause(ctx))
}

func copyFile(ctx context.Context, from, to string, mode fs.FileMode, buf []byte) (sum Sum, n int64, err error) {
	in, err := os.Open(from)
	if err != nil {
		return sum, 0, err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode|0o200)
	if err != nil {
		return sum, 0, err
	}
	sum, n, err = pump(ctx, out, in, buf, func(int, int64) {})
	return sum, n, errors.Join(err, out.Close())
}

// WriteFile writes size pseudo-random bytes of the seed to path, syncs the file, and
// returns their sum.
func WriteFile(ctx context.Context, path string, size int64, seed byte, p Progress) (sum Sum, err error) {
	out, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return sum, err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	random := io.LimitReader(rand.NewChaCha8([32]byte{seed}), size)
	if sum, _, err = pump(ctx, out, random, make([]byte, ioSize), p); err != nil {
		return sum, err
	}
	p(1, 0)
	return sum, out.Sync()
}

// VerifyFile reads path and compares its size and sum. A nil buf is allocated.
func VerifyFile(ctx context.Context, path string, size int64, want Sum, buf []byte, p Progress) error {
	in, err := os.Open(path)
	if err != nil {
		return err
	}
	defer in.Close()
	if buf == nil {
		buf = make([]byte, ioSize)
	}
	have, n, err := pump(ctx, io.Discard, in, buf, p)
	if err != nil {
		return err
	}
	if n != size || have != want {
		return fmt.Errorf("%s: %d bytes with SHA-256 %x, want %d with %x: %w", path, n, have[:8], size, want[:8], ErrMismatch)
	}
	p(1, 0)
	return nil
}

// pump copies in to out, len(buf) bytes at a time, and returns the sum and the number of the bytes.
func pump(ctx context.Context, out io.Writer, in io.Reader, buf []byte, p Progress) (_ Sum, n int64, err error) {
	h := sha256.New()
	for err == nil && ctx.Err() == nil {
		var k int
		if k, err = in.Read(buf); k > 0 {
			h.Write(buf[:k])
			_, werr := out.Write(buf[:k])
			n, err = n+int64(k), cmp.Or(werr, err)
			p(0, int64(k))
		}
	}
	if errors.Is(err, io.EOF) {
		return Sum(h.Sum(nil)), n, nil
	}
	return Sum{}, n, cmp.Or(err, context.Cause(ctx))
}
