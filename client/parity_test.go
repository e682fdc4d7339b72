package client

import (
	"testing"
	"testing/synctest"
	"time"
)

// The parity targets put all writes of a stripe in order. A pool with only one also writes while that is down. A later
// write must still get a higher tag than a short Full version, or that version would hide it.
func TestOrderWithoutParity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const cell = 16 * kib
		c := newModel(t, 2, 1, 64*kib, cell, 3)
		first := create(t, c.client(Config{}), "a")
		write(t, first, randomBytes(1, cell), 0)
		syncFile(t, first)
		l := first.ino.layout
		if err := first.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second) // the COMMITs arrive
		const ahead = 1 << 40   // the first client's clock was fast
		versions := func(shard int, do func(clock *uint64)) {
			_, target := c.Member(l, 0, shard)
			target.Mu.Lock()
			defer target.Mu.Unlock()
			for _, all := range target.Shards {
				for _, v := range all {
					do(&v.Tag.HLC)
				}
			}
		}
		var full uint64
		for shard := range 3 {
			versions(shard, func(clock *uint64) { *clock += ahead; full = *clock })
		}
		parity, _ := c.Member(l, 0, 2)
		c.Kill(parity)
		second := create(t, c.client(Config{}), "a")
		write(t, second, []byte("later"), cell)
		syncFile(t, second)
		var newest uint64
		if versions(1, func(clock *uint64) { newest = max(newest, *clock) }); newest <= full {
			t.Errorf("the later write has the clock %x, and the earlier one %x", newest, full)
		}
	})
}
