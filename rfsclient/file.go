package rfsclient

import (
	"fmt"
	"io"
	"io/fs"
	"path"
	"sync"
	"sync/atomic"
	"syscall"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
)

// A File is an open file or directory. Its methods may be called from any goroutine. Calls of ReadAt and WriteAt run
// in parallel; calls that use the file offset are serialized.
type File struct {
	c      *Client
	name   string
	flag   int
	inode  rfs.InodeID
	data   *resume.File // nil for a directory
	closed atomic.Bool

	mu      sync.Mutex
	offset  int64
	listing *paging.Cursor[attr.DirEntry] // how far ReadDir has come; nil at the start
}

// call is Client.call for an open file.
func (f *File) call(op string, do func() error) error {
	if f.closed.Load() {
		return pathError(op, f.name, fs.ErrClosed)
	}
	return pathError(op, f.name, f.c.call(do))
}

// Name returns the name with which the file was opened.
func (f *File) Name() string { return f.name }

// Stat describes the file, as Client.Stat does.
func (f *File) Stat() (fs.FileInfo, error) {
	info := &fileInfo{name: path.Base(f.name)}
	err := f.call("stat", func() (err error) {
		info.attr, err = f.c.files.Getattr(f.c.ctx, f.inode)
		return err
	})
	if err != nil {
		return nil, err
	}
	return info, nil
}

// ReadAt reads len(p) bytes at off. If the file ends first, it returns fewer bytes and io.EOF. Holes read as zeros.
func (f *File) ReadAt(p []byte, off int64) (n int, err error) {
	err = f.call("read", func() (err error) {
		switch {
		case f.data == nil:
			return syscall.EISDIR
		case !f.reads():
			return syscall.EBADF
		case off < 0:
			return syscall.EINVAL
		}
		if n, err = f.data.ReadAt(f.c.ctx, p, off); err == io.EOF { //nolint:errorlint // a broken connection may wrap io.EOF
			return nil
		}
		return err
	})
	if err == nil && n < len(p) {
		err = io.EOF
	}
	return n, err
}

// Read reads up to len(p) bytes at the offset, and advances it. It returns 0 and io.EOF at the end of the file.
func (f *File) Read(p []byte) (n int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n, err = f.ReadAt(p, f.offset)
	f.offset += int64(n)
	if n > 0 { // the next Read meets the error again
		err = nil
	}
	return n, err
}

// WriteAt writes p at off. It fails with fs.ErrInvalid if the file was opened with os.O_APPEND.
func (f *File) WriteAt(p []byte, off int64) (n int, err error) {
	if f.appends() {
		return 0, pathError("write", f.name, fmt.Errorf("WriteAt of a file opened with O_APPEND: %w", fs.ErrInvalid))
	}
	_, n, err = f.write(p, off)
	return n, err
}

// Write writes p at the offset, and advances it. With os.O_APPEND it writes at the end of the file, and appends of
// several clients do not overlap.
func (f *File) Write(p []byte) (n int, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	at, n, err := f.write(p, f.offset)
	if n > 0 {
		f.offset = at + int64(n)
	}
	return n, err
}

// write writes p at off, or at the end of the file in append mode. It returns the offset that it used.
func (f *File) write(p []byte, off int64) (at int64, n int, err error) {
	err = f.call("write", func() (err error) {
		switch {
		case !f.writes():
			return syscall.EBADF
		case off < 0:
			return syscall.EINVAL
		case len(p) == 0:
		case f.appends():
			off, n, err = f.data.Append(f.c.ctx, p)
		default:
			n, err = f.data.WriteAt(f.c.ctx, p, off)
		}
		return err
	})
	return off, n, err
}

// Seek sets the offset of the next Read or Write, as io.Seeker says. For a directory, only Seek(0, io.SeekStart) works:
// it restarts ReadDir.
func (f *File) Seek(offset int64, whence int) (int64, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	err := f.call("seek", func() error {
		switch {
		case f.data == nil && (offset != 0 || whence != io.SeekStart):
			return syscall.EISDIR
		case whence == io.SeekCurrent:
			offset += f.offset
		case whence == io.SeekEnd:
			a, err := f.c.files.Getattr(f.c.ctx, f.inode)
			if err != nil {
				return err
			}
			offset += a.Size
		case whence != io.SeekStart:
			return syscall.EINVAL
		}
		if offset < 0 {
			return syscall.EINVAL
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	f.offset, f.listing = offset, nil
	return offset, nil
}

// Truncate sets the file's size. It does not move the offset.
func (f *File) Truncate(size int64) error {
	return f.call("truncate", func() error {
		if size < 0 || !f.writes() {
			return syscall.EINVAL
		}
		if err := f.data.Flush(f.c.ctx); err != nil { // a file lost with its session must not truncate others' data
			return err
		}
		_, err := f.c.files.Setattr(f.c.ctx, f.inode, attr.SetAttr{Size: &size})
		return err
	})
}

// Sync returns when the file's bytes are on the disks of the targets, and its size and name are durable. That includes
// bytes that other clients wrote. Sync of a directory makes all clients' changes of its names durable.
func (f *File) Sync() error {
	return f.call("sync", func() error {
		if f.data == nil {
			return f.c.files.SyncWholeDir(f.c.ctx, f.inode)
		}
		return f.data.Sync(f.c.ctx)
	})
}

// Close sends the file's unwritten bytes to the targets, and returns an error if the targets refuse them. It does not
// wait for their disks, nor for the bytes of a file that was just made or emptied: see Durability in the package's
// documentation. The file is closed even if Close fails.
func (f *File) Close() error {
	if f.closed.Swap(true) {
		return pathError("close", f.name, fs.ErrClosed)
	}
	return pathError("close", f.name, f.c.call(func() error {
		if f.data == nil {
			return nil
		}
		return f.data.Close(f.c.ctx)
	}))
}
