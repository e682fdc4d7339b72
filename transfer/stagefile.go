package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/tree/access"
)

// has reports whether an earlier copy is there, and was not changed since.
func (c *stageCopy) has(ctx context.Context, e *Entry) bool {
	if c.up != nil {
		return c.up.has(ctx, e)
	}
	info, err := c.to.Lstat(e.name())
	return err == nil && info.Mode().IsRegular() && info.Size() == e.Size && isTimeOf(info.ModTime(), e.Mtime)
}

// isTimeOf reports whether a copy has the mtime of its source, as exactly as file systems keep it.
func isTimeOf(have, want time.Time) bool {
	return slices.ContainsFunc([]time.Duration{1, 100, time.Microsecond, time.Millisecond, time.Second}, func(unit time.Duration) bool {
		return have.Equal(want.Truncate(unit))
	})
}

// content is the file that is copied.
type content interface {
	io.ReaderAt
	io.Closer
	Stat() (fs.FileInfo, error)
}

// An original is an open source, with what its copy must have.
type original struct {
	content
	info fs.FileInfo
	sum  string // in hex, if the source records one
}

// file copies one file and reads the copy again.
func (c *stageCopy) file(ctx context.Context, f staged) (e Entry, r Result, err error) {
	if !f.info.Mode().IsRegular() {
		e, err = c.uploadName(ctx, f)
		return e, r, err
	}
	in, err := c.source(ctx, f.path)
	if err != nil {
		return e, r, err
	}
	defer in.Close()
	switch e = c.entryOf(f, in); {
	case c.up != nil:
		r, err = c.up.upload(ctx, in, &e, func(n int64) { c.copier.moved(0, n) })
	case e.Type == "link":
		err = c.downloadLink(in, &e)
	default:
		r, err = c.store(ctx, in, &e)
	}
	if err != nil {
		return e, r, err
	}
	return e, r, in.unchanged()
}

// entryOf returns the journal's entry of an open source, without its sum.
func (c *stageCopy) entryOf(f staged, in *original) Entry {
	e := newEntry(f.path, in.info)
	e.Changed = changeTime(in.info)
	if c.download != nil && !e.Mtime.Equal(f.info.ModTime()) {
		e.Listed = f.info.ModTime().UTC()
	}
	return e
}

// unchanged returns an error unless the source still has its size and its mtime.
func (in *original) unchanged() error {
	if after, err := in.Stat(); err != nil || after.Size() != in.info.Size() || !after.ModTime().Equal(in.info.ModTime()) {
		return errors.Join(err, errors.New("it was changed while it was copied"))
	}
	return nil
}

func isFull(err error) bool { return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) }

