package rfsclient

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"unsafe"
	"weak"

	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
)

// A Ring reads and writes the files of one mount without FUSE, through memory that it shares with the mount. The files
// come from package os, so the kernel checks names and permissions, and the program needs no cluster key. Its methods
// may be called from any goroutine.
//
// The results are always those of the file's own ReadAt and WriteAt. A Ring falls back on those methods for files of
// other file systems and of mounts without rings, and for requests that the mount leaves to the kernel.
type Ring struct {
	session *ring.Session // nil: the mount has no rings
	device  uint64
	ended   atomic.Bool // the mount has left the session

	life   sync.RWMutex // calls hold it for reading; acquired before mu
	closed bool

	mu      sync.Mutex
	files   map[weak.Pointer[os.File]]binding
	buffers []*ring.Region // sorted by address
	idle    []*lane
	lanes   int
}

// An IO is one read or write of a batch.
type IO struct {
	File   *os.File
	Buf    []byte
	Offset int64
	Write  bool

	// Batch sets N and Err to the results of File.ReadAt or File.WriteAt.
	N   int
	Err error
}

// OpenRing returns a Ring for the mount that contains path. It fails only if path cannot be opened.
func OpenRing(path string) (*Ring, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK, 0) // opening a FIFO would otherwise block
	if err != nil {
		return nil, err
	}
	defer f.Close()
	r := &Ring{files: map[weak.Pointer[os.File]]binding{}}
	control(f, func(fd int) {
		if r.device = deviceOf(fd); r.device != 0 {
			r.session, _ = ring.Connect(fd) // without a session, calls go through the kernel
		}
	})
	return r, nil
}

// Close waits for the calls under way, and frees all buffers. Later calls fail with fs.ErrClosed. Files stay open.
func (r *Ring) Close() (err error) {
	r.life.Lock()
	defer r.life.Unlock()
	if r.closed {
		return fs.ErrClosed
	}
	if r.closed = true; r.session == nil {
		return nil
	}
	for _, l := range r.idle {
		err = errors.Join(err, l.close())
	}
	for _, b := range r.buffers {
		err = errors.Join(err, b.Close())
	}
	r.idle, r.buffers = nil, nil
	return errors.Join(err, r.session.Close())
}

