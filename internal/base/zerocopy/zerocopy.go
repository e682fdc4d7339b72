// Package zerocopy names the two ways in which a read saves the copy from the arena to its caller. The mount chooses
// one, and the client and the transport carry it out.
//
//	Region   a program's buffer    the targets write each cell to its place there
//	Loan     cells of the arena    the caller gets them in place of a copy, and hands them to the kernel
package zerocopy

import (
	"sync"
	"sync/atomic"
)

// A Dest says what a read may do besides filling its buffer. At most one field is set. The zero value allows nothing.
type Dest struct {
	Region *Region // the region that contains the read's buffer
	Loan   *Loan   // passed in empty; if the read adds cells, they hold the bytes instead of the buffer
}

// A Region is a mapping that a program shares with this process, and may change at any time. Its methods may be
// called from any goroutine.
type Region struct {
	Bytes []byte

	failures atomic.Int32
	mu       sync.Mutex
	undo     []func() // guarded by mu
}

// A Conn is a connection whose peer may be able to write to a region without involving the local CPU.
type Conn interface {
	// Expose lets calls lend parts of r as their dst. It reports whether RDMA carries them.
	Expose(r *Region) (rdma bool, err error)
}

// After maxFailures a region is no longer used, because each failure repeats a read. Failures can be permanent: once
// a program punches a hole in the region, it sees other pages than the device does.
const maxFailures = 8

// Fail notes that a device has refused the region, or that bytes in it did not match their checksums.
func (r *Region) Fail() { r.failures.Add(1) }

// Usable reports whether r is a region that has not failed too often.
func (r *Region) Usable() bool { return r != nil && r.failures.Load() < maxFailures }

// OnClose registers f to be called by Close.
func (r *Region) OnClose(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.undo = append(r.undo, f)
}

// Close deregisters the region from all devices. Call it after the last read, and before the memory is unmapped.
func (r *Region) Close() {
	r.mu.Lock()
	undo := r.undo
	r.undo = nil
	r.mu.Unlock()
	for _, f := range undo {
		f()
	}
}

// A Buf is a transport.Buf.
type Buf interface {
	Retain()
	Release()
}

// A Loan is the result of one read, as read-only slices of the arena. It is not safe for concurrent use.
type Loan struct {
	Cells [][]byte // in the file's order; the first and the last may be parts of cells
	bufs  []Buf
}

// Add appends a cell, which lies in b.
func (l *Loan) Add(cell []byte, b Buf) {
	b.Retain()
	l.Cells, l.bufs = append(l.Cells, cell), append(l.bufs, b)
}

// Has reports whether l is a loan with cells.
func (l *Loan) Has() bool { return l != nil && len(l.Cells) > 0 }

// MoveTo copies the cells to p, gives them back, and returns the count of bytes.
func (l *Loan) MoveTo(p []byte) (n int) {
	for _, cell := range l.Cells {
		n += copy(p[n:], cell)
	}
	l.Return()
	return n
}

// Return gives the cells back. l may be nil.
func (l *Loan) Return() {
	if l == nil {
		return
	}
	for _, b := range l.bufs {
		b.Release()
	}
	clear(l.Cells)
	clear(l.bufs)
	l.Cells, l.bufs = l.Cells[:0], l.bufs[:0]
}
