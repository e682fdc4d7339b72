package vfs

import (
	"cmp"
	"errors"
	"os"
	"sync"
	"syscall"
	"time"
)

// A FileCache opens any number of files with a bounded number of descriptors. Above its limit it closes a descriptor
// that has not been used lately (the clock algorithm), and the file's next operation opens it again by name. The files
// must therefore not be renamed or removed. Descriptors with an operation in progress stay open, even above the limit.
//
// Linux may forget that a write-back has failed once the file's last descriptor is closed. So the cache syncs a file
// with buffered writes before it closes the descriptor. If that fails, each later Sync of the file returns the error.
type FileCache struct {
	fsys  FS
	limit int

	mu    sync.Mutex    // never held together with a file's lock
	clock []*cachedFile // the files that have a descriptor, the next candidate for eviction first
}

// NewFileCache returns a cache that keeps up to limit files of fsys open.
func NewFileCache(fsys FS, limit int) *FileCache { return &FileCache{fsys: fsys, limit: limit} }

// Open is FS.Open.
func (c *FileCache) Open(name string, m Mode) (File, error) {
	open, err := c.fsys.Open(name, m)
	for attempt := 0; c.makeRoom(err, attempt); attempt++ {
		open, err = c.fsys.Open(name, m)
	}
	if err != nil {
		return nil, err
	}
	return c.Adopt(open, name, m), nil
}

// Adopt takes over an open file that has no unsynced writes. The caller uses only the result from then on.
func (c *FileCache) Adopt(open File, name string, m Mode) File {
	f := &cachedFile{cache: c, name: name, mode: m, open: open}
	c.admit(f)
	return f
}

// admit adds a file that has just got a descriptor, and evicts others while there are too many.
func (c *FileCache) admit(f *cachedFile) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clock = append(c.clock, f)
	c.shrink(c.limit)
}

// A file waits for a free descriptor in up to maxOpenPauses steps of openPause.
const (
	openPause     = 10 * time.Millisecond
	maxOpenPauses = 1000
)

// makeRoom reports whether a failed open should be repeated. That is so if the process is out of descriptors, perhaps
// after a flood of connections, which must not count as a failure of the disk. The cache then closes half of its files.
// From the second attempt on it also pauses.
func (c *FileCache) makeRoom(err error, attempt int) bool {
	if !errors.Is(err, syscall.EMFILE) && !errors.Is(err, syscall.ENFILE) || attempt > maxOpenPauses {
		return false
	}
	if attempt > 0 {
		time.Sleep(openPause)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shrink(len(c.clock) / 2)
	return true
}

// shrink evicts files until keep are left. The first lap of the clock spares the files that were used lately or would
// need a sync, and the second only those that are in use. The caller holds mu, which shrink releases meanwhile.
func (c *FileCache) shrink(keep int) {
	for i, lap := 0, len(c.clock); i < 2*lap && len(c.clock) > keep; i++ {
		candidate := c.clock[0]
		c.clock = c.clock[1:]
		c.mu.Unlock()
		evicted := candidate.evict(i < lap)
		c.mu.Lock()
		if !evicted {
			c.clock = append(c.clock, candidate)
		}
	}
}

// A cachedFile is a File whose descriptor comes and goes.
type cachedFile struct {
	cache *FileCache
	name  string
	mode  Mode

	mu     sync.Mutex // guards all below; held while the descriptor is opened or evicted, but not during operations
	open   File       // nil after an eviction, and after Close
	users  int        // operations in progress
	recent bool       // the file was used since the clock last came by
	dirty  bool       // a buffered write has ended since the last Sync began
	lost   error      // why an eviction could not sync or close the file
	closed bool

	noReadAhead bool // each new descriptor needs the advice again
}

// evict closes the descriptor unless it is in use, and reports whether the file is left without one.
func (f *cachedFile) evict(spareRecent bool) bool {
	if !f.mu.TryLock() {
		return false
	}
	defer f.mu.Unlock()
	if f.closed {
		return true
	}
	if f.users > 0 || spareRecent && (f.recent || f.dirty) {
		f.recent = false
		return false
	}
	if f.dirty {
		f.lost = cmp.Or(f.lost, f.open.Sync())
	}
	f.lost = cmp.Or(f.lost, f.open.Close())
	f.open, f.dirty = nil, false
	return true
}

// acquire returns the descriptor, which stays open until release.
func (f *cachedFile) acquire() (File, error) {
	open, reopened, err := f.pin()
	for attempt := 0; err != nil && f.cache.makeRoom(err, attempt); attempt++ {
		open, reopened, err = f.pin()
	}
	if reopened {
		f.cache.admit(f)
	}
	return open, err
}

// pin is the part of acquire that runs under the file's lock.
func (f *cachedFile) pin() (open File, reopened bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, false, &os.PathError{Op: "use", Path: f.name, Err: os.ErrClosed}
	}
	if f.open == nil {
		if open, err = f.cache.fsys.Open(f.name, f.mode); err != nil {
			return nil, false, err
		}
		if f.open, reopened = open, true; f.noReadAhead {
			NoReadAhead(open)
		}
	}
	f.users++
	f.recent = true
	return f.open, reopened, nil
}

// release ends an operation. wrote says whether it may have left dirty pages.
func (f *cachedFile) release(wrote bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.users--
	f.dirty = f.dirty || wrote
}

// use runs an operation on the descriptor.
func (f *cachedFile) use(writes bool, do func(File) error) error {
	open, err := f.acquire()
	if err != nil {
		return err
	}
	defer f.release(writes)
	return do(open)
}

func (f *cachedFile) ReadAt(p []byte, off int64) (n int, err error) {
	err = f.use(false, func(open File) error { n, err = open.ReadAt(p, off); return err })
	return n, err
}

func (f *cachedFile) WriteAt(p []byte, off int64) (n int, err error) {
	err = f.use(f.mode != Direct, func(open File) error { n, err = open.WriteAt(p, off); return err })
	return n, err
}

func (f *cachedFile) Size() (size int64, err error) {
	err = f.use(false, func(open File) error { size, err = open.Size(); return err })
	return size, err
}

func (f *cachedFile) Truncate(size int64) error {
	return f.use(true, func(open File) error { return open.Truncate(size) })
}

func (f *cachedFile) Allocate(off, n int64) error {
	return f.use(true, func(open File) error { return open.Allocate(off, n) })
}

// Sync reaches the disk even if the file is not dirty, because it also covers writes through other descriptors.
func (f *cachedFile) Sync() error {
	return f.use(false, func(open File) error {
		f.mu.Lock()
		lost := f.lost
		f.dirty = false
		f.mu.Unlock()
		return cmp.Or(lost, open.Sync())
	})
}

func (f *cachedFile) Close() error {
	f.mu.Lock()
	open := f.open
	f.open, f.closed = nil, true
	f.mu.Unlock()
	if open == nil {
		return nil
	}
	return open.Close()
}
