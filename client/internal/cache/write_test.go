package cache

import (
	"bytes"
	"sync"
	"testing"
)

// A checker lands each buffer in the background, after it has checked that each shard has the bytes of one write.
type checker struct {
	owner
	landing sync.WaitGroup
}

func (c *checker) Send(b *Buffer) {
	c.landing.Go(func() {
		for i := range b.Shards {
			if s := &b.Shards[i]; len(s.Dirty) > 0 {
				if p := s.Bytes(0, b.Layout.Unit); p[0] == 0 || bytes.Count(p, p[:1]) != len(p) {
					c.t.Errorf("shard %d of stripe %d leaves with the bytes of several writes, or of none", i, b.Stripe)
				}
			}
		}
		c.Land(b, nil)
	})
}

// Long writes copy without the lock, while others write, flush, read and discard the same stripes.
func TestLongCopiesMeetOthers(t *testing.T) {
	all, cluster := start(t)
	c := &checker{owner: owner{t: t}}
	l := cluster.Layout
	c.File = all.NewFile(all.cfg.Targets.Object(100, l), c, &c.mu)
	var ranks sync.WaitGroup
	for rank := range 4 {
		ranks.Go(func() {
			p, got := bytes.Repeat([]byte{byte(1 + rank)}, stripeSize), make([]byte, stripeSize)
			for n := range 100 {
				stripe := uint32(1 + n%2)
				c.do(func() {
					for i := range l.K {
						if _, err := c.Put(t.Context(), stripe, i, p, 0, Manner{Long: true}); err != nil {
							t.Error(err)
						}
					}
					if pins, done := c.Pin(3-stripe, 0, got); !done {
						c.Overlay(pins, 3-stripe, 0, got)
					}
					if n%16 == rank {
						c.Discard()
					}
				})
				if err := c.Flush(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
	}
	ranks.Wait()
	if c.landing.Wait(); !c.Clean() {
		t.Error("buffers are left after the last flush")
	}
}
