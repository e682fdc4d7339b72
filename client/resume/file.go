package resume

import (
	"cmp"
	"context"
	"errors"
	"sync/atomic"

	"rfs"
	"rfs/client"
	"rfs/internal/base/zerocopy"
	"rfs/internal/diskcache"
	"rfs/raftmeta/attr"
)

// A File is a client.File that outlives its session. Its methods do what those of [client.File] do.
type File struct {
	fs     *FS
	of     *openFile
	flags  client.OpenFlags
	handle atomic.Pointer[client.File] // the handle from the last session that could open the file; nil if none could
	failed atomic.Pointer[error]       // if set, all calls fail with this error
	owed   atomic.Pointer[error]       // what a sync for a handover has found; closes fail with it until the next sync has
	owners map[owner]struct{}          // the owners that took locks through this handle; guarded by FS.mu
}

func (fs *FS) Open(ctx context.Context, id rfs.InodeID, flags client.OpenFlags) (f *File, err error) {
	if fs.isBarred(id) {
		return nil, ErrDied
	}
	open := func(ctx context.Context, c *client.FS) error {
		h, err := c.Open(ctx, id, flags)
		if err == nil {
			f = fs.add(h, flags)
		}
		return err
	}
	if flags&client.OpenTruncate != 0 {
		err = fs.change(ctx, id, nil, open)
	} else {
		err = fs.do(ctx, open)
	}
	return f, err
}

func (fs *FS) Create(ctx context.Context, dir rfs.InodeID, name string, spec attr.CreateSpec, flags client.OpenFlags) (f *File, a attr.Attr, err error) {
	err = fs.change(ctx, dir, nil, func(ctx context.Context, c *client.FS) (err error) {
		var h *client.File
		if h, a, err = c.Create(ctx, dir, name, spec, flags); err == nil {
			f = fs.add(h, flags)
		}
		return err
	})
	return f, a, err
}

func (fs *FS) add(h *client.File, flags client.OpenFlags) *File {
	if flags&(client.OpenTruncate|client.OpenAppend) != 0 {
		flags = flags&^client.OpenTruncate | client.OpenWrite
	}
	f := &File{fs: fs, flags: flags}
	f.handle.Store(h)
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f.of = fs.file(h.Inode())
	f.of.handles = append(f.of.handles, f)
	return f
}

// Close is client.File.Close. A handle that has failed closes without an error.
func (f *File) Close(ctx context.Context) error {
	var flushed error
	if f.writes() && f.err() == nil && f.handle.Load() != nil {
		flushed = f.Flush(ctx) // unlike the close, this can be repeated
	}
	closed, err := f.close(ctx)
	if err != nil { // no session was available. The next one may reopen the file, so it is closed in the background
		go f.closeLate()
	}
	return errors.Join(flushed, closed, err)
}

// closeLate closes the handle in the next session, if there is one. Close has reported an error already.
func (f *File) closeLate() {
	for err := rfs.ErrUnavailable; errors.Is(err, rfs.ErrUnavailable); {
		_, err = f.close(context.Background())
	}
}

// close closes the handle, and returns the outcome in closed. err is set if no session was available to do so.
func (f *File) close(ctx context.Context) (closed, err error) {
	err = f.fs.do(ctx, func(ctx context.Context, _ *client.FS) error {
		f.fs.remove(f)
		err := peek(f, func(h *client.File) error { return h.Close(ctx) })
		if f.err() == nil && !errors.Is(err, rfs.ErrSessionLost) {
			closed = err
		}
		return nil
	})
	return closed, err
}

func (f *File) writes() bool { return f.flags&client.OpenWrite != 0 }

// fail makes all later calls fail.
func (f *File) fail(err error) {
	if f.failed.CompareAndSwap(nil, &err) {
		f.fs.tell(func(o Observer) { o.Failed(f.of.id) })
		f.fs.log.Error("an open file fails until it is closed", "inode", f.of.id.String(), "err", err)
	}
}

func (f *File) err() error { return errorIn(f.failed.Load()) }

func errorIn(p *error) error {
	if p == nil {
		return nil
	}
	return *p
}

