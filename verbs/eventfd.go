package verbs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// eventFD waits in Go's netpoller for a descriptor of libibverbs. It uses a duplicate, because both the os.File and
// the library close their descriptor.
type eventFD struct {
	f      *os.File
	raw    syscall.RawConn
	closed atomic.Bool

	// These fields belong to the waiting goroutine.
	ready     func() bool
	readEvent func() error
	unread    bool // there may be events from before the last wait
	err       error
	try       func(uintptr) bool

	mu    sync.Mutex // guards the fields below
	bound context.Context
	stop  func() bool
}

func newEventFD(fd int, name string) (*eventFD, error) {
	dup, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("verbs: duplicate the descriptor of the %s: %w", name, err)
	}
	// Both descriptors share the flag, so the library's reads become non-blocking too.
	if err := unix.SetNonblock(dup, true); err != nil {
		unix.Close(dup)
		return nil, fmt.Errorf("verbs: %s: %w", name, err)
	}
	e := &eventFD{f: os.NewFile(uintptr(dup), name)}
	if err = e.f.SetReadDeadline(time.Time{}); err == nil {
		e.raw, err = e.f.SyscallConn()
	}
	if err != nil {
		e.f.Close()
		return nil, fmt.Errorf("verbs: wait for the %s: %w", name, err)
	}
	e.try = func(uintptr) bool {
		if ready := e.ready; ready != nil {
			e.ready = nil
			for e.unread && e.readEvent() == nil {
			}
			e.unread = ready()
			return e.unread
		}
		e.err = e.readEvent()
		return !errors.Is(e.err, syscall.EAGAIN) && !errors.Is(e.err, syscall.EINTR)
	}
	return e, nil
}

// wait calls readEvent whenever the descriptor is readable, until the result is not EAGAIN.
//
// If ready is not nil, wait calls it first, and returns at once if it reports true. Any event after that call wakes
// wait, so it can go to sleep without trying a read.
func (e *eventFD) wait(ctx context.Context, ready func() bool, take func() error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	e.bind(ctx)
	e.ready, e.readEvent, e.err = ready, take, nil
	err := e.raw.Read(e.try)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		e.unread = true // the queue stays armed
		return cmp.Or(ctx.Err(), err)
	case err != nil && e.closed.Load(): // the error of a RawConn is not os.ErrClosed
		return ErrClosed
	}
	return cmp.Or(err, e.err)
}

// bind arranges for the cancellation of ctx to interrupt wait. A poller passes the same context each time, so the
// set-up happens only once.
func (e *eventFD) bind(ctx context.Context) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.bound == ctx {
		return
	}
	if e.stop != nil {
		e.stop()
	}
	e.bound, e.stop = ctx, nil
	_ = e.f.SetReadDeadline(time.Time{}) // fails only if the file is closed; then the read fails too
	if ctx.Done() == nil {
		return
	}
	e.stop = context.AfterFunc(ctx, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		if e.bound == ctx {
			_ = e.f.SetReadDeadline(time.Unix(1, 0))
		}
	})
}

// close ends the wait with ErrClosed, and returns when nobody uses the descriptor any more.
func (e *eventFD) close() {
	e.mu.Lock()
	if e.stop != nil {
		e.stop()
	}
	e.mu.Unlock()
	e.closed.Store(true)
	e.f.Close()
}
