package transport

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs/transport/wire"
)

// dialer takes a second for each dial.
type dialer struct{ dials int }

func (d *dialer) Dial(ctx context.Context, _ Addr) (Conn, error) {
	d.dials++
	select {
	case <-time.After(time.Second):
		return &fakeConn{done: make(chan struct{})}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
func (*dialer) Serve(context.Context, net.Listener, Handler) error { return nil }

type fakeConn struct {
	done chan struct{}
	once sync.Once
}

func (c *fakeConn) Call(context.Context, wire.Op, []byte, Buf, Buf) (Reply, error) {
	return Reply{}, nil
}
func (c *fakeConn) Close() error          { c.once.Do(func() { close(c.done) }); return nil }
func (c *fakeConn) Done() <-chan struct{} { return c.done }

func (c *fakeConn) Carrier() string { return "" }

// Callers pass over a line that is broken. One whose peer has refused its key must be dialled again, so it does not
// count as broken.
func TestALineThatHasEndedIsNotBroken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Line
		c, err := l.Conn(t.Context(), new(dialer), Addr{})
		if err != nil || !l.Broken() {
			t.Fatalf("a line without a carrier is not broken: %v", err)
		}
		if _ = c.Close(); l.Broken() {
			t.Error("nobody would dial it again")
		}
	})
}

func TestLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Line
		var d dialer
		a := Addr{Network: "tcp", Address: "a"}
		conns := make(chan Conn, 2)
		for range 2 {
			go func() {
				c, err := l.Conn(t.Context(), &d, a)
				if err != nil {
					t.Error(err)
				}
				conns <- c
			}()
		}
		synctest.Wait()
		// A caller whose context ends first does not wait for the dial.
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		if _, err := l.Conn(ctx, &d, a); !errors.Is(err, context.DeadlineExceeded) {
			t.Error("waits for another's dial:", err)
		}
		first := <-conns
		if second := <-conns; first != second || d.dials != 1 {
			t.Errorf("%d dials for two callers at once", d.dials)
		}
		first.Close()
		again, err := l.Conn(t.Context(), &d, a)
		if err != nil || again == first {
			t.Error("a connection that ended is not dialled again:", err)
		}
		moved, err := l.Conn(t.Context(), &d, Addr{Network: "tcp", Address: "b"})
		if err != nil || moved == again || d.dials != 3 {
			t.Error("the peer moved:", err, d.dials)
		}
		<-again.Done()
		l.Close()
		<-moved.Done()
		if _, err := l.Conn(t.Context(), &d, a); !errors.Is(err, ErrClosed) {
			t.Error("after Close:", err)
		}
	})
}
