package link

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/transport"
	"rfs/transport/wire"
)

// pull is the state of one Pull under way.
type pull struct {
	next  *pull
	id    uint32
	off   uint32
	dst   []byte
	state pullState
	link  *link
	wake  chan struct{} // wakes Pull

	request *request
	work    Work // on a queue pair: the READ
	copier  copier
	checked bool // dst must have the checksum crc
	crc     uint32
}

type pullState int

const (
	pullIdle    pullState = iota // not assigned to a link
	pullAsked                    // PULL was sent on link
	pullReading                  // a reader or a device writes to dst
	pullDone                     // dst has the payload
)

// Pull copies a range of the client's src. See transport.Request.
//
// If the link breaks, Pull waits until the client resends the request over another link, and continues on that one.
func (r *request) Pull(ctx context.Context, dst transport.Buf, off, n int) error {
	b := bytesOf(dst)
	if off < 0 || n < 0 || off+n > r.srcLen || n > len(b) {
		return fmt.Errorf("%v: pull of %d bytes from %d of %d into %d", r.op, n, off, r.srcLen, len(b))
	}
	if r.inline {
		copy(b[:n], r.body[r.hdrLen+off:])
		return nil
	}
	if n == 0 {
		return nil
	}
	if err := r.reachable(b); err != nil {
		return err
	}
	defer r.ctx.parts.Enter(trace.Network).Leave()
	p := r.newPull(b[:n], off)
	defer r.endPull(p)
	var err error
	for {
		done, l := r.nextStep(p, err != nil)
		switch {
		case done:
			return nil
		case l != nil && l.qp != nil:
			if !l.qp.Post(&p.work) {
				p.Done(&p.work, errHangup)
			}
		case l != nil && r.copyIn(l, p):
			return nil
		case l != nil:
			l.sendRange(wire.TypePull, r.id, wire.Range{Off: p.off, Len: uint32(n), Pull: p.id}, tryWrite)
		}
		select {
		case <-p.wake:
			continue
		case <-ctx.Done():
			err = ctx.Err()
		case <-r.ctx.Done():
			err = r.ctx.Err()
		}
		if r.giveUp(p) {
			return fmt.Errorf("%v: pull of %d bytes: %w", r.op, n, err)
		}
	}
}

func (r *request) newPull(dst []byte, off int) *pull {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.sparePulls
	if p != nil {
		r.sparePulls = p.next
	} else {
		p = &pull{request: r, wake: make(chan struct{}, 1)}
	}
	r.pullID++
	p.id, p.off, p.dst, p.state, p.link = r.pullID, uint32(off), dst, pullIdle, nil
	p.next, r.pulls = r.pulls, p
	return p
}

func (r *request) endPull(p *pull) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for at := &r.pulls; *at != nil; at = &(*at).next {
		if *at == p {
			*at = p.next
			break
		}
	}
	p.dst, p.link = nil, nil
	select {
	case <-p.wake:
	default:
	}
	p.next, r.sparePulls = r.sparePulls, p
}

// nextStep reports whether the pull is done. If it returns a link, the caller must fetch the payload over it. If
// stopping is set, it returns no link.
func (r *request) nextStep(p *pull, stopping bool) (done bool, over *link) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case p.state == pullDone:
		return true, nil
	case p.state != pullIdle || stopping || r.isCancelled || r.link == nil:
		return false, nil
	}
	p.state, p.link = pullAsked, r.link
	if p.link.qp != nil {
		p.state = pullReading
		r.layRead(p)
	}
	return false, p.link
}

// giveUp ends a pull early, and returns when nothing writes to its memory any more. It
// reports false if the payload arrived meanwhile. A reader or device that is writing has
// CancelWait to finish; then its link is torn down.
func (r *request) giveUp(p *pull) bool {
	r.mu.Lock()
	if p.state != pullReading {
		p.state = pullIdle
		p.link = nil
		r.mu.Unlock()
		return true
	}
	l := p.link
	r.mu.Unlock()
	timer := time.NewTimer(r.s.t.cfg.CancelWait)
	defer timer.Stop()
	for {
		select {
		case <-p.wake:
		case <-timer.C:
			l.fail(errors.New("the payload of a cancelled request did not arrive"))
			<-p.wake
		}
		r.mu.Lock()
		state := p.state
		r.mu.Unlock()
		if state != pullReading {
			return state != pullDone
		}
	}
}

// beginData returns the pull that a DATA frame is for, or nil. Until endData the reader may
// write to the pull's memory.
func (r *request) beginData(id wire.RequestID, l *link, rg wire.Range) *pull {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.id != id {
		return nil
	}
	for p := r.pulls; p != nil; p = p.next {
		if p.id == rg.Pull && p.link == l && p.state == pullAsked && p.off == rg.Off && len(p.dst) == int(rg.Len) {
			p.state = pullReading
			return p
		}
	}
	return nil
}

// endData ends the reader's or the device's use of the memory. With an error the pull waits
// for the client's next link.
func (r *request) endData(p *pull, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.state = pullDone
	if err != nil {
		p.state = pullIdle
		if r.link == p.link {
			r.link = nil
		}
	}
	pause.Signal(p.wake)
}
