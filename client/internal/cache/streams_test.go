package cache

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client/internal/stripeio"
)

var half = strings.Repeat("x", stripeSize/2)

// wantFree checks how many stripes of Memory.Streams are free.
func wantFree(t *testing.T, c *Cache, stripes int64) {
	t.Helper()
	pool, n := c.cfg.Memory.Streams, int64(0)
	for pool.TryAcquire(stripeSize) {
		n++
	}
	if pool.Release(n * stripeSize); n != stripes {
		t.Fatalf("streams have left %d stripes, want %d", n, stripes)
	}
}

// More streams than the fixed budget has stripes for keep their half-filled stripes. Their memory goes back when these
// are launched.
func TestStreamsFillTheirStripes(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.how = Manner{Long: true, InOrder: true}
		for _, in := range []int64{0, stripeSize / 2} {
			for stripe := range uint32(16) {
				if len(o.put(stripe, in, half)) == 0 {
					t.Fatalf("stream %d waits", stripe)
				}
			}
		}
		o.wantTries(0)
		wantFree(t, c, 0)
		o.do(o.LaunchAll)
		wantFree(t, c, 16)

		wrote := o.put(16, 0, half)
		for range 4 {
			if len(wrote) > 0 {
				t.Fatalf("a stream has begun a stripe while %d are in flight", len(o.sent))
			}
			o.land(nil)
		}
		if len(wrote) == 0 {
			t.Fatal("a stream waits, though the stripes in flight fit the fixed budget")
		}
	})
}

// Writes at random stay within the fixed budget, and evict each other, not the older stripe of a stream.
func TestRandomWritesLeaveStreamsAlone(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.how = Manner{Long: true, InOrder: true}
		o.put(100, 0, half)
		o.how.InOrder = false
		for stripe := range uint32(13) {
			o.put(stripe, 0, half)
		}
		wantFree(t, c, 15)
		if o.wantTries(1); o.sent[0].Stripe != 0 {
			t.Fatalf("stripe %d was launched", o.sent[0].Stripe)
		}
		o.land(nil)
	})
}

// The refused stripes of streams leave the fixed budget to other files, which thus need not drop them.
func TestRefusedStreamsStayApart(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.how = Manner{Long: true, InOrder: true}
		for stripe := range uint32(16) {
			o.put(stripe, 0, half)
		}
		o.do(o.LaunchAll)
		for range 16 {
			o.land(rfs.ErrNoSpace)
		}
		other := open(t, c, o.layout)
		if wrote := other.put(0, 0, half); len(wrote) == 0 || <-wrote != nil || o.Lost.Count > 0 {
			t.Fatalf("another file got no memory, or %d stripes were dropped for it", o.Lost.Count)
		}
		o.do(o.Discard)
		wantFree(t, c, 16)
	})
}

// Streams beyond the memory wait for their turn, and all stripes leave whole.
func TestStreamsTakeTurns(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.how = Manner{Long: true, InOrder: true}
		const apart, turns, streams = 16, 8, 40
		var first [streams]<-chan error
		for i := range first {
			first[i] = o.put(uint32(i), 0, half)
		}
		for i := apart; i < streams; i++ {
			if len(first[i]) == 0 || i+turns < streams && len(first[i+turns]) > 0 {
				t.Fatalf("stream %d has no turn, or stream %d has one", i, i+turns)
			}
			o.put(uint32(i), stripeSize/2, half)
			o.wantTries(0)
			o.do(func() { o.Launch(o.Dirty(uint32(i))) })
			o.land(nil)
			time.Sleep(turnPatience / 2)
		}
	})
}

// Streams that wait for each other go on without a turn.
func TestStreamsInStepDoNotWait(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.how = Manner{Long: true, InOrder: true}
		for stripe := range uint32(24) {
			o.put(stripe, 0, half)
		}
		late := o.put(24, 0, half)
		if len(late) > 0 {
			t.Fatal("a stream did not wait for its turn")
		}
		time.Sleep(turnPatience)
		if synctest.Wait(); len(late) == 0 || len(o.put(25, 0, half)) == 0 {
			t.Fatal("streams wait for others that stand still")
		}
	})
}

// A reader is a stream that reads a quarter of a stripe at a time.
type reader struct {
	Stream
	t   *testing.T
	off int64
}

func newReaders(t *testing.T, o *owner, n int) (all []*reader) {
	for range n {
		r := &reader{t: t}
		r.Init(o.File)
		r.run = run{Span: Span{0, rfs.BlockSize}, earned: r.limit()} // it has earned its window
		r.credit.Store(r.limit())
		t.Cleanup(r.Drop)
		all = append(all, r)
	}
	return all
}

// read reports whether the next bytes were read ahead.
func (r *reader) read() bool {
	r.Advance(r.off, stripeSize/4, 100*stripeSize, true)
	synctest.Wait()
	stripe, in := r.file.layout.Stripe(r.off)
	r.off += stripeSize / 4
	hit, _ := r.Read(r.t.Context(), stripe, in, make([]byte, stripeSize/4), nil, func() (stripeio.Expected, bool) { return stripeio.Expected{}, true })
	return hit
}

// Readers in step never lose a stripe that they are in, however slowly they go. With memory for a stripe each, all
// reads are hits.
func TestReadersKeepTheirStripes(t *testing.T) {
	for _, n := range []int{16, 40} {
		story(t, func(t *testing.T, c *Cache, o *owner) {
			readers, had := newReaders(t, o, n), make([]bool, n)
			for round := range 16 {
				for i, r := range readers {
					kept := r.find(r.off) != nil
					hit := r.read()
					if !hit && n == 16 || round%4 > 0 && had[i] && (!hit || !kept) {
						t.Fatalf("reader %d of %d has missed in round %d", i, n, round)
					}
					had[i] = hit
					time.Sleep(leastIdle)
				}
			}
		})
	}
}

// Fast readers that want more than the fixed share leave a slow one its stripe of Memory.Streams.
func TestFastReadersLeaveSlowOnesAlone(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		readers := newReaders(t, o, 9)
		fast, slow := readers[:8], readers[8]
		for round := range 40 {
			for _, r := range fast {
				r.read()
			}
			if round == 0 {
				slow.read()
			}
			time.Sleep(leastIdle / 4)
		}
		if slow.find(0) == nil {
			t.Fatal("the slow reader has lost its stripe")
		}
	})
}

// Readers that have stopped leave their memory to a new one, and give that of streams back.
func TestIdleReadersGiveWay(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		readers := newReaders(t, o, 32)
		for _, r := range readers[:30] {
			r.read()
		}
		if readers[30].read() {
			t.Fatal("a reader has taken the stripe of a busy one")
		}
		if time.Sleep(2 * firstIdle); !readers[31].read() {
			t.Fatal("idle readers keep their stripes from a new one")
		}
		time.Sleep(abandoned)
		c.WriteBehind()
		wantFree(t, c, 16)
	})
}

// Readers with long reads get memory of Memory.Streams only while they have a long way to go.
func TestLongReadsTakeMemoryForLongFiles(t *testing.T) {
	for stripes, all := range map[int64]bool{longWay: false, longWay + 1: true} {
		story(t, func(t *testing.T, c *Cache, o *owner) {
			got := 0
			for _, r := range newReaders(t, o, 16) {
				r.run.long = true
				r.Advance(0, stripeSize/4, stripes*stripeSize, true)
				if synctest.Wait(); !r.find(0).failed() {
					got++
				}
			}
			if all != (got == 16) {
				t.Errorf("%d of 16 readers of %d stripes have got their first one", got, stripes)
			}
		})
	}
}
