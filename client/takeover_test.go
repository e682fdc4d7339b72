package client_test

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"rfs/client"
	"rfs/raftmeta/metatest"
	"rfs/transport"
	"rfs/transport/wire"
)

// lateReads holds READs back until hold is closed.
type lateReads struct {
	once        sync.Once
	taken, hold chan struct{}
}

func (l *lateReads) call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
	if op == wire.OpRead {
		l.once.Do(func() { close(l.taken) })
		<-l.hold
	}
	return send(ctx, op, hdr, src, dst)
}

// A client has bytes that the targets do not have yet, and reads them with others around them. Before the READ
// arrives, another client takes the file over and writes over them: the reader must not lay its own over that.
func TestReadWhileAnotherTakesTheFileOver(t *testing.T) {
	synctest.Test(t, testReadWhileAnotherTakesTheFileOver)
}

func testReadWhileAnotherTakesTheFileOver(t *testing.T) {
	d := newCluster(t)
	l := &lateReads{taken: make(chan struct{}), hold: make(chan struct{})}
	f := createFile(t, newClientWith(t, d, client.Config{Transport: &tap{call: l.call}}), "/taken over")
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
