package client

import (
	"sync/atomic"
	"testing"

	"rfs/placement"
	"rfs/transport/wire"
)

// Targets of the first release know nothing of pages, and are asked nothing about them before the cluster has version
// 2.
func TestPagesNeedVersion2(t *testing.T) {
	c := small(t)
	var asked atomic.Int32
	for _, s := range c.Stores {
		s.Answer(func(op wire.Op, _ wire.Common, hdr []byte) (wire.Status, []byte, bool) {
			switch op {
			case wire.OpRead:
				if r, err := wire.DecodeRead(hdr); err != nil || r.Flags&wire.FlagPages != 0 {
					asked.Add(1)
				}
			case wire.OpDropped, wire.OpAwait:
				asked.Add(1)
				return wire.StatusOK, wire.AppendCommitReply(nil, nil), true
			}
			return 0, nil, false
		})
	}
	f := create(t, c.client(Config{NoCache: true}), "a") // as if others wrote it
	write(t, f, []byte("bytes"), 0)
	read := func() {
		t.Helper()
		p := make([]byte, 4096)
		n, pages, _ := f.ReadPages(t.Context(), p, 0)
		if string(p[:n]) != "bytes" || pages == nil {
			t.Fatalf("%q, pages %v", p[:n], pages)
		}
		pages.Dropped()
	}
	if read(); asked.Load() != 0 {
		t.Errorf("%d requests that the first release does not know", asked.Load())
	}
	c.Mu.Lock()
	m, err := placement.RaiseVersion(c.Map, placement.Version2)
	c.Map = m
	c.Mu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	if read(); asked.Load() != 2 { // a READ and a DROPPED
		t.Errorf("%d requests about pages, want 2", asked.Load())
	}
}