// Alloc returns a zeroed buffer of size bytes that the mount can access directly; any other memory costs a copy. If
// the mount has no rings, or the user's limits are reached, it returns ordinary memory. Alloc makes system calls, so
// allocate a few large buffers and slice them.
//
// A shared buffer is not managed by the garbage collector. Using it after Free or Close crashes the program, like
// using a mapping after munmap(2).
func (r *Ring) Alloc(size int) []byte {
	r.life.RLock()
	defer r.life.RUnlock()
	if r.session == nil || r.closed || size <= 0 {
		return make([]byte, size)
	}
	b, err := r.session.NewRegion(size)
	if err != nil {
		return make([]byte, size)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	i, _ := r.search(b.Bytes)
	r.buffers = slices.Insert(r.buffers, i, b)
	return b.Bytes[:size:size]
}

// Free frees a buffer that Alloc returned. It ignores other memory.
func (r *Ring) Free(buf []byte) error {
	r.life.RLock()
	defer r.life.RUnlock()
	r.mu.Lock()
	i, found := r.search(buf)
	if !found {
		r.mu.Unlock()
		return nil
	}
	b := r.buffers[i]
	r.buffers = slices.Delete(r.buffers, i, i+1)
	r.mu.Unlock()
	return b.Close()
}

// ReadAt is like f.ReadAt, but goes through the ring.
func (r *Ring) ReadAt(f *os.File, p []byte, off int64) (int, error) {
	one := [1]IO{{File: f, Buf: p, Offset: off}}
	err := r.Batch(one[:])
	return one[0].N, err
}

// WriteAt is like f.WriteAt, but goes through the ring.
func (r *Ring) WriteAt(f *os.File, p []byte, off int64) (int, error) {
	one := [1]IO{{File: f, Buf: p, Offset: off, Write: true}}
	err := r.Batch(one[:])
	return one[0].N, err
}

// Batch carries out reads and writes in any order, up to 256 at a time, and returns when all have ended.
// It returns the first of their errors, and io.EOF only if there is no other.
func (r *Ring) Batch(ios []IO) (err error) {
	r.life.RLock()
	defer r.life.RUnlock()
	for i := range ios {
		if ios[i].N, ios[i].Err = 0, nil; r.closed {
			ios[i].fail(fs.ErrClosed)
		}
	}
	if !r.closed {
		r.carryOut(ios)
	}
	for i := range ios {
		if e := ios[i].Err; e != nil && e != io.EOF { //nolint:errorlint // nothing wraps it
			return e
		}
		err = cmp.Or(err, ios[i].Err)
	}
	return err
}

// maxLanes bounds the batches that use rings at one time. More go through the kernel.
const maxLanes = 64

func (r *Ring) carryOut(ios []IO) {
	if l := r.takeLane(); l != nil {
		ios = l.run(ios)
		r.mu.Lock()
		r.idle = append(r.idle, l)
		r.mu.Unlock()
	}
	for i := range ios {
		ios[i].byKernel()
	}
}

// takeLane returns an idle or new lane, or nil.
func (r *Ring) takeLane() (l *lane) {
	if r.session == nil || r.ended.Load() {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if n := len(r.idle) - 1; n >= 0 {
		l, r.idle = r.idle[n], r.idle[:n]
	} else if r.lanes < maxLanes {
		if l = newLane(r); l != nil {
			r.lanes++
		}
	}
	return l
}

func address(p []byte) uintptr { return uintptr(unsafe.Pointer(unsafe.SliceData(p))) }

// search returns the position of p's address in r.buffers, and whether a buffer starts exactly there. mu is held.
func (r *Ring) search(p []byte) (int, bool) {
	return slices.BinarySearchFunc(r.buffers, address(p), func(b *ring.Region, at uintptr) int { return cmp.Compare(address(b.Bytes), at) })
}

// bufferOf returns the shared buffer that contains p, or nil, and p's offset in it.
func (r *Ring) bufferOf(p []byte) (*ring.Region, int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i, found := r.search(p)
	if !found {
		i--
	}
	if i >= 0 {
		b := r.buffers[i]
		if at := address(p) - address(b.Bytes); at < uintptr(len(b.Bytes)) {
			return b, int(at)
		}
	}
	return nil, 0
}

// A binding holds the number by which requests refer to a file. The number is 0 if the file cannot use the ring, for
// example because it is on another file system.
type binding struct {
	number  uint32
	appends bool
}

// bindingOf returns a file's binding. It binds the file if it has no binding yet, or if the cached number is the one
// passed as stale.
func (r *Ring) bindingOf(f *os.File, stale uint32) binding {
	key := weak.Make(f)
	r.mu.Lock()
	b, known := r.files[key]
	r.mu.Unlock()
	if known && (stale == 0 || b.number != stale) {
		return b
	}
	b = binding{}
	control(f, func(fd int) {
		flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFL, 0)
		if err != nil || deviceOf(fd) != r.device { // another file system must not see the session's token
			return
		}
		if n, err := r.session.Bind(fd); err == nil {
			b = binding{n, flags&unix.O_APPEND != 0}
		}
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.files[key] = b; !known {
		runtime.AddCleanup(f, r.forget, key)
	}
	return b
}

func (r *Ring) forget(key weak.Pointer[os.File]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.files, key)
}

// control calls do with the descriptor of a file, unless the file is closed.
func control(f *os.File, do func(fd int)) {
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { do(int(fd)) })
	}
}

// deviceOf returns the device of an open file, or 0. It does not ask the mount.
func deviceOf(fd int) uint64 {
	var st unix.Statx_t
	if unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_TYPE, &st) != nil {
		return 0
	}
	return unix.Mkdev(st.Dev_major, st.Dev_minor)
}

// byKernel carries out what is left of x by system calls.
func (x *IO) byKernel() {
	var n int
	if p, off := x.Buf[x.N:], x.Offset+int64(x.N); x.Write {
		n, x.Err = x.File.WriteAt(p, off)
	} else {
		n, x.Err = x.File.ReadAt(p, off)
	}
	x.N += n
}

func (x *IO) fail(err error) {
	e := &fs.PathError{Op: "read", Err: err}
	if x.Write {
		e.Op = "write"
	}
	if x.Err = e; x.File != nil {
		e.Path = x.File.Name()
	}
}
