package transport

import (
	"context"
	"fmt"
	"sync"

	"rfs/internal/carrier"
)

// A Line is a connection to one peer that many callers share. It is dialled when one of
// them first needs it, and again when it has ended for good or the peer's address changed.
// The zero value is ready. Its methods may be called from any goroutine.
type Line struct {
	mu      sync.Mutex
	conn    Conn
	addr    Addr
	dialing chan struct{} // closed when the dial under way ends; nil: there is none
	closed  bool
}

// Conn returns the connection to addr, and dials it with t if necessary. While another
// caller is dialling, Conn waits for that, until ctx ends.
func (l *Line) Conn(ctx context.Context, t Transport, addr Addr) (Conn, error) {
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

// Broken reports whether the peer has hung up, so that calls wait until it can be dialled again. Not all connections tell.
func (l *Line) Broken() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return carrier.Of(l.conn) == ""
}

// claim returns the connection if it is usable, or else a channel to wait on while another
// caller dials. If it returns neither, the caller must dial.
func (l *Line) claim(addr Addr) (Conn, <-chan struct{}, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil, nil, ErrClosed
	}
	if l.conn != nil && l.addr == addr {
		select {
		case <-l.conn.Done():
		default:
			return l.conn, nil, nil
		}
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
	var old Conn
	switch {
	case err != nil:
	case l.closed:
		old, conn, err = conn, nil, ErrClosed
	default:
		old, l.conn, l.addr = l.conn, conn, addr
	}
	l.mu.Unlock()
	if old != nil { // without mu: Close sends frames, whose header fields come from the owner
		_ = old.Close()
	}
	return conn, err
}

// Close ends the connection. Later calls of Conn fail with ErrClosed.
func (l *Line) Close() {
	l.mu.Lock()
	l.closed = true
	conn := l.conn
	l.conn = nil
	l.mu.Unlock()
	if conn != nil {
		_ = conn.Close()
	}
}

// Lines are the connections to many peers, by address.
type Lines struct {
	T Transport

	mu     sync.Mutex
	to     map[Addr]*Line
	closed bool
}

// Conn returns the connection to addr, as Line.Conn does.
func (ls *Lines) Conn(ctx context.Context, addr Addr) (Conn, error) {
	ls.mu.Lock()
	l := ls.to[addr]
	if l == nil {
		if ls.to == nil {
			ls.to = make(map[Addr]*Line)
		}
		l = &Line{closed: ls.closed}
		ls.to[addr] = l
	}
	ls.mu.Unlock()
	return l.Conn(ctx, ls.T, addr)
}

// Close ends all connections. Later calls of Conn fail with ErrClosed.
func (ls *Lines) Close() {
	ls.mu.Lock()
	ls.closed = true
	to := ls.to
	ls.to = nil
	ls.mu.Unlock()
	for _, l := range to {
		l.Close()
	}
}
