package objects

import (
	"context"
	"errors"
	"fmt"
	"io"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
)

// A Reader is an open object. It keeps reading the same file even if the key is replaced or deleted.
type Reader struct {
	*Object
	s    *Store
	file *resume.File // nil for a directory
}

// Open opens an object. The caller must close the Reader.
func (b *Bucket) Open(ctx context.Context, key string) (r *Reader, err error) {
	r = &Reader{s: b.s}
	err = b.retryStale(ctx, func() (err error) {
		if r.Object, err = b.readable(ctx, key); err == nil && r.attr.IsRegular() {
			r.file, err = b.s.FS.Open(ctx, r.attr.Inode, client.OpenRead)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// ErrChanged says that a program wrote to a file while it was read as an object.
var ErrChanged = fmt.Errorf("the file was changed while it was read: %w", rfs.ErrUnavailable)

// ReadAt fills p from offset off. The caller sets last on its final read, which then fails with ErrChanged if the file
// was modified since it was opened.
func (r *Reader) ReadAt(ctx context.Context, p []byte, off int64, last bool) error {
	if len(p) == 0 {
		return nil
	}
	n, err := r.file.ReadAt(ctx, p, off)
	switch {
	case n < len(p) && errors.Is(err, io.EOF):
		return ErrChanged
	case n < len(p):
		return err
	case last:
		return r.unchanged(ctx)
	}
	return nil
}

// unchanged returns ErrChanged if the file was modified since it was opened. A file that a program was already writing
// then is not checked, as on a mount.
func (r *Reader) unchanged(ctx context.Context) error {
	if r.file == nil || r.attr.Writers && !r.stored {
		return nil
	}
	now, err := r.s.FS.Getattr(ctx, r.attr.Inode)
	if err == nil && (now.Content != r.attr.Content || now.Size != r.attr.Size) {
		return ErrChanged
	}
	return err
}

// section returns n bytes from an offset on as a stream.
func (r *Reader) section(ctx context.Context, off, n int64) io.Reader {
	return readerFunc(func(p []byte) (int, error) {
		if n == 0 {
			return 0, io.EOF
		}
		p = p[:min(int64(len(p)), n)]
		if err := r.ReadAt(ctx, p, off, int64(len(p)) == n); err != nil {
			return 0, err
		}
		off, n = off+int64(len(p)), n-int64(len(p))
		return len(p), nil
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(p []byte) (int, error) { return f(p) }

// Close closes the file.
func (r *Reader) Close() {
	if r.file != nil {
		_ = r.file.Close(context.Background()) // nothing was written
	}
}
