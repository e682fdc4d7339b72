// Package cachetest puts the store of package diskcache on a simulated disk. The store cannot import package vfs,
// because a mount must not link Pebble.
package cachetest

import (
	"io"

	"rfs/internal/diskcache"
	"rfs/internal/vfs"
)

// Path is the store's directory on the disk.
const Path = "/cache"

// Open opens a store of the given size on disk.
func Open(disk vfs.FS, size int64) *diskcache.Store {
	return diskcache.Open(diskcache.Config{Name: Path, Size: size, Dir: func() (diskcache.Dir, error) {
		if err := disk.Mkdir(Path); err != nil {
			return nil, err
		}
		if err := disk.SyncDir("/"); err != nil {
			return nil, err
		}
		lock, err := disk.Lock("/cache.lock")
		if err != nil {
			return nil, err
		}
		return dir{disk, lock}, nil
	}})
}

type dir struct {
	disk vfs.FS
	io.Closer
}

func (d dir) List() ([]string, error)                    { return d.disk.List(Path) }
func (d dir) Create(name string) (diskcache.File, error) { return d.disk.Create(Path + "/" + name) }
func (d dir) Remove(name string) error                   { return d.disk.Remove(Path + "/" + name) }

func (d dir) Open(name string) (diskcache.File, error) {
	return d.disk.Open(Path+"/"+name, vfs.ReadOnly)
}