// do is FS.do with the handle of the present term.
func (f *File) do(ctx context.Context, call func(context.Context, *client.File) error) error {
	return f.fs.do(ctx, func(ctx context.Context, _ *client.FS) error {
		if err := f.err(); err != nil {
			return err
		}
		return call(ctx, f.handle.Load())
	})
}

// use is File.do for a call with a result.
func use[T any](ctx context.Context, f *File, call func(context.Context, *client.File) (T, error)) (v T, err error) {
	err = f.do(ctx, func(ctx context.Context, h *client.File) (err error) {
		v, err = call(ctx, h)
		return err
	})
	return v, err
}

// Append is client.File.Append. If the session ends midway, the next session appends the rest of p, but only if the
// file still ends where this call left it. Otherwise it may already contain more of p, or another writer's bytes.
func (f *File) Append(ctx context.Context, p []byte) (off int64, n int, err error) {
	done, end := 0, int64(-1) // the bytes that earlier attempts have appended, and the file's size after them
	err = f.do(ctx, func(ctx context.Context, h *client.File) error {
		n = 0 // if this attempt fails, a count would make the caller append the rest, which may be there already
		if end >= 0 && h.Size() != end {
			return lost("an append to %v may have taken effect", h.Inode())
		}
		if h.Shared() { // others may extend the file, so detect a lost session before the append starts
			if err := h.Confirm(ctx); err != nil {
				return err
			}
		}
		if done == 0 {
			end = h.Size()
		}
		at, more, err := h.Append(ctx, p[done:])
		switch {
		case more == 0 && err != nil:
			return err
		case done == 0:
			off = at
		case at != end:
			return lost("another writer came between two parts of an append to %v", h.Inode())
		}
		done += more
		n, end = done, off+int64(done)
		return err
	})
	return off, n, err
}

func (f *File) WriteAt(ctx context.Context, p []byte, off int64) (n int, err error) {
	if f.flags&client.OpenAppend != 0 {
		_, n, err = f.Append(ctx, p)
		return n, err
	}
	return use(ctx, f, func(ctx context.Context, h *client.File) (int, error) { return h.WriteAt(ctx, p, off) })
}

// WriteMapped is client.File.WriteMapped. It refuses a page that the kernel read in an earlier session, if others may
// have written the file since.
func (f *File) WriteMapped(ctx context.Context, p []byte, off int64) (n int, err error) {
	err = f.do(ctx, func(ctx context.Context, h *client.File) (err error) {
		if f.of.oldPages.Load() {
			f.fail(lost("bytes that were stored into a mapping of %v are lost: another client may have written the file", h.Inode()))
			return f.err()
		}
		n, err = h.WriteMapped(ctx, p, off)
		return err
	})
	return n, err
}

func (f *File) CopyRange(ctx context.Context, off int64, dst *File, dstOff, n int64) (done int64, err error) {
	err = f.do(ctx, func(ctx context.Context, h *client.File) (err error) {
		if err = dst.err(); err == nil {
			done, err = h.CopyRange(ctx, off, dst.handle.Load(), dstOff, n)
		}
		return err
	})
	return done, err
}

// CloneRange is client.File.CloneRange.
func (f *File) CloneRange(ctx context.Context, off int64, dst *File, dstOff, n int64) (done int64, err error) {
	err = f.do(ctx, func(ctx context.Context, h *client.File) (err error) {
		if err = dst.err(); err == nil {
			done, err = h.CloneRange(ctx, off, dst.handle.Load(), dstOff, n)
		}
		return err
	})
	return done, err
}

// Sync is client.File.Sync. It also reports changes of the file that were lost with a session.
func (f *File) Sync(ctx context.Context) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error {
		if err := h.Sync(ctx); err != nil {
			return err
		}
		return cmp.Or(errorIn(f.owed.Swap(nil)), f.fs.reportLoss(h.Inode()))
	})
}

func (f *File) ReadAt(ctx context.Context, p []byte, off int64) (int, error) {
	return use(ctx, f, func(ctx context.Context, h *client.File) (int, error) { return h.ReadAt(ctx, p, off) })
}