// source opens a file or an object.
func (c *stageCopy) source(ctx context.Context, path string) (*original, error) {
	if c.download != nil {
		return c.download.open(ctx, path)
	}
	if path == c.only { // it may be a link, to any place
		f, err := os.OpenFile(c.dir+"/"+path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		if err != nil {
			return nil, err
		}
		info, err := f.Stat()
		if err != nil || !info.Mode().IsRegular() {
			return nil, errors.Join(cmp.Or(err, errors.New("it is no longer a regular file")), f.Close())
		}
		return &original{content: f, info: info}, nil
	}
	from, name, err := c.from.Enter(path)
	if err != nil {
		return nil, err
	}
	defer c.from.Leave(from)
	f, info, err := from.OpenRegular(name)
	return &original{content: f, info: info}, err
}

// store makes the local copy of a file, and sets the entry's sum.
func (c *stageCopy) store(ctx context.Context, in *original, e *Entry) (r Result, err error) {
	to, name, err := c.to.Enter(e.name())
	if err != nil {
		return r, err
	}
	defer c.to.Leave(to)
	if old, sum := c.oldCopy(ctx, in, to, name); old != nil {
		defer old.Close()
		if c.copyAttrs(e.name(), in.content, in.info, old) == nil && old.Sync() == nil { // else it may belong to another user
			e.SHA256 = sum
			c.copier.moved(0, e.Size)
			return Result{Same: 1}, nil
		}
	}
	part := partName(c.key+name, e.Size, e.Mtime.UnixNano())
	out, err := to.OpenPart(part)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	e.SHA256, r.Resumed, err = c.copyTo(ctx, in, out)
	if errors.Is(err, ErrMismatch) && r.Resumed > 0 && out.Truncate(0) == nil { // the begun part may have lost bytes in a crash
		c.copier.moved(0, -e.Size)
		e.SHA256, r.Resumed, err = c.copyTo(ctx, in, out)
	}
	if errors.Is(err, ErrMismatch) || isFull(err) { // smaller files may still fit
		return r, errors.Join(err, to.Remove(part))
	}
	if err != nil {
		return r, err
	}
	// The bytes arrive even if an attribute does not.
	return r, errors.Join(c.copyAttrs(e.name(), in.content, in.info, out), to.Rename(part, name))
}

// oldCopy opens the file of that name if it has the size, the mtime and the bytes of the source. Else it returns nil.
func (c *stageCopy) oldCopy(ctx context.Context, in *original, to *access.Folder, name string) (old *os.File, sum string) {
	info, err := to.Lstat(name)
	if err != nil || !info.Mode().IsRegular() || info.Size() != in.info.Size() || !isTimeOf(info.ModTime(), in.info.ModTime()) ||
		access.StatOf(info).Nlink > access.StatOf(in.info).Nlink { // its other names would get the attributes, too
		return nil, ""
	}
	if old, _, err = to.OpenRegular(name); err != nil {
		return nil, ""
	}
	want := in.sum
	if sum, err = sumOf(ctx, old, info.Size()); err == nil && want == "" {
		want, err = sumOf(ctx, in, info.Size())
	}
	if err != nil || sum != want {
		old.Close()
		return nil, ""
	}
	return old, sum
}

// copyTo copies a file into the part file, makes that durable, and reads it again.
func (c *stageCopy) copyTo(ctx context.Context, in *original, out *os.File) (sum string, resumed int64, err error) {
	size := in.info.Size()
	s := newStream(&c.copier, out, complete{in}, size)
	defer s.free()
	if resumed, err = fill(ctx, s, in, out); err != nil {
		return "", resumed, err
	}
	// The last bytes may be a hole, and an old part may be longer.
	if err := errors.Join(out.Truncate(size), out.Sync()); err != nil {
		return "", resumed, err
	}
	_ = unix.Fadvise(int(out.Fd()), 0, 0, unix.FADV_DONTNEED) // the bytes come from the disk, if the system allows
	if sum, err = sumOf(ctx, out, size); err == nil {
		err = cmp.Or(compareSums(sum, s.hex()), compareSums(sum, cmp.Or(in.sum, sum)))
	}
	return sum, resumed, err
}

// fill copies what the part file lacks, and leaves holes out. An earlier try wrote the part from its start on, so all below
// its end is there but the last chunk, perhaps.
func fill(ctx context.Context, s *stream, in *original, out *os.File) (resumed int64, err error) {
	size := in.info.Size()
	info, err := out.Stat()
	if err != nil {
		return 0, err
	}
	resumed = min(info.Size(), size) / chunk * chunk
	begun := s.in
	if in.sum != "" { // the recorded sum checks these bytes, so they need no second download
		begun = out
	}
	if err := s.resume(ctx, begun, resumed); err != nil {
		return 0, err
	}
	return resumed, copyData(ctx, s, in)
}

// copyData copies the rest of a source, and leaves holes out.
func copyData(ctx context.Context, s *stream, in *original) (err error) {
	for size := in.info.Size(); err == nil && s.off < size; {
		if err = s.hole(ctx, seek(in.content, s.off, unix.SEEK_DATA, s.off, size)); err == nil {
			err = s.copy(ctx, seek(in.content, s.off, unix.SEEK_HOLE, size, size))
		}
	}
	return err
}

// complete is a source that must have all bytes that are read.
type complete struct{ io.ReaderAt }

func (c complete) ReadAt(p []byte, off int64) (int, error) {
	if n, err := c.ReaderAt.ReadAt(p, off); n < len(p) {
		return 0, fmt.Errorf("it ends at byte %d: %w", off+int64(n), err)
	}
	return len(p), nil
}

// seek returns where data or a hole begins, from off on. It is unknown if the file system or S3 does not tell.
func seek(in content, off int64, whence int, unknown, size int64) int64 {
	f, local := in.(*os.File)
	if !local {
		return unknown
	}
	at, err := unix.Seek(int(f.Fd()), off, whence)
	switch {
	case errors.Is(err, syscall.ENXIO): // no more data
		return size
	case err != nil:
		return unknown
	}
	return min(at, size)
}
