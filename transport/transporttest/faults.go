package transporttest

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"rfs/transport"
	"rfs/transport/wire"
)

// These tests break links, and lose, change and delay bytes on them.

// seed is fixed: a flag would collide with those of programs that use the suite.
const seed = 1

// If a link is cut while the handler runs, the call gets its reply over the next link, and
// the handler runs once.
func testCutLink(e *env) {
	running, release := make(chan struct{}, 16), make(chan struct{})
	var runs atomic.Int64
	c, p := e.throughProxy(func(ctx context.Context, r transport.Request) {
		runs.Add(1)
		running <- struct{}{}
		select {
		case <-release:
		case <-ctx.Done():
		}
		_ = r.Reply(wire.StatusExist, r.Header(), nil, 0)
	})
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			r, err := c.Call(e.ctx, opEcho, []byte{byte(i)}, nil, nil)
			if err != nil || r.Status != wire.StatusExist || len(r.Header) != 1 || r.Header[0] != byte(i) {
				e.Errorf("%+v, %v", r, err)
			}
		})
	}
	for range 8 {
		<-running
	}
	p.Cut()
	close(release)
	wg.Wait()
	if runs.Load() != 8 {
		e.Errorf("8 calls ran %d times", runs.Load())
	}
}

// If a link is cut during a pull, the pull goes on over the next link, with the right bytes.
func testCutPull(e *env) {
	const n = 2 << 20
	var runs atomic.Int64
	c, p := e.throughProxy(func(ctx context.Context, r transport.Request) {
		runs.Add(1)
		e.echo(ctx, r)
	}, oneLink)
	passed, cut := p.cutAfter(true, n/2)
	e.checkEcho(c, e.filled(n, 5), e.get(n))
	if passed.Load() < n/2 {
		e.Skip("the payload did not go by the stream")
	}
	if !cut.Load() || runs.Load() != 1 {
		e.Errorf("cut: %v; the handler ran %d times", cut.Load(), runs.Load())
	}
}

// cutAfter cuts the streams once, when more than n bytes have passed in one direction. It returns the count of these
// bytes, and whether it has cut.
func (p *Proxy) cutAfter(toServer bool, n int64) (passed *atomic.Int64, cut *atomic.Bool) {
	passed, cut = new(atomic.Int64), new(atomic.Bool)
	p.Set(func(direction bool, piece []byte) bool {
		if direction == toServer && passed.Add(int64(len(piece))) > n && cut.CompareAndSwap(false, true) {
			p.Cut()
			return false
		}
		return true
	})
	return passed, cut
}

// If a reply is lost with its link, the server sends it again, and applies the request once.
func testLostReply(e *env) {
	var applied atomic.Int64
	running, release := make(chan struct{}), make(chan struct{})
	c, p := e.throughProxy(func(_ context.Context, r transport.Request) {
		n := applied.Add(1)
		close(running)
		<-release
		_ = r.Reply(wire.StatusNoSpace, []byte{byte(n)}, nil, 0)
	}, oneLink)
	swallowed := make(chan struct{})
	swallow := sync.OnceFunc(func() { close(swallowed) })
	go func() {
		<-running
		p.Set(func(toServer bool, _ []byte) bool {
			if !toServer {
				swallow()
			}
			return toServer
		})
		close(release)
		<-swallowed
		p.Set(nil)
		p.Cut()
	}()
	r, err := c.Call(e.ctx, opEcho, []byte("put"), nil, nil)
	if err != nil || r.Status != wire.StatusNoSpace || !bytes.Equal(r.Header, []byte{1}) {
		e.Errorf("%+v, %v", r, err)
	}
	if applied.Load() != 1 {
		e.Errorf("applied %d times", applied.Load())
	}
}

// If pushed payload is lost with its link, the server runs the handler again.
func testLostPush(e *env) {
	const n = 300_000
	c, p := e.throughProxy(e.withBuf(n, func(_ context.Context, r transport.Request, b transport.Buf) {
		pattern(b.Bytes(), 4)
		_ = r.Reply(wire.StatusOK, nil, b, n)
	}), oneLink)
	passed, lost := p.cutAfter(false, n/2)
	dst, want := e.get(n), e.filled(n, 4)
	r, err := c.Call(e.ctx, opEcho, nil, nil, dst)
	if err != nil || r.Pushed != n || !bytes.Equal(dst.Bytes(), want.Bytes()) {
		e.Errorf("%+v, %v", r, err)
	}
	if passed.Load() < n/2 {
		e.Skip("the payload did not go by the stream")
	}
	if !lost.Load() {
		e.Error("nothing was lost")
	}
}

