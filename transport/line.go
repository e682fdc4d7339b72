package transport

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"rfs/internal/base/carrier"
	"rfs/internal/observe/trace"
)

// A Line is a connection to one peer that many callers share. It is dialled when one of
// them first needs it, and again when it has ended for good or the peer's address changed.
// The zero value is ready. Its methods may be called from any goroutine.
type Line struct {
	now atomic.Pointer[dialled] // the current connection, or nil; changed with mu held

	mu      sync.Mutex
	dialing chan struct{} // closed when the dial under way ends; nil: there is none
	closed  bool
}

type dialled struct {
	conn Conn
	addr Addr
}

// usable returns the connection if it leads to addr and has not ended, and nil otherwise.
func (l *Line) usable(addr Addr) Conn {
	d := l.now.Load()
	if d == nil || d.addr != addr {
		return nil
	}
	select {
	case <-d.conn.Done():
		return nil
	default:
		return d.conn
	}
}

// Conn returns the connection to addr, and dials it with t if necessary. While another
// caller is dialling, Conn waits for that, until ctx ends.
func (l *Line) Conn(ctx context.Context, t Transport, addr Addr) (Conn, error) {
	if conn := l.usable(addr); conn != nil {
		return conn, nil
	}
	defer trace.WaitIn(ctx, trace.Network, addr.Address).End()
	for {
		conn, wait, err := l.claim(addr)
		switch {
		case conn != nil || err != nil:
			return conn, err
		case wait == nil:
			return l.dial(ctx, t, addr)
		}
		select {
		case <-wait:
		case <-ctx.Done():
			return nil, fmt.Errorf("dial %v: %w", addr, context.Cause(ctx))
		}
	}
}

// Broken reports whether the connection currently has no link, so that calls would wait for a redial. Not every
// transport can tell. It is false for a connection that has ended for good, since the next call of Conn replaces that.
func (l *Line) Broken() bool {
	d := l.now.Load()
	return d != nil && l.usable(d.addr) != nil && carrier.Of(d.conn) == ""
}

// claim returns the connection if it is usable, or else a channel to wait on while another
// caller dials. If it returns neither, the caller must dial.
func (l *Line) claim(addr Addr) (Conn, <-chan struct{}, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, nil, ErrClosed
	}
	if conn := l.usable(addr); conn != nil {
		return conn, nil, nil
	}
	if l.dialing != nil {
		return nil, l.dialing, nil
	}
	l.dialing = make(chan struct{})
	return nil, nil, nil
}

func (l *Line) dial(ctx context.Context, t Transport, addr Addr) (Conn, error) {
	conn, err := t.Dial(ctx, addr)
	l.mu.Lock()
	close(l.dialing)
	l.dialing = nil
	var old *dialled
	switch {
	case err != nil:
	case l.closed:
		old, conn, err = &dialled{conn: conn}, nil, ErrClosed
	default:
		old = l.now.Swap(&dialled{conn, addr})
	}
	l.mu.Unlock()
	if old != nil { // not under mu: Close sends frames, which calls back into the Line's owner
		_ = old.conn.Close()
	}
	return conn, err
}

// Close ends the connection. Later calls of Conn fail with ErrClosed.
func (l *Line) Close() {
	l.mu.Lock()
	l.closed = true
	d := l.now.Swap(nil)
	l.mu.Unlock()
	if d != nil {
		_ = d.conn.Close()
	}
}

// Lines are the connections to many peers, by address.
type Lines struct {
	T Transport

	to     sync.Map // the *Line of each Addr
	closed atomic.Bool
}

// Conn returns the connection to addr, as Line.Conn does.
func (ls *Lines) Conn(ctx context.Context, addr Addr) (Conn, error) {
	l, ok := ls.to.Load(addr)
	if !ok {
		l, _ = ls.to.LoadOrStore(addr, new(Line))
	}
	if ls.closed.Load() { // Close may have missed a new line
		return nil, ErrClosed
	}
	return l.(*Line).Conn(ctx, ls.T, addr)
}

// Close ends all connections. Later calls of Conn fail with ErrClosed.
func (ls *Lines) Close() {
	ls.closed.Store(true)
	for _, l := range ls.to.Range {
		l.(*Line).Close()
	}
}
