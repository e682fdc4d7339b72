package cache

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client/internal/counts"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/targettest"
	"rfs/client/internal/work"
	"rfs/transport/arena"
)

const stripeSize = 4 * 64 << 10

// start returns a cache with memory for 12 dirty stripes, 8 that are read ahead, and 16 of streams.
func start(t *testing.T) (*Cache, *targettest.Cluster) {
	c := targettest.New(t, 4, 2, 64<<10, 16<<10, 7)
	a, err := arena.New(arena.Config{Bytes: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	g, n, log, mem := work.New(0), counts.New(), slog.New(slog.DiscardHandler), Divide(a, 8<<20, 16*stripeSize)
	ts := stripeio.New(stripeio.Config{Maps: c, Transport: c, Work: g, Counts: n, Logger: log, CallTimeout: time.Minute, SlowRead: time.Minute, Memory: mem.Memory})
	ts.SetSession(1)
	ts.Start()
	all := New(Config{Memory: mem, Targets: ts, Work: g, Counts: n, Logger: log, WriteBehind: 5 * time.Second, ReadAhead: 2})
	t.Cleanup(func() {
		g.Stop(nil)
		g.Wait()
		all.Close()
		ts.Close()
		if err := a.Close(); err != nil { // fails if a buffer was not released
			t.Error(err)
		}
	})
	return all, c
}

// An owner sends nothing: the test lands each try by hand.
type owner struct {
	*File
	t      *testing.T
	mu     sync.Mutex
	sent   []*Buffer
	shared bool
	how    Manner
}

func (o *owner) Send(b *Buffer)     { o.sent = append(o.sent, b) }
func (o *owner) Alone() bool        { return !o.shared }
func (o *owner) Keeps(*Buffer) bool { return !o.shared }
func (o *owner) IsOpen() bool       { return true }

func open(t *testing.T, c *Cache, l rfs.Layout) *owner {
	o := &owner{t: t}
	o.File = c.NewFile(c.cfg.Targets.Object(100, l), o, &o.mu)
	t.Cleanup(func() {
		o.do(func() { o.Fail(ErrClosed); o.Discard() })
		for len(o.sent) > 0 {
			o.land(nil)
		}
	})
	return o
}

func (o *owner) do(f func()) {
	o.mu.Lock()
	defer o.mu.Unlock()
	f()
}

// run calls f in the background, and returns when it has ended or waits.
func (o *owner) run(f func(context.Context) error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f(o.t.Context()) }()
	synctest.Wait()
	return result
}

// put is a write that returns before the targets have its bytes.
func (o *owner) put(stripe uint32, in int64, p string) <-chan error {
	return o.run(func(ctx context.Context) error {
		o.mu.Lock()
		defer o.mu.Unlock()
		for i := range uint8(4) {
			if b, err := o.Put(ctx, stripe, i, []byte(p), in, o.how); err != nil {
				return err
			} else if b != nil {
				b.Keep()
			}
		}
		return nil
	})
}

// land ends the oldest try.
func (o *owner) land(err error) {
	o.t.Helper()
	var b *Buffer
	o.do(func() {
		if len(o.sent) == 0 {
			o.t.Fatal("no try is under way")
		}
		b, o.sent = o.sent[0], o.sent[1:]
	})
	o.Land(b, err)
	synctest.Wait()
}

func (o *owner) wantTries(n int) {
	o.t.Helper()
	if len(o.sent) != n {
		o.t.Fatalf("%d tries are under way, want %d", len(o.sent), n)
	}
}

// story runs f with one file, in simulated time.
func story(t *testing.T, f func(t *testing.T, c *Cache, o *owner)) {
	synctest.Test(t, func(t *testing.T) {
		c, cluster := start(t)
		f(t, c, open(t, c, cluster.Layout))
	})
}

// A stripe has one buffer in flight. A flush waits for the one behind it, too.
func TestOneFlightForEachStripe(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.put(0, 0, "first")
		o.do(o.LaunchAll)
		o.put(0, 2, "second")
		flushed := o.run(o.Flush)
		o.wantTries(1)
		if o.land(nil); len(flushed) > 0 {
			t.Fatal("the flush has returned before the second buffer was written")
		}
		o.land(nil)
		if used, _ := c.Used(); <-flushed != nil || !o.Clean() || used > 0 {
			t.Errorf("after the flush: clean %v, %d bytes in use", o.Clean(), used)
		}
	})
}

// A read sees a buffer that lands while the targets answer, and newer bytes over it.
func TestReadsSeePinnedBuffers(t *testing.T) {
	story(t, func(t *testing.T, _ *Cache, o *owner) {
		o.put(0, 1, "aaaa")
		o.do(o.LaunchAll)
		p := []byte("........")
		if _, done := o.Pin(0, 2, p[:2]); !done || string(p[:2]) != "aa" {
			t.Errorf("a read within the buffer: %q, done %v", p, done)
		}
		pins, _ := o.Pin(0, 0, p)
		o.land(nil)
		o.put(0, 3, "bbb")
		copy(p, "........")
		if landed := o.Overlay(pins, 0, 0, p); !landed || string(p) != ".aabbb.." {
			t.Errorf("%q, landed %v", p, landed)
		}
	})
}