// Each write is applied exactly once, even if links are cut at random moments.
func testAppliedOnce(e *env) {
	load := OnceEach{Mem: e.Mem}
	c, p := e.throughProxy(load.Serve)
	cuts := rand.New(rand.NewPCG(seed, 0))
	var left, cutting = int64(500_000), sync.Mutex{}
	p.Set(func(_ bool, piece []byte) bool {
		cutting.Lock()
		defer cutting.Unlock()
		if left -= int64(len(piece)); left < 0 {
			left = 200_000 + cuts.Int64N(1_500_000)
			p.Cut()
			return false
		}
		return true
	})
	load.Run(e.ctx, e, c)
}

// A flipped bit breaks the link. Corrupted bytes are never delivered as data.
func testBitFlips(e *env) {
	const n = 50_000
	c, p := e.throughProxy(e.echo)
	var mu sync.Mutex
	rng := rand.New(rand.NewPCG(seed, 0))
	flips := 0
	p.Set(func(_ bool, piece []byte) bool {
		mu.Lock()
		defer mu.Unlock()
		if rng.IntN(12) == 0 {
			bit := rng.IntN(len(piece) * 8)
			piece[bit/8] ^= 1 << (bit % 8)
			flips++
		}
		return true
	})
	together(4, func(i int) {
		src, dst := e.filled(n, uint64(i)), e.get(n)
		for range 10 {
			e.checkEcho(c, src, dst)
		}
	})
	mu.Lock()
	defer mu.Unlock()
	if flips == 0 {
		e.Error("no bit was flipped")
	}
}

// Frames may arrive in small pieces.
func testSlowLink(e *env) {
	s := e.serve(e.transport(), e.echo)
	p := NewProxy(e.T, s.addr)
	p.Shred(7)
	c := e.dial(e.transport(), p.Addr)
	for _, n := range []int{0, 1, 4096, 4097, 20_000} {
		e.checkEcho(c, e.filled(n, uint64(n)), e.get(n))
	}
}

// A peer that stops reading and writing, like a stopped process, does not delay a call beyond its deadline. When the
// peer resumes, the bytes that it sends do not reach the call's memory.
func testStalledPeer(e *env) {
	running, release := make(chan struct{}), make(chan struct{})
	c, p := e.throughProxy(onOther(func(_ context.Context, r transport.Request) {
		close(running)
		<-release
		b := e.filled(100_000, 7)
		_ = r.Reply(wire.StatusOK, nil, b, 100_000)
	}), func(o *Options) { o.CancelWait = 50 * time.Millisecond; o.Links = 1 })
	goOn := make(chan struct{})
	go func() {
		<-running
		p.Set(func(bool, []byte) bool { <-goOn; return true })
		close(release)
	}()
	dst := e.get(100_000)
	e.cancelled(release, c, e.filled(100_000, 1), dst)
	pattern(dst.Bytes(), 2)
	// A call that begins while the peer is stalled ends with its context too.
	ctx, cancel := context.WithTimeout(e.ctx, 20*time.Millisecond)
	defer cancel()
	if _, err := c.Call(ctx, opEcho, nil, e.filled(1<<20, 1), nil); !errors.Is(err, context.DeadlineExceeded) {
		e.Errorf("a call to a stalled peer: %v", err)
	}
	p.Set(nil)
	close(goOn)
	e.want("when it goes on", wire.StatusOK, c, opEcho, nil)
	if want := e.filled(100_000, 2); !bytes.Equal(dst.Bytes(), want.Bytes()) {
		e.Error("memory was written after its call had returned")
	}
}

// The keepalive notices a peer that is silent without closing the connection. Calls without
// a deadline go on over a new link.
func testSilentPeer(e *env) {
	running, release := make(chan struct{}), make(chan struct{})
	c, p := e.throughProxy(func(_ context.Context, r transport.Request) {
		close(running)
		<-release
		_ = r.Reply(wire.StatusExist, nil, nil, 0)
	}, func(o *Options) { o.Keepalive, o.Dead, o.Links = 50*time.Millisecond, 500*time.Millisecond, 1 })
	hole := make(chan struct{})
	go func() {
		<-running
		// The existing streams go silent for good, but new ones work.
		p.silence(hole)
		close(release)
	}()
	defer close(hole)
	r, err := c.Call(context.Background(), opEcho, nil, nil, nil)
	if err != nil || r.Status != wire.StatusExist {
		e.Errorf("%+v, %v", r, err)
	}
}
