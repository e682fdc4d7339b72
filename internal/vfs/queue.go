package vfs

import (
	"errors"
	"io"
	"io/fs"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/internal/vfs/uring"
)

// A Queue runs batches of reads on one disk, so that all reads of a batch wait for the device at the same time.
// Each step takes the reads that the steps before it have left:
//
//	the page cache   preadv2 with RWF_NOWAIT; skipped if a ring would need fewer system calls
//	a ring           one system call for the whole batch (rings.go)
//	threads          File.ReadAt on a bounded number of goroutines (threads.go)
//
// The first two steps need a descriptor. The last one works for any File, and also repeats the reads that a ring has
// left unfinished, so that results do not depend on the method.
type Queue struct {
	Threads
	method ReadMethod
	guard  *Guard // nil if the file system has none
	rings  *rings // nil unless the method is ByRing
}

// QueueOptions configure the queues of a file system that NewOS returns.
type QueueOptions struct {
	NoRing bool
	// Memory holds the buffers of most reads. If it is not nil, each ring registers it.
	Memory Memory
}

// Memory is a set of chunks that grows, and that stays mapped while the queue is in use.
type Memory interface {
	Mapped() int64
	Chunks(func(mem []byte))
}

// A ReadMethod says how a queue reads, and why. Targets report these numbers in the reply to TARGET-STAT.
type ReadMethod uint8

// Read methods.
const (
	ByRing ReadMethod = iota + 1
	InMemory
	RingSwitchedOff
	RingForbidden
	RingMissing
	RingUnsuited
	RingFailed
)

func (m ReadMethod) String() string {
	switch m {
	case ByRing:
		return "io_uring"
	case InMemory:
		return "plain calls (tmpfs)"
	case RingSwitchedOff:
		return "threads (storage.io_uring is false)"
	case RingForbidden:
		return "threads (the host forbids io_uring)"
	case RingMissing:
		return "threads (io_uring is missing, or older than Linux 5.12)"
	case RingUnsuited:
		return "threads (the file system is not XFS, ext4 or Btrfs)"
	case RingFailed:
		return "threads (no memory or descriptor for an io_uring)"
	}
	return "an unknown method (another release)"
}

// OpenQueue returns a queue for the files of fsys on the disk that holds dir.
func OpenQueue(fsys FS, dir string) (*Queue, error) {
	if g, ok := fsys.(*Guard); ok {
		return g.openQueue(dir)
	}
	u, err := fsys.Usage(dir)
	if err != nil {
		return nil, err
	}
	q := new(Queue)
	switch system, ok := fsys.(osFS); {
	case u.InMemory:
		q.method = InMemory
	case system.queue.NoRing:
		q.method = RingSwitchedOff
	case !ok || !suitsRings(dir):
		q.method = RingUnsuited
	default:
		q.rings, err = newRings(NodeOf(fsys, dir), system.queue.Memory)
		q.method = methodAfter(err)
	}
	return q, nil
}

func (g *Guard) openQueue(dir string) (q *Queue, err error) {
	_, err = tracked(g, atOnce, "open", dir, func() (io.Closer, error) {
		if q, err = OpenQueue(g.FS, dir); err != nil {
			return nil, err
		}
		q.guard = g
		return queueCloser{q}, nil
	})
	return q, err
}

// suitsRings reports whether dir's file system can read without blocking. On others a ring would pass each read to a
// kernel thread, even if the data is cached.
func suitsRings(dir string) bool {
	var st unix.Statfs_t
	err := sys("statfs", dir, func() error { return unix.Statfs(dir, &st) })
	return err == nil &&
		(st.Type == unix.XFS_SUPER_MAGIC || st.Type == unix.EXT4_SUPER_MAGIC || st.Type == unix.BTRFS_SUPER_MAGIC)
}

// methodAfter returns the method that follows from the attempt to create a ring.
func methodAfter(err error) ReadMethod {
	switch {
	case err == nil:
		return ByRing
	case errors.Is(err, fs.ErrPermission):
		return RingForbidden
	case errors.Is(err, errors.ErrUnsupported):
		return RingMissing
	}
	return RingFailed
}

// Method returns how the queue reads.
func (q *Queue) Method() ReadMethod { return q.method }

// Close frees the rings. It does not wait for running batches, which free theirs when they end.
func (q *Queue) Close() error {
	if q.guard != nil {
		return q.guard.close(queueCloser{q})
	}
	return queueCloser{q}.Close()
}

