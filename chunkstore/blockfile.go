package chunkstore

import (
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"

	"rfs/internal/base/parallel"
	"rfs/internal/vfs"
)

// directMin is the smallest transfer, in bytes, that uses O_DIRECT. A smaller write is acknowledged from the page
// cache.
const directMin = 64 << 10

// A blockFile is a file that the store reads and writes in place: a segment, its headers, or the checksums.
type blockFile struct {
	name     string // relative to the store's directory
	buffered vfs.File
	direct   vfs.File // the file opened with O_DIRECT, or nil
	noDirect atomic.Bool

	// Linux reports a failed write-back to only one of the callers that flush a descriptor. So flushes take turns, and
	// the file remembers the error.
	flushing chan struct{}
	flushErr error
}

func bufferedFile(name string, f vfs.File) *blockFile {
	return &blockFile{name: name, buffered: f, flushing: make(chan struct{}, 1)}
}

// newBlockFile takes over an open file, and also opens it with O_DIRECT if the file system can do that.
func (s *Store) newBlockFile(name string, open vfs.File) *blockFile {
	f := bufferedFile(name, open)
	f.noDirect.Store(s.o.NoDirect)
	if direct, err := s.files.Open(s.path(name), vfs.Direct); err == nil {
		f.direct = direct
	}
	return f
}

// close does nothing if f is nil.
func (f *blockFile) close() error {
	switch {
	case f == nil:
		return nil
	case f.direct == nil:
		return f.buffered.Close()
	}
	return errors.Join(f.buffered.Close(), f.direct.Close())
}

func (f *blockFile) sync() error {
	f.flushing <- struct{}{}
	defer func() { <-f.flushing }()
	if f.flushErr == nil {
		f.flushErr = f.buffered.Sync()
	}
	return f.flushErr
}

// write stores p at offset off. Whole blocks of aligned memory bypass the page cache, and a partial last block goes
// through it. Direct and buffered writes never share a block, because a block belongs to one extent.
func (f *blockFile) write(off int64, p []byte) error {
	return f.move(off, p, func(f vfs.File, p []byte, off int64) error {
		_, err := f.WriteAt(p, off)
		return err
	})
}

// read fills p from offset off. If the file is too short, because its preallocation was lost, the missing bytes read
// as zeros.
func (f *blockFile) read(off int64, p []byte) error { return f.move(off, p, readFull) }

// move reads or writes p: as much as it can with O_DIRECT, and the rest through the page cache.
func (f *blockFile) move(off int64, p []byte, transfer func(f vfs.File, p []byte, off int64) error) error {
	if n := f.directLen(off, p, directMin); n > 0 {
		switch err := transfer(f.direct, p[:n], off); {
		case errors.Is(err, syscall.EINVAL):
			f.noDirect.Store(true)
		case err != nil || n == len(p):
			return err
		default:
			p, off = p[n:], off+int64(n)
		}
	}
	return transfer(f.buffered, p, off)
}

// directLen is how many bytes of p can be moved with O_DIRECT, or 0 if these are fewer than least.
func (f *blockFile) directLen(off int64, p []byte, least int) int {
	n := len(p) &^ (vfs.DirectAlign - 1)
	if f.direct == nil || n < least || off%vfs.DirectAlign != 0 ||
		uintptr(unsafe.Pointer(unsafe.SliceData(p)))%vfs.DirectAlign != 0 || f.noDirect.Load() {
		return 0
	}
	return n
}

// readDisk is like read, but bypasses the page cache whatever the length, if the file system can do that. It ignores
// Options.NoDirect, because the cache may have bytes that the disk has lost.
func (f *blockFile) readDisk(off int64, p []byte) error {
	if f.direct == nil {
		return readFull(f.buffered, p, off)
	}
	if !vfs.Aligned(p, off) {
		skip := off % blockSize
		blocks := alignedBytes(roundToBlocks(int(skip) + len(p)))
		err := f.readDisk(off-skip, blocks)
		copy(p, blocks[skip:])
		return err
	}
	if err := readFull(f.direct, p, off); !errors.Is(err, syscall.EINVAL) {
		return err
	}
	return readFull(f.buffered, p, off)
}

func roundToBlocks(n int) int { return (n + blockSize - 1) &^ (blockSize - 1) }

func readFull(f vfs.File, p []byte, off int64) error {
	n, err := f.ReadAt(p, off)
	if errors.Is(err, io.EOF) {
		clear(p[n:])
		return nil
	}
	return err
}

// A dirtySet is the files that were written and must be flushed.
type dirtySet struct {
	mu    sync.Mutex
	has   map[*blockFile]bool
	files []*blockFile
}

// add must be called after the write.
func (d *dirtySet) add(f *blockFile) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.has == nil {
		d.has = map[*blockFile]bool{}
	}
	if !d.has[f] {
		d.has[f], d.files = true, append(d.files, f)
	}
}

// take empties the set.
func (d *dirtySet) take() (files []*blockFile) {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.has)
	files, d.files = d.files, nil
	return files
}

func syncFiles(files []*blockFile) error {
	if len(files) == 1 {
		return files[0].sync()
	}
	return parallel.Each(files, 8, (*blockFile).sync)
}
