package mount

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/mount/internal/journal"
	"rfs/mount/internal/pinned"
)

// A retriever gets references to pages in the kernel's cache. The kernel answers FUSE_NOTIFY_RETRIEVE with a request
// that carries the pages. read(2) would copy them, but splice(2) puts the pages themselves into a pipe. Any worker may
// receive that request, so all workers read through the pipe while a retrieval is pending.
//
// The kernel splices nothing unless the longest request would fit into the pipe. With a smaller pipe the retriever
// only counts pages, and ownFiles get the references.
type retriever struct {
	// maxPages is how many pages fit into the pipe beside a header. The kernel would fail a request with more, and
	// each part of a writev(2) counts as a page, however short it is.
	maxPages int
	fits     bool       // every request fits into the pipe
	copies   *copies    // sees each request before a later retrieval returns; nil from Linux 6.16 on
	turn     sync.Mutex // is held for the whole of a retrieval

	gate   sync.RWMutex // workers hold it for reading while they read a request
	wanted *retrieval   // guarded by gate
	passed bool         // a successor reads the device; changed under turn and gate

	piping sync.Mutex // guards the pipe, which is empty between two requests
	pipe   pinned.Pipe
}

// ownRetrievals tells this process's retrievals from the last one of a dead predecessor. It is far above the kernel's
// numbers of requests.
var ownRetrievals = rand.Uint64() | 1<<63

func isRetrieved(request []byte) bool {
	return header(request).Opcode == opNotifyReply && header(request).Unique == ownRetrievals
}

func header(request []byte) *fuse.InHeader {
	return (*fuse.InHeader)(unsafe.Pointer(unsafe.SliceData(request)))
}

type retrieval struct {
	to   *pinned.Pipe // nil: the bytes are only counted
	done chan struct{}
	n    int
	err  error

	expected []byte // if to is nil, the bytes are compared with these
	differs  bool
}

// open creates the largest pipe that it can. The longest WRITE plus its header needs a pipe of 512 pages, which
// requires CAP_SYS_RESOURCE or an fs.pipe-max-size above the default.
func (r *retriever) open() (err error) {
	for size := 2 * MaxIO / pageSize * unix.Getpagesize(); size >= max(128<<10, 16*unix.Getpagesize()); size /= 2 {
		if r.pipe, err = pinned.NewPipe(size); err == nil {
			r.maxPages = size/unix.Getpagesize() - 1
			break
		}
	}
	return err
}

// retrieve implements pinned.Config.Retrieve.
func (d *device) retrieve(ino rfs.InodeID, off int64, n int, to *pinned.Pipe) (int, error) {
	return d.request(ino, off, n, &retrieval{to: to})
}

// compare implements buffered.compare.
func (d *device) compare(ino rfs.InodeID, off int64, data []byte) (n int, differs bool) {
	want := &retrieval{expected: data}
	n, err := d.request(ino, off, len(data), want)
	return n, err == nil && want.differs
}

func (d *device) request(ino rfs.InodeID, off int64, n int, want *retrieval) (int, error) {
	r := &d.retriever
	want.done = make(chan struct{})
	r.turn.Lock()
	defer r.turn.Unlock()
	if r.passed {
		return 0, errPassed
	}
	r.await(want)
	defer r.await(nil)
	var m struct {
		head fuse.OutHeader
		body fuse.NotifyRetrieveOut
	}
	const size = unsafe.Sizeof(m)
	m.head.Length, m.head.Status = uint32(size), -fuse.NOTIFY_RETRIEVE_CACHE
	m.body = fuse.NotifyRetrieveOut{NotifyUnique: ownRetrievals, Nodeid: uint64(ino), Offset: uint64(off), Size: uint32(min(n, d.maxRetrieve))}
	if err := d.notify(unsafe.Slice((*byte)(unsafe.Pointer(&m)), size)); err != nil {
		return 0, fmt.Errorf("retrieve pages of %v: %w", ino, err)
	}
	d.relieve()
	select {
	case <-want.done:
		return want.n, want.err
	case <-d.ended:
		return 0, unix.ENODEV
	}
}

func (r *retriever) await(want *retrieval) {
	r.gate.Lock()
	defer r.gate.Unlock()
	r.wanted = want
}

// read reads the next request, other than the answer to a retrieval, and returns its length and its rank. It does not
// wait.
func (d *device) read(b []byte, record *journal.Request) (n int, rank int32, err error) {
	r := &d.retriever
	r.gate.RLock()
	defer r.gate.RUnlock()
	if r.passed {
		return 0, 0, errPassed
	}
	if n, err = r.next(d.fd, b, record); err != nil {
		return 0, 0, err
	}
	if r.copies != nil {
		r.copies.begin(asIO(b[:n]))
	}
	return n, d.hold.begin(b[:n]), nil
}

func (r *retriever) next(device int, b []byte, record *journal.Request) (int, error) {
	if r.wanted == nil {
		return record.Read(device, b, 0)
	}
	if r.wanted.to == nil {
		n, err := record.Read(device, b, 0)
		if err != nil || !isRetrieved(b) {
			return n, err
		}
		got := b[unsafe.Sizeof(fuse.NotifyRetrieveIn{}):n]
		r.wanted.n, r.wanted.differs = len(got), !bytes.HasPrefix(r.wanted.expected, got)
		close(r.wanted.done)
		return record.Read(device, b, 0)
	}
	r.piping.Lock()
	defer r.piping.Unlock()
	record.SetPiped(true)
	defer record.SetPiped(false)
	size := min(len(b), (r.maxPages+1)*unix.Getpagesize()) // a BATCH_FORGET fills all of it
	n, err := unix.Splice(device, nil, r.pipe.In, nil, size, unix.SPLICE_F_NONBLOCK)
	if err != nil {
		return 0, err
	}
	head, err := record.Read(r.pipe.Out, b[:journal.PipedFirst], 0)
	if err != nil {
		return 0, err
	}
	if isRetrieved(b) {
		r.deliver(b[head:n])
		return record.Read(device, b, 0)
	}
	_, err = record.Read(r.pipe.Out, b[:n], head)
	return int(n), err
}

// deliver moves len(spare) bytes of retrieved pages to the requester's pipe. If they do not all fit, it reads the rest
// into spare, so that the retriever's own pipe ends up empty.
func (r *retriever) deliver(spare []byte) {
	want := r.wanted
	defer close(want.done)
	if want.n, want.err = r.pipe.MoveTo(want.to, len(spare)); want.n < len(spare) {
		_, err := unix.Read(r.pipe.Out, spare)
		want.err = errors.Join(want.err, err)
	}
}
