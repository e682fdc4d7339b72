package rfsclient

import (
	"errors"
	"io"
	"math/bits"
	"syscall"

	"rfs/internal/mountapi/ring"
)

const (
	// depth limits how many requests of a batch are in flight.
	depth = 256
	// The stage of a lane grows from minStage to maxStage bytes. One request uses at most maxStaged bytes of it.
	minStage, maxStage, maxStaged = 64 << 10, 8 << 20, 1 << 20
)

// A lane is a ring that serves one batch at a time. Buffers outside shared memory are copied through its stage, a
// shared bounce buffer.
type lane struct {
	*ring.Ring
	of    *Ring
	slots [depth]slot
	free  []uint64 // indexes of free slots; a slot's index is the tag of its requests

	stage  *ring.Region // nil until it is needed
	staged int          // number of slots that use the stage
	filled int          // end of the used part of the stage
}

// A slot carries out one IO as a sequence of requests.
type slot struct {
	busy    bool
	io      int // the IO's index in the batch
	request ring.Request
	window  []byte // its part of the stage, or nil
	rebound bool
}

// newLane returns nil if the mount refuses another ring.
func newLane(r *Ring) *lane {
	shared, err := r.session.NewRing(depth)
	if err != nil {
		return nil
	}
	l := &lane{Ring: shared, of: r}
	for tag := range uint64(depth) {
		l.free = append(l.free, tag)
	}
	return l
}

func (l *lane) close() error {
	if l.stage == nil {
		return l.Close()
	}
	return errors.Join(l.Close(), l.stage.Close())
}

// run carries out a batch. If the mount ends the session, run returns the IOs that it has not started.
func (l *lane) run(ios []IO) []IO {
	for next := 0; ; {
		for next < len(ios) && len(l.free) > 0 && l.begin(ios, next) {
			next++
		}
		n := l.Pending()
		if n == 0 {
			return nil
		}
		if next < len(ios) {
			n = (n + 3) / 4 // the others keep the mount busy while the ring is filled again
		}
		l.Submit()
		err := l.Wait(n)
		for c, ok := l.Next(); ok; c, ok = l.Next() {
			l.complete(&ios[l.slots[c.Tag].io], c)
		}
		if err != nil {
			l.abandon(ios)
			return ios[next:]
		}
	}
}

// begin adds the first request of an IO, or carries it out through the kernel. It returns false if the IO has to wait
// for the stage.
func (l *lane) begin(ios []IO, i int) bool {
	x := &ios[i]
	var b binding
	if x.File != nil && x.Offset >= 0 && len(x.Buf) > 0 {
		b = l.of.bindingOf(x.File, 0)
	}
	if b.number == 0 || b.appends && x.Write {
		x.byKernel()
		return true
	}
	s := slot{busy: true, io: i}
	region, at := l.of.bufferOf(x.Buf)
	if region == nil {
		n := min(len(x.Buf), maxStaged)
		if l.staged == 0 && !l.resetStage(ios[i:]) {
			x.byKernel()
			return true
		}
		if region, at = l.stage, l.filled; at+n > len(region.Bytes) {
			return false
		}
		s.window, l.filled, l.staged = region.Bytes[at:at+n], at+n, l.staged+1
	}
	tag := l.free[len(l.free)-1]
	s.request = ring.Request{Tag: tag, Op: ring.Read, File: b.number, Region: region.ID, At: uint64(at)}
	if x.Write {
		s.request.Op = ring.Write
	}
	if i == len(ios)-1 {
		s.request.Flags = ring.Last
	}
	l.slots[tag], l.free = s, l.free[:len(l.free)-1]
	l.add(x, &l.slots[tag])
	return true
}

// resetStage empties the stage, and grows it to fit the next IOs. It reports whether the stage is usable.
func (l *lane) resetStage(ios []IO) bool {
	size := 0
	for i := range ios[:min(len(ios), depth)] {
		size += min(len(ios[i].Buf), maxStaged)
	}
	size, l.filled = 1<<bits.Len(uint(min(max(size, minStage), maxStage)-1)), 0
	if l.stage != nil && len(l.stage.Bytes) >= size {
		return true
	}
	larger, err := l.of.session.NewRegion(size)
	if err != nil {
		return l.stage != nil && len(l.stage.Bytes) >= min(len(ios[0].Buf), maxStaged)
	}
	if l.stage != nil {
		_ = l.stage.Close() // on failure it is freed with the session
	}
	l.stage = larger
	return true
}

// add adds the request for the next bytes of an IO.
func (l *lane) add(x *IO, s *slot) {
	rest := x.Buf[x.N:]
	n := min(len(rest), ring.MaxLength)
	if s.window != nil {
		if n = min(n, len(s.window)); x.Write {
			copy(s.window, rest)
		}
	}
	s.request.Offset, s.request.Length = uint64(x.Offset)+uint64(x.N), uint32(n)
	l.Add(s.request)
}

// complete handles the result of a request. It queues the IO's next request, or frees its slot if the IO is done.
func (l *lane) complete(x *IO, c ring.Completion) {
	s := &l.slots[c.Tag]
	if l.advance(x, s, c) {
		s.request.Flags = 0
		l.add(x, s)
		return
	}
	if s.busy, l.free = false, append(l.free, c.Tag); s.window != nil {
		l.staged--
	}
}

// advance reports whether the IO needs another request.
func (l *lane) advance(x *IO, s *slot, c ring.Completion) bool {
	switch result := c.Result; {
	case result == ring.Unbound && !s.rebound:
		if s.request.File, s.rebound = l.of.bindingOf(x.File, s.request.File).number, true; s.request.File != 0 {
			return true
		}
		x.byKernel()
	case c.SentBack() || result == 0 && x.Write:
		x.byKernel()
	case result < 0:
		x.fail(syscall.Errno(-result))
	default:
		if s.window == nil {
			s.request.At += uint64(result)
		} else if !x.Write {
			copy(x.Buf[x.N:], s.window[:result])
		}
		if x.N += int(result); !x.Write && result < int64(s.request.Length) {
			x.Err = io.EOF
		}
		return x.Err == nil && x.N < len(x.Buf)
	}
	return false
}

// abandon finishes the IOs in flight by system calls, after the mount has ended the session. No lane is used after
// that.
func (l *lane) abandon(ios []IO) {
	l.of.ended.Store(true)
	for i := range l.slots {
		if s := &l.slots[i]; s.busy {
			ios[s.io].byKernel()
		}
	}
}