// A queueCloser closes a queue without telling its guard.
type queueCloser struct{ q *Queue }

func (c queueCloser) Close() error {
	if c.q.rings != nil {
		c.q.rings.close()
	}
	return nil
}

// A Read has the arguments and the results of File.ReadAt.
type Read struct {
	File File
	// Buffered says that File is not Direct, so that the page cache is worth a try.
	Buffered bool
	Buf      []byte
	Off      int64
	N        int
	Err      error

	done   bool
	cached *cachedFile // the entry of a FileCache that the read has acquired, or nil
	system *osFile     // the file whose descriptor the read has pinned, or nil
	op     uring.Op
}

// A Batch is a list of reads with the working memory to run them. Reusing it saves allocations.
type Batch struct {
	Reads []Read

	ops    []*uring.Op    // the reads for a ring
	turn   sync.WaitGroup // holds the batch while all rings are busy
	ring   *ring          // after the wait: the ring that the batch has inherited, or nil if it has been read
	rest   blockingReads
	spread Spread
}

// fewReads is the size of a batch up to which a system call for each cached read costs no more than a ring.
const fewReads = 2

// Read runs b.Reads, and returns when all have their results. It may be called from any goroutine.
func (q *Queue) Read(b *Batch) {
	switch {
	case q.method == InMemory:
		for i := range b.Reads {
			b.Reads[i].block()
		}
		return
	case len(b.Reads) == 1 && (q.rings == nil || b.Reads[0].Buffered): // one pread is the cheapest way
		b.Reads[0].block()
		return
	case q.guard == nil:
		_ = q.readDescriptors(b) // each read has its own error
	default: // if the guard has ended, ReadAt reports that
		_ = q.guard.do("read", "", func() error { return q.readDescriptors(b) })
	}
	b.rest = b.rest[:0]
	for i := range b.Reads {
		r := &b.Reads[i]
		if !r.done {
			b.rest = append(b.rest, r)
		}
		r.done = false
	}
	q.Run(&b.spread, &b.rest, len(b.rest))
}

// readDescriptors runs the first two steps. It returns one of the disk's errors, if there were any.
func (q *Queue) readDescriptors(b *Batch) (err error) {
	b.ops = b.ops[:0]
	for i := range b.Reads {
		r := &b.Reads[i]
		if !r.pin() {
			continue
		}
		r.op = uring.Op{FD: r.system.fd, Buf: r.Buf, Off: r.Off}
		if r.Buffered && (q.rings == nil || len(b.Reads) <= fewReads) {
			r.op.Result = r.system.readCached(r.Buf, r.Off)
		}
		if r.op.Result != len(r.Buf) {
			b.ops = append(b.ops, &r.op)
		}
	}
	if q.rings != nil && len(b.ops) > 0 {
		q.rings.read(b)
	}
	for i := range b.Reads {
		r := &b.Reads[i]
		if r.finish(); r.done && r.Err != nil {
			err = r.Err
		}
	}
	return err
}

// pin finds the descriptor below r.File, keeps it open until finish, and reports whether there is one.
func (r *Read) pin() bool {
	for file := r.File; ; {
		switch f := file.(type) {
		case *cachedFile:
			var err error
			if file, err = f.acquire(); err != nil {
				r.N, r.Err, r.done = 0, err, true
				return false
			}
			r.cached = f
		case *guardedFile:
			file = f.File
		case *osFile:
			if f.pin() {
				r.system = f
			}
			return r.system != nil
		default:
			return false
		}
	}
}

// finish takes the result of r.op if it is final, and undoes pin. A bad sector is final, because a drive may take
// seconds for each attempt.
func (r *Read) finish() {
	if r.system != nil {
		switch n := r.op.Result; {
		case n == len(r.Buf):
			r.N, r.Err, r.done = n, nil, true
		case n < 0 && BadMedia(syscall.Errno(-n)):
			r.N, r.Err, r.done = 0, &fs.PathError{Op: "read", Path: r.system.Name(), Err: syscall.Errno(-n)}, true
		}
		r.system.unpin()
	}
	if r.cached != nil {
		r.cached.release(false)
	}
	r.system, r.cached = nil, nil
}

func (r *Read) block() { r.N, r.Err = r.File.ReadAt(r.Buf, r.Off) }

// blockingReads is the Job of the last step.
type blockingReads []*Read

func (b *blockingReads) Do(i int) { (*b)[i].block() }
