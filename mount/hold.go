package mount

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
)

// A hold sets the kernel's requests aside, for a successor to answer (handover.go). It cannot stop them all at once,
// since a request under way may need later ones: a direct write waits for pages that a READ has locked, and a drop for
// the WRITEs of dirty pages. So requests have ranks, which are held one after the other.
type hold struct {
	near   atomic.Bool         // a handover is near, so the kernel may cache no names
	below  atomic.Int32        // the requests of lower ranks are held
	active [ranks]atomic.Int32 // requests that were read, and are neither answered nor held

	// exempt reports whether the mount itself has caused a request. onHeld is told of each held one, and returns the
	// function to call when it is let go. Both are set before below is raised.
	exempt func(*fuse.InHeader) bool
	onHeld func(request []byte) (leave func())

	mu     sync.Mutex // guards the rest, and the changes of below
	held   [][]byte
	leaves []func()
	waits  map[*call]bool // calls that may wait for ever; true once they are postponed
}

const (
	rankCall      = iota // no other request needs it
	rankPages            // it may keep pages from being dropped
	rankWriteBack        // it has the stores into a mapping
	ranks
)

func rankOf(request []byte) int32 {
	switch op := header(request).Opcode; {
	case op == opRead || op == opWrite:
		in := asIO(request)
		if isMappedWrite(&in) {
			return rankWriteBack
		}
		if in.ReadFlags&fuse.READ_LOCKOWNER == 0 { // WRITE_LOCKOWNER is the same bit
			return rankPages
		}
	case op == opRelease || truncates(request):
		return rankPages
	}
	return rankCall
}

// truncates reports whether a request sets a file's size. The kernel writes none of its pages back meanwhile.
func truncates(request []byte) bool {
	p := unsafe.Pointer(unsafe.SliceData(request))
	switch header(request).Opcode {
	case opSetattr:
		return (*fuse.SetAttrIn)(p).Valid&fuse.FATTR_SIZE != 0
	case opOpen:
		return (*fuse.OpenIn)(p).Flags&unix.O_TRUNC != 0
	}
	return false
}

// begin counts a request that was read, and returns its rank for end.
func (h *hold) begin(request []byte) int32 {
	rank := rankOf(request)
	h.active[rank].Add(1)
	return rank
}

func (h *hold) end(rank int32) { h.active[rank].Add(-1) }

// takes keeps a copy of a request if its rank is held, and reports whether it has.
func (h *hold) takes(request []byte, rank int32) bool {
	if rank >= h.below.Load() {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if rank >= h.below.Load() || h.exempt(header(request)) {
		return false
	}
	h.held, h.leaves = append(h.held, bytes.Clone(request)), append(h.leaves, h.onHeld(request))
	return true
}

// raise holds the requests up to a rank from now on.
func (h *hold) raise(rank int32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.below.Store(rank + 1)
}

// lift ends the hold, and returns its requests.
func (h *hold) lift() (held [][]byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.below.Store(0)
	for _, leave := range h.leaves {
		leave()
	}
	held, h.held, h.leaves = h.held, nil, nil
	return held
}

func (h *hold) requests() [][]byte {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.held
}

// isIdle reports whether no request up to a rank is under way.
func (h *hold) isIdle(rank int32) bool {
	for i := range rank + 1 {
		if h.active[i].Load() > 0 {
			return false
		}
	}
	return true
}

// postponed is a pseudo-status, which tells the worker that the request has had no effect, and is to be held.
const postponed = answered + 1

// beginWait notes a call that may wait for ever, and can be repeated.
func (h *hold) beginWait(c *call) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.waits == nil {
		h.waits = map[*call]bool{}
	}
	h.waits[c] = false
}

// endWait undoes beginWait, and reports whether the call was cancelled in order to be held.
func (h *hold) endWait(c *call) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	defer delete(h.waits, c)
	return h.waits[c]
}

// postponeWaits cancels these calls once they are the last of rankCall. By then no INTERRUPT is on its way to them, which
// the kernel would not send again.
func (h *hold) postponeWaits() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if int(h.active[rankCall].Load()) > len(h.waits) {
		return
	}
	for c := range h.waits {
		if w := c.waits.Load(); w != nil && time.Since(c.began) > watchAfter {
			h.waits[c] = true
			w.cancel()
		}
	}
}

// replay answers requests that were held. They were all under way at once, so their order does not matter.
func (d *device) replay(requests [][]byte) {
	var forgets [][]byte // they never wait, and may be many
	d.mu.Lock()
	defer d.mu.Unlock()
	if pause.IsOver(d.ended) {
		return
	}
	for _, r := range requests {
		if d.hold.begin(r); isForget(r) {
			forgets = append(forgets, r)
		} else {
			d.workers.Go(func() { d.newWorker().replay(r) })
		}
	}
	d.workers.Go(func() { d.newWorker().replay(forgets...) })
}

func isForget(request []byte) bool {
	return header(request).Opcode == opForget || header(request).Opcode == opBatchForget
}

func (w *worker) replay(requests ...[]byte) {
	for _, r := range requests {
		w.in, w.rank = r, rankOf(r)
		if unique := header(r).Unique; w.answerOrHold() {
			w.d.requests.Answered(unique)
		}
	}
}

// stopReading keeps all workers from reading the device, and the kernel from owing them a retrieval. The caller calls
// end with whether a successor reads from now on, which makes serve return.
func (d *device) stopReading() (end func(passed bool)) {
	r := &d.retriever
	r.turn.Lock()
	r.gate.Lock()
	return func(passed bool) {
		defer r.turn.Unlock()
		defer r.gate.Unlock()
		if r.passed = passed; passed {
			_ = d.file.SetReadDeadline(time.Unix(1, 0)) // wakes the listener, unless the device is closed
		}
	}
}

var errPassed = errors.Join(errors.New("a successor has the device"), unix.ENODEV)
