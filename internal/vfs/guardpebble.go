package vfs

import (
	"io"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func (g *Guard) Pebble() vfs.FS { return guardedPebble{g.FS.Pebble(), g} }

// guardedPebble guards the operations that change the disk or read files.
type guardedPebble struct {
	vfs.FS
	g *Guard
}

func (p guardedPebble) Unwrap() vfs.FS { return p.FS }

func (p guardedPebble) file(op, name string, open func() (vfs.File, error), opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := tracked(p.g, whenIdle, op, name, open)
	if err != nil {
		return nil, err
	}
	f = &guardedPebbleFile{f, p.g, name}
	for _, o := range opts {
		o.Apply(f)
	}
	return f, nil
}

func (p guardedPebble) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return p.file("create", name, func() (vfs.File, error) { return p.FS.Create(name, c) })
}

func (p guardedPebble) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	return p.file("open", name, func() (vfs.File, error) { return p.FS.Open(name) }, opts...)
}

func (p guardedPebble) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	return p.file("open", name, func() (vfs.File, error) { return p.FS.OpenReadWrite(name, c) }, opts...)
}

func (p guardedPebble) OpenDir(name string) (vfs.File, error) {
	return p.file("open", name, func() (vfs.File, error) { return p.FS.OpenDir(name) })
}

func (p guardedPebble) ReuseForWrite(oldname, newname string, c vfs.DiskWriteCategory) (vfs.File, error) {
	return p.file("rename", oldname, func() (vfs.File, error) { return p.FS.ReuseForWrite(oldname, newname, c) })
}

func (p guardedPebble) Remove(name string) error {
	return p.g.do("remove", name, func() error { return p.FS.Remove(name) })
}

func (p guardedPebble) RemoveAll(name string) error {
	return p.g.do("remove", name, func() error { return p.FS.RemoveAll(name) })
}

func (p guardedPebble) Rename(oldname, newname string) error {
	return p.g.do("rename", oldname, func() error { return p.FS.Rename(oldname, newname) })
}

func (p guardedPebble) Link(oldname, newname string) error {
	return p.g.do("link", oldname, func() error { return p.FS.Link(oldname, newname) })
}

func (p guardedPebble) Lock(name string) (io.Closer, error) { return p.g.lock(name, p.FS.Lock) }

type guardedPebbleFile struct {
	vfs.File
	g    *Guard
	name string
}

func (f *guardedPebbleFile) ReadAt(p []byte, off int64) (int, error) {
	return guarded(f.g, "read", f.name, func() (int, error) { return f.File.ReadAt(p, off) })
}

func (f *guardedPebbleFile) WriteAt(p []byte, off int64) (int, error) {
	return guarded(f.g, "write", f.name, func() (int, error) { return f.File.WriteAt(p, off) })
}

func (f *guardedPebbleFile) Read(p []byte) (int, error) {
	return guarded(f.g, "read", f.name, func() (int, error) { return f.File.Read(p) })
}

func (f *guardedPebbleFile) Write(p []byte) (int, error) {
	return guarded(f.g, "write", f.name, func() (int, error) { return f.File.Write(p) })
}

func (f *guardedPebbleFile) Sync() error { return f.g.do("sync", f.name, f.File.Sync) }

func (f *guardedPebbleFile) SyncData() error { return f.g.do("sync", f.name, f.File.SyncData) }

func (f *guardedPebbleFile) SyncTo(n int64) (full bool, err error) {
	return guarded(f.g, "sync", f.name, func() (bool, error) { return f.File.SyncTo(n) })
}

func (f *guardedPebbleFile) Preallocate(off, n int64) error {
	return f.g.do("allocate", f.name, func() error { return f.File.Preallocate(off, n) })
}

func (f *guardedPebbleFile) Prefetch(off, n int64) error {
	return f.g.do("readahead", f.name, func() error { return f.File.Prefetch(off, n) })
}

func (f *guardedPebbleFile) Fd() uintptr {
	fd, err := guarded(f.g, "fd", f.name, func() (uintptr, error) { return f.File.Fd(), nil })
	if err != nil {
		return vfs.InvalidFd
	}
	return fd
}

func (f *guardedPebbleFile) Close() error { return f.g.close(f.File) }
