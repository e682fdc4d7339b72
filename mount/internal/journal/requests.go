package journal

import (
	"bytes"
	"encoding/binary"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A Request has the start of a request of the kernel, which is all of those that can be repeated. The kernel writes it
// here itself, so no death comes between the read and the record. It stays after its answer: the kernel knows which
// requests it still waits for.
type Request struct {
	Bytes  [448]byte
	Piped  bool  // the request, or all but its first PipedFirst bytes, may still be in the retriever's pipe
	Deaths uint8 // how many processes have died while it was under way
}

// PipedFirst is the size of the kernel's answer to a retrieval, without the pages.
const PipedFirst = 80

// Unique returns the kernel's number of a request.
func Unique(request []byte) uint64 { return binary.NativeEndian.Uint64(request[8:]) }

// Length returns the length of a whole request.
func Length(request []byte) int { return int(binary.NativeEndian.Uint32(request)) }

// Read is read(2) into b[at:], which also fills r.Bytes[at:]. r may be nil.
func (r *Request) Read(fd int, b []byte, at int) (int, error) {
	if r == nil {
		return unix.Read(fd, b[at:])
	}
	split := min(len(r.Bytes), len(b))
	parts := [...]unix.Iovec{{Base: &r.Bytes[at], Len: uint64(split - at)}, {Base: unsafe.SliceData(b[split:]), Len: uint64(len(b) - split)}}
	n, _, errno := unix.Syscall(unix.SYS_READV, uintptr(fd), uintptr(unsafe.Pointer(&parts)), uintptr(len(parts)))
	if errno != 0 {
		return 0, errno
	}
	copy(b[at:at+int(n)], r.Bytes[at:])
	return int(n), nil
}

// SetPiped begins or ends the way of a request through the pipe. r may be nil.
func (r *Request) SetPiped(piped bool) {
	if r == nil {
		return
	}
	if piped {
		clear(r.Bytes[:PipedFirst])
	}
	r.Piped = piped
}

// Requests has a record for each worker that reads, and for each request that waits without one. It may be nil.
type Requests struct {
	table *Table[Request]
	kept  sync.Map // number -> *Request
}

// Take returns a record for a worker. Its memory is locked, since a killed process takes no page fault, and the kernel
// would fail the request.
func (rs *Requests) Take() *Request {
	if rs == nil {
		return nil
	}
	r := rs.table.Add(Request{})
	_ = unix.Mlock(r.Bytes[:]) // without it, only swap takes the page away
	return r
}

// Return undoes Take.
func (rs *Requests) Return(r *Request) {
	if rs != nil {
		rs.table.Remove(r)
	}
}

// Keep records a request until Answered.
func (rs *Requests) Keep(request []byte) {
	if rs == nil {
		return
	}
	var r Request
	copy(r.Bytes[:], request)
	rs.keep(rs.table.Add(r))
}

// keep reports whether the request is new.
func (rs *Requests) keep(r *Request) bool {
	_, had := rs.kept.LoadOrStore(Unique(r.Bytes[:]), r)
	if had {
		rs.table.Remove(r)
	}
	return !had
}

// Answered undoes Keep.
func (rs *Requests) Answered(unique uint64) {
	if rs == nil {
		return
	}
	if r, ok := rs.kept.LoadAndDelete(unique); ok {
		rs.table.Remove(r.(*Request))
	}
}

// SetDeaths sets that field of a request that is kept, and reports whether it still is.
func (rs *Requests) SetDeaths(unique uint64, deaths uint8) bool {
	rs.table.mu.Lock() // so that the record is not used again meanwhile
	defer rs.table.mu.Unlock()
	r, ok := rs.kept.Load(unique)
	if ok {
		r.(*Request).Deaths = deaths
	}
	return ok
}

// A Pending request was read by a dead process, and has no answer.
type Pending struct {
	Bytes  []byte // they may be fewer than its Length
	Deaths uint8  // not counting the last
}

// Pending returns and keeps the requests for which the kernel waits. pipe is the retriever's of the dead process.
func (rs *Requests) Pending(pipe int, waits func(unique uint64) bool) (all []Pending) {
	for _, r := range rs.table.All() {
		if r.Piped {
			_, _ = unix.Read(pipe, r.Bytes[min(Length(r.Bytes[:]), PipedFirst):]) // it may be empty
			r.Piped = false
		}
		if n := Length(r.Bytes[:]); n == 0 || !waits(Unique(r.Bytes[:])) {
			rs.table.Remove(r)
		} else if rs.keep(r) {
			all = append(all, Pending{bytes.Clone(r.Bytes[:min(n, len(r.Bytes))]), r.Deaths})
		}
	}
	return all
}
