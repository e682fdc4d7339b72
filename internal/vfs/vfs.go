// Package vfs has the file system interface that the stores of rfs use, so that tests
// can run them on a simulated disk.
//
//	chunkstore, raftmeta
//	   |          \
//	   |           Pebble, through FS.Pebble
//	   v           v
//	  FS --- OS    the operating system's: pread, pwrite, O_DIRECT, fallocate, flock
//	    |--- Disk  a simulated disk: a crash loses and tears what was not flushed;
//	    |          it fails and hangs on demand
//	    \--- Guard wraps any of them: it notices a disk that hangs, and ends its use
//
// A FileCache lets a store have more open files than descriptors. A Queue runs many reads at once.
//
// Stores rely on what POSIX promises and no more: bytes are durable after Sync of their
// file, names after SyncDir of their directory.
//
// All errors are *os.PathError or *os.LinkError around an errno, so that
// errors.Is(err, fs.ErrNotExist) and errors.Is(err, syscall.ENOSPC) work.
package vfs

import (
	"cmp"
	"errors"
	"io"
	"os"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// SectorSize is the unit in which a disk writes, in bytes. In a crash, each unflushed sector may be lost
// independently.
const SectorSize = 512

// DirectAlign is the alignment that O_DIRECT needs of memory, offset and length, in bytes.
const DirectAlign = 4096

// Mode is how a file is opened.
type Mode uint8

// Modes.
const (
	ReadOnly Mode = iota
	ReadWrite
	// Direct is ReadWrite bypassing the page cache (O_DIRECT): memory, offsets and
	// lengths must be multiples of DirectAlign. On a file system without O_DIRECT
	// Open fails with syscall.EINVAL.
	Direct
)

// FS is a file system. Its methods may be called from any goroutine.
type FS interface {
	// Create creates or truncates a file, and opens it ReadWrite.
	Create(name string) (File, error)
	Open(name string, m Mode) (File, error)
	// Mkdir creates a directory and any missing parents. It succeeds if the directory already exists.
	Mkdir(name string) error
	// Remove removes a file or an empty directory.
	Remove(name string) error
	// Rename renames a file, and atomically replaces any file that has the new name.
	Rename(oldname, newname string) error
	// List returns the names in a directory, sorted.
	List(dir string) ([]string, error)
	Stat(name string) (os.FileInfo, error)
	// SyncDir makes the names in a directory durable: files created in it, renamed
	// into it or removed from it.
	SyncDir(dir string) error
	// Lock locks the named file, creating it if necessary. It does not wait: if another process or another caller in
	// this process holds the lock, it returns syscall.EWOULDBLOCK. The lock is released by Close or when the process
	// exits.
	Lock(name string) (io.Closer, error)
	// Usage returns the size of the disk that holds dir.
	Usage(dir string) (Usage, error)
	// BootID names the current boot of the machine. After it has changed, unflushed
	// bytes may be lost.
	BootID() string
	// Pebble returns the same file system with the interface that Pebble uses.
	Pebble() vfs.FS
}

// Usage is the size of a disk, in bytes.
type Usage struct {
	Total, Avail int64
	// Sparse is set where preallocation would take memory rather than disk: tmpfs.
	Sparse bool
	// InMemory is set where no operation waits for a device: on tmpfs, but not on a simulated disk.
	InMemory bool
	// SerialWrites is set where direct writes into the preallocated blocks of one file wait for each other: ext4 before
	// Linux 6.3.
	SerialWrites bool
}

// File is an open file. ReadAt and WriteAt may be called from any goroutine.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	// Sync makes the file's bytes and its length durable (fdatasync). After one failed
	// Sync, any byte written before may be lost, even if the next Sync succeeds.
	Sync() error
	Truncate(size int64) error
	// Allocate reserves space for n bytes from off, and lengthens the file if need be.
	// Bytes that were never written are zeros. On a file system that cannot reserve
	// space it only lengthens the file.
	Allocate(off, n int64) error
	Size() (int64, error)
}

// WriteFile replaces a small file durably: it writes a temporary file, renames it, and syncs
// the directory. After a crash the old file or the new one is there, whole.
func WriteFile(fsys FS, dir, name string, data []byte) error {
	tmp := dir + "/" + name + ".tmp"
	f, err := fsys.Create(tmp)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, 0)
	if err == nil {
		err = f.Sync()
	}
	if err = cmp.Or(err, f.Close()); err == nil {
		err = fsys.Rename(tmp, dir+"/"+name)
	}
	if err != nil {
		_ = fsys.Remove(tmp)
		return err
	}
	return fsys.SyncDir(dir)
}

// ReadFile returns the bytes of a file.
func ReadFile(fsys FS, name string) ([]byte, error) {
	f, err := fsys.Open(name, ReadOnly)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	n, err := f.Size()
	if err != nil {
		return nil, err
	}
	b := make([]byte, n)
	if _, err := f.ReadAt(b, 0); err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	return b, nil
}

// Aligned reports whether memory, offset and length are aligned for O_DIRECT.
func Aligned(p []byte, off int64) bool {
	return uintptr(unsafe.Pointer(unsafe.SliceData(p)))%DirectAlign == 0 && len(p)%DirectAlign == 0 && off%DirectAlign == 0
}
