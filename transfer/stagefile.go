package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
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
	e = newEntry(f.path, in.info)
	e.Changed = changeTime(in.info)
	if c.download != nil && !e.Mtime.Equal(f.info.ModTime()) {
		e.Listed = f.info.ModTime().UTC()
	}
	switch {
	case c.up != nil:
		r, err = c.up.upload(ctx, in, &e, c.bytes)
	case e.Type == "link":
		err = c.downloadLink(in, &e)
	default:
		r, err = c.store(ctx, in, &e)
	}
	if err != nil {
		return e, r, err
	}
	if after, err := in.Stat(); err != nil || after.Size() != in.info.Size() || !after.ModTime().Equal(in.info.ModTime()) {
		return e, r, errors.Join(err, errors.New("it was changed while it was copied"))
	}
	return e, r, nil
}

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
	from, name, err := c.from.enter(path)
	if err != nil {
		return nil, err
	}
	defer c.from.leave(from)
	f, info, err := from.file(name)
	return &original{content: f, info: info}, err
}

// store makes the local copy of a file, and sets the entry's sum.
func (c *stageCopy) store(ctx context.Context, in *original, e *Entry) (r Result, err error) {
	to, name, err := c.to.enter(e.name())
	if err != nil {
		return r, err
	}
	defer c.to.leave(to)
	if old, sum := c.oldCopy(ctx, in, to, name); old != nil {
		defer old.Close()
		if c.copyAttrs(e.name(), in.content, in.info, old) == nil && old.Sync() == nil { // else it may belong to another user
			e.SHA256 = sum
			c.bytes(e.Size)
			return Result{Same: 1}, nil
		}
	}
	part := partName(c.key+name, e.Size, e.Mtime.UnixNano())
	out, err := to.part(part)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	e.SHA256, r.Resumed, err = c.copyTo(ctx, in, out)
	if errors.Is(err, ErrMismatch) && r.Resumed > 0 && out.Truncate(0) == nil { // the begun part may have lost bytes in a crash
		c.bytes(-e.Size)
		e.SHA256, r.Resumed, err = c.copyTo(ctx, in, out)
	}
	if errors.Is(err, ErrMismatch) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) { // smaller files may still fit
		return r, errors.Join(err, to.Remove(part))
	}
	if err != nil {
		return r, err
	}
	// The bytes arrive even if an attribute does not.
	return r, errors.Join(c.copyAttrs(e.name(), in.content, in.info, out), to.Rename(part, name))
}

// oldCopy opens the file of that name if it has the size, the mtime and the bytes of the source. Else it returns nil.
func (c *stageCopy) oldCopy(ctx context.Context, in *original, to *folder, name string) (old *os.File, sum string) {
	info, err := to.Lstat(name)
	if err != nil || !info.Mode().IsRegular() || info.Size() != in.info.Size() || !isTimeOf(info.ModTime(), in.info.ModTime()) ||
		statOf(info).Nlink > statOf(in.info).Nlink { // its other names would get the attributes, too
		return nil, ""
	}
	if old, _, err = to.file(name); err != nil {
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

// sumOf returns the SHA-256 of a file, in hex.
func sumOf(ctx context.Context, f io.ReaderAt, size int64) (string, error) {
	h := sha256.New()
	err := hashStart(ctx, h, f, size)
	return fmt.Sprintf("%x", h.Sum(nil)), err
}

// hashStart adds the first n bytes of a file to a sum.
func hashStart(ctx context.Context, h hash.Hash, f io.ReaderAt, n int64) error {
	buf, free := buffer(max(n, 1))
	defer free()
	_, err := io.CopyBuffer(h, &reader{ctx, io.NewSectionReader(f, 0, n)}, buf)
	return err
}

// copyTo copies a file into the part file, makes that durable, and reads it again.
func (c *stageCopy) copyTo(ctx context.Context, in *original, out *os.File) (sum string, resumed int64, err error) {
	size, h := in.info.Size(), sha256.New()
	if resumed, err = c.fill(ctx, in, out, size, h); err != nil {
		return "", resumed, err
	}
	// The last bytes may be a hole, and an old part may be longer.
	if err := errors.Join(out.Truncate(size), out.Sync()); err != nil {
		return "", resumed, err
	}
	_ = unix.Fadvise(int(out.Fd()), 0, 0, unix.FADV_DONTNEED) // the bytes come from the disk, if the system allows
	if sum, err = sumOf(ctx, out, size); err != nil {
		return "", resumed, err
	}
	for _, want := range []string{fmt.Sprintf("%x", h.Sum(nil)), cmp.Or(in.sum, sum)} {
		if sum != want {
			return "", resumed, fmt.Errorf("SHA-256 is %.16s, want %.16s: %w", sum, want, ErrMismatch)
		}
	}
	return sum, resumed, nil
}

// fill copies what the part file lacks, and leaves holes out. An earlier try wrote the part from its start on, so all below
// its end is there but the last chunk, perhaps.
func (c *stageCopy) fill(ctx context.Context, in *original, out *os.File, size int64, h hash.Hash) (resumed int64, err error) {
	info, err := out.Stat()
	if err != nil {
		return 0, err
	}
	resumed = min(info.Size(), size) / chunk * chunk
	var begun io.ReaderAt = in
	if in.sum != "" { // the recorded sum checks these bytes, so they need no second download
		begun = out
	}
	if err := hashStart(ctx, h, begun, resumed); err != nil {
		return 0, err
	}
	c.bytes(resumed)
	buf := make([]byte, min(chunk, max(size, 1)))
	for off := resumed; off < size; {
		data := seek(in.content, off, unix.SEEK_DATA, off, size)
		if err := c.zeros(ctx, h, data-off); err != nil {
			return resumed, err
		}
		end := seek(in.content, data, unix.SEEK_HOLE, size, size)
		for off = data; off < end; {
			if err := ctx.Err(); err != nil {
				return resumed, err
			}
			b := buf[:min(int64(len(buf)), end-off)]
			if n, err := in.ReadAt(b, off); n < len(b) {
				return resumed, fmt.Errorf("it ends at byte %d: %w", off+int64(n), err)
			}
			h.Write(b)
			if _, err := out.WriteAt(b, off); err != nil {
				return resumed, err
			}
			off += int64(len(b))
			c.bytes(int64(len(b)))
		}
	}
	return resumed, nil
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

var zeroChunk = make([]byte, 64<<10)

// zeros adds the bytes of a hole to the sum.
func (c *stageCopy) zeros(ctx context.Context, h hash.Hash, n int64) error {
	for ; n > 0 && ctx.Err() == nil; n -= int64(len(zeroChunk)) {
		k := min(n, int64(len(zeroChunk)))
		h.Write(zeroChunk[:k])
		c.bytes(k)
	}
	return ctx.Err()
}

func (c *stageCopy) bytes(n int64) {
	if c.Moved != nil && n != 0 {
		c.Moved(0, n)
	}
}

// A reader ends with its context.
type reader struct {
	ctx context.Context
	r   io.Reader
}

func (r *reader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.r.Read(p)
}