func (f *File) ReadZeroCopy(ctx context.Context, p []byte, off int64, to zerocopy.Dest) (int, error) {
	return use(ctx, f, func(ctx context.Context, h *client.File) (int, error) { return h.ReadZeroCopy(ctx, p, off, to) })
}

func (f *File) Warm(ctx context.Context, off, n int64) (int64, error) {
	return use(ctx, f, func(ctx context.Context, h *client.File) (int64, error) { return h.Warm(ctx, off, n) })
}

func (f *File) WarmPiece(ctx context.Context, off int64, take func(p diskcache.Piece, b []byte, had bool)) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error { return h.WarmPiece(ctx, off, take) })
}

func (f *File) ReadPages(ctx context.Context, p []byte, off int64) (n int, pages *client.Pages, err error) {
	return f.ReadLockedPages(ctx, p, off, nil)
}

func (f *File) ReadLockedPages(ctx context.Context, p []byte, off int64, aside func(<-chan struct{})) (n int, pages *client.Pages, err error) {
	err = f.do(ctx, func(ctx context.Context, h *client.File) (err error) {
		n, pages, err = h.ReadLockedPages(ctx, p, off, aside)
		return err
	})
	return n, pages, err
}

func (f *File) LeasePages(ctx context.Context, p []byte, off int64, aside func(<-chan struct{})) (n int, pages *client.Pages, err error) {
	err = f.do(ctx, func(ctx context.Context, h *client.File) (err error) {
		n, pages, err = h.LeasePages(ctx, p, off, aside)
		return err
	})
	return n, pages, err
}

func (f *File) ExpectStores(ctx context.Context) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error { return h.ExpectStores(ctx) })
}

func (f *File) WriteChanged(ctx context.Context, p, was []byte, off int64) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error { return h.WriteChanged(ctx, p, was, off) })
}

func (f *File) Flush(ctx context.Context) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error { return cmp.Or(h.Flush(ctx), errorIn(f.owed.Load())) })
}

func (f *File) Truncate(ctx context.Context, size int64) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error { return h.Truncate(ctx, size) })
}

func (f *File) Allocate(ctx context.Context, mode client.AllocateMode, off, n int64) error {
	return f.do(ctx, func(ctx context.Context, h *client.File) error { return h.Allocate(ctx, mode, off, n) })
}

func (f *File) SeekData(ctx context.Context, off int64) (int64, error) {
	return use(ctx, f, func(ctx context.Context, h *client.File) (int64, error) { return h.SeekData(ctx, off) })
}

func (f *File) SeekHole(ctx context.Context, off int64) (int64, error) {
	return use(ctx, f, func(ctx context.Context, h *client.File) (int64, error) { return h.SeekHole(ctx, off) })
}

// peek returns the result of a method of the handle, or the zero value if there is none.
func peek[T any](f *File, method func(*client.File) T) (v T) {
	if h := f.handle.Load(); h != nil {
		v = method(h)
	}
	return v
}

func (f *File) Inode() rfs.InodeID { return f.of.id }

func (f *File) Size() int64 { return peek(f, (*client.File).Size) }

func (f *File) LastShrink() uint64 { return peek(f, (*client.File).LastShrink) }

func (f *File) Shared() bool { return peek(f, (*client.File).Shared) }

func (f *File) Torn() bool { return peek(f, (*client.File).Torn) }

func (f *File) Program() bool { return peek(f, (*client.File).Program) }

func (f *File) Awaited() bool { return peek(f, (*client.File).Awaited) }

func (f *File) Versions() (opened, closed uint64) {
	if h := f.handle.Load(); h != nil {
		opened, closed = h.Versions()
	}
	return opened, closed
}

func (f *File) Content() uint64 { return peek(f, (*client.File).Content) }

func (f *File) ReadUnreported() bool { return peek(f, (*client.File).ReadUnreported) }

func (f *File) NoteRead() {
	t := f.fs.term.Load()
	if f.handle.Load() != nil && t.enter() {
		defer t.leave()
		f.handle.Load().NoteRead()
	}
}
