package transporttest

import (
	"bytes"
	"context"
	"encoding/binary"
	"sync"
	"testing"

	"rfs/transport"
	"rfs/transport/wire"
)

// OnceEach sends writes with payload, and checks that the server applies each exactly once,
// whatever happens to the links.
type OnceEach struct {
	Mem transport.Allocator

	mu      sync.Mutex
	applied map[uint64]int
}

// Serve pulls a write's payload, counts the write and replies.
func (o *OnceEach) Serve(ctx context.Context, r transport.Request) {
	b, err := o.Mem.Get(ctx, r.PayloadLen())
	if err != nil {
		return
	}
	defer b.Release()
	if r.Pull(ctx, b, 0, r.PayloadLen()) != nil {
		return
	}
	o.mu.Lock()
	if o.applied == nil {
		o.applied = map[uint64]int{}
	}
	o.applied[binary.LittleEndian.Uint64(r.Header())]++
	o.mu.Unlock()
	_ = r.Reply(wire.StatusOK, r.Header(), nil, 0)
}

// Run sends the writes over c, several at a time. The test fails if a write fails or is not
// applied exactly once.
func (o *OnceEach) Run(ctx context.Context, t testing.TB, c transport.Conn) {
	t.Helper()
	const writers, writes = 8, 40
	together(writers, func(w int) {
		src, err := o.Mem.Get(ctx, 20_000)
		if err != nil {
			t.Error(err)
			return
		}
		defer src.Release()
		for i := range writes {
			hdr := binary.LittleEndian.AppendUint64(nil, uint64(w*writes+i))
			r, err := c.Call(ctx, opEcho, hdr, src, nil)
			if err != nil || r.Status != wire.StatusOK || !bytes.Equal(r.Header, hdr) {
				t.Errorf("write %d of %d: %+v, %v", i, w, r, err)
				return
			}
		}
	})
	o.mu.Lock()
	defer o.mu.Unlock()
	for id := range uint64(writers * writes) {
		if o.applied[id] != 1 {
			t.Errorf("write %d was applied %d times", id, o.applied[id])
		}
	}
}
