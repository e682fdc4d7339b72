package client_test

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"rfs/client"
	"rfs/transport"
	"rfs/transport/wire"
)

// lateReads is a transport that holds READs back until hold is closed.
type lateReads struct {
	transport.Transport
	once        sync.Once
	taken, hold chan struct{}
}

func (l *lateReads) carriedBy(t transport.Transport) { l.Transport = t }

func (l *lateReads) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	c, err := l.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return &lateRead{c, l}, nil
}

type lateRead struct {
	transport.Conn
	l *lateReads
}

func (c *lateRead) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if op == wire.OpRead {
		c.l.once.Do(func() { close(c.l.taken) })
		<-c.l.hold
	}
	return c.Conn.Call(ctx, op, hdr, src, dst)
}

// A client has bytes that the targets do not have yet, and reads them with others around them. Before the READ arrives, another client
// takes the file over and writes over them: the reader must not lay its own over that.
func TestReadWhileAnotherTakesTheFileOver(t *testing.T) {
	synctest.Test(t, testReadWhileAnotherTakesTheFileOver)
}

func testReadWhileAnotherTakesTheFileOver(t *testing.T) {
	d := newCluster(t)
	l := &lateReads{taken: make(chan struct{}), hold: make(chan struct{})}
	f := createFile(t, newClientWith(t, d, client.Config{Transport: l}), "/taken over")
	writeAt(t, f, bytes.Repeat([]byte("a"), 4096), 0)
	mustSync(t, f)
	writeAt(t, f, bytes.Repeat([]byte("b"), 1000), 0)
	p := make([]byte, 4096)
	read := make(chan error)
	go func() {
		_, err := f.ReadAt(t.Context(), p, 0)
		read <- err
	}()
	awaitBefore(t, l.taken, read)
	g := openFile(t, newClient(t, d), f.Inode())
	writeAt(t, g, bytes.Repeat([]byte("c"), 3596), 500)
	mustSync(t, g)
	close(l.hold)
	if err := <-read; err != nil {
		t.Fatal(err)
	}
	if want := append(bytes.Repeat([]byte("b"), 500), bytes.Repeat([]byte("c"), 3596)...); !bytes.Equal(p, want) {
		t.Errorf("read %q, %q and %q", p[0], p[700], p[2000])
	}
}