func TestWriteBehind(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		o.put(0, 0, "old")
		time.Sleep(4 * time.Second)
		o.put(1, 0, "young")
		time.Sleep(2 * time.Second)
		c.WriteBehind()
		if o.wantTries(1); o.sent[0].Stripe != 0 {
			t.Error("the young stripe was launched")
		}
	})
}

// Refused bytes stay, and the file takes no more until a try succeeds.
func TestRefusedBytesAreKept(t *testing.T) {
	story(t, func(t *testing.T, _ *Cache, o *owner) {
		o.put(0, 0, "kept")
		flushed := o.run(o.Flush)
		if o.land(rfs.ErrNoSpace); <-flushed != nil || !errors.Is(o.Refusal(), rfs.ErrNoSpace) {
			t.Fatalf("refusal: %v", o.Refusal())
		}
		var left string
		if o.Unwritten(func(_ int64, p []byte) { left += string(p) }); left != "kept" {
			t.Errorf("unwritten: %q", left)
		}
		for _, answer := range []error{rfs.ErrNoSpace, nil} {
			admitted := o.run(o.Admit)
			if o.land(answer); <-admitted != answer {
				t.Errorf("a write does not hear of the answer %v", answer)
			}
		}
		if o.Refusal() != nil || o.Lost.Count > 0 {
			t.Errorf("refusal %v, %d losses", o.Refusal(), o.Lost.Count)
		}
	})
}

// A recall tries refused bytes for 5 s. Then they are lost, unless they are owed.
func TestRecallOfRefusedBytes(t *testing.T) {
	for _, owed := range []bool{false, true} {
		story(t, func(t *testing.T, _ *Cache, o *owner) {
			o.put(0, 0, "refused")
			o.Stripes().Owed.Store(owed)
			o.do(func() { o.shared = true; o.Recalled(true) })
			given := o.run(o.GiveAway)
			for _, wait := range []time.Duration{4 * time.Second, 2 * time.Second} {
				o.land(rfs.ErrNoSpace)
				time.Sleep(wait)
				synctest.Wait()
			}
			if o.land(rfs.ErrNoSpace); owed {
				time.Sleep(time.Second)
				o.land(nil)
			}
			if err := <-given; err != nil || (o.Lost.Count == 0) != owed {
				t.Errorf("owed %v: %v, %d losses", owed, err, o.Lost.Count)
			}
		})
	}
}

// A writer without memory launches the oldest buffer, and gets the memory of that one.
func TestMemoryComesFromTheOldestBuffer(t *testing.T) {
	story(t, func(t *testing.T, _ *Cache, o *owner) {
		whole := strings.Repeat("x", stripeSize)
		for stripe := range uint32(12) {
			o.put(stripe, 0, whole)
		}
		o.wantTries(0)
		wrote := o.put(12, 0, whole)
		if o.wantTries(1); o.sent[0].Stripe != 0 || len(wrote) > 0 {
			t.Fatal("the writer does not wait for the oldest stripe")
		}
		if o.land(nil); <-wrote != nil {
			t.Error("the write has failed")
		}
	})
}

// A stream fetches ahead once its reads are in sequence, and uses nothing that is void.
func TestStream(t *testing.T) {
	story(t, func(t *testing.T, c *Cache, o *owner) {
		var s Stream
		s.Init(o.File)
		valid := true
		hits := func(stripe uint32) bool {
			hit, _ := s.Read(t.Context(), stripe, 0, make([]byte, 100), nil, func() (stripeio.Expected, bool) { return stripeio.Expected{}, valid })
			return hit
		}
		if s.Advance(0, streamRead/2, 100*stripeSize, true); hits(0) {
			t.Error("one short read has started a stream")
		}
		o.put(3, 0, half)
		for off := int64(streamRead / 2); off <= 2*stripeSize; off += streamRead / 2 {
			s.earn(streamRead / 2) // as a hit does
			s.Advance(off, streamRead/2, 100*stripeSize, true)
		}
		if !hits(2) || hits(3) || !hits(4) || hits(5) {
			t.Error("want stripes 2 and 4, and not the dirty one between them")
		}
		if valid = false; hits(2) {
			t.Error("a hit without a lease")
		}
		valid = true
		if o.Invalidate(); hits(2) {
			t.Error("a hit of void bytes")
		}
		synctest.Wait()
		if s.Drop(); !c.cfg.Memory.AheadShare.TryAcquire(2 << 20) {
			t.Error("the stream has not given all memory back")
		}
	})
}

func TestWriteBehindWaitsForDirtyBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all, c := start(t)
		o := open(t, all, c.Layout)
		await := func(ctx context.Context) error { all.AwaitWork(ctx); return nil }
		woken := o.run(await)
		if time.Sleep(time.Hour); len(woken) > 0 {
			t.Error("an empty cache has work")
		}
		if o.put(0, 0, "x"); len(woken) == 0 || len(o.run(await)) == 0 {
			t.Error("dirty bytes are no work")
		}
	})
}
