package transporttest

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/transport"
	"rfs/transport/wire"
)

// These tests make calls on healthy links.

func testEcho(e *env) {
	c := e.pair(e.echo)
	for i, n := range []int{0, 1, 7, 4095, 4096, 4097, 8192, 65536, 1<<20 - 1, 1 << 20, 4 << 20} {
		e.checkEcho(c, e.filled(n, uint64(i)), e.get(n))
	}
}

func testHeaders(e *env) {
	c := e.pair(e.echo)
	for _, hn := range []int{0, 1, 100, 4096, transport.MaxHeader} {
		for _, pn := range []int{0, 1, transport.MaxInline, transport.MaxInline + 1} {
			hdr := make([]byte, hn)
			pattern(hdr, uint64(hn))
			src, dst := e.filled(pn, uint64(pn)), e.get(pn)
			r, err := c.Call(e.ctx, opEcho, hdr, src, dst)
			if err != nil || r.Status != wire.StatusOK || !bytes.Equal(r.Header, hdr) || !bytes.Equal(src.Bytes(), dst.Bytes()) {
				e.Errorf("header of %d bytes, payload of %d: %v, %v", hn, pn, r.Status, err)
			}
		}
	}
}

// The server can pull src in pieces: out of order, repeatedly and concurrently.
func testPullInPieces(e *env) {
	const size, piece = 1 << 20, 64 << 10
	c := e.pair(e.withBuf(size, func(ctx context.Context, r transport.Request, whole transport.Buf) {
		var pulls errgroup.Group
		var err error
		for _, i := range rand.Perm(size / piece) {
			pull := func() error {
				b, err := e.Mem.Get(ctx, piece)
				if err != nil {
					return err
				}
				defer b.Release()
				err = errors.Join(r.Pull(ctx, b, i*piece, piece), r.Pull(ctx, b, i*piece, piece))
				copy(whole.Bytes()[i*piece:], b.Bytes())
				return err
			}
			if i%3 == 0 {
				err = errors.Join(err, pull())
			} else {
				pulls.Go(pull)
			}
		}
		if errors.Join(err, pulls.Wait()) != nil {
			_ = r.Reply(wire.StatusIO, nil, nil, 0)
			return
		}
		_ = r.Reply(wire.StatusOK, r.Header(), whole, size)
	}))
	e.checkEcho(c, e.filled(size, 3), e.get(size))
}

// Bytes of dst that the server does not push to stay as they are.
func testPushPart(e *env) {
	c := e.pair(e.withBuf(8192, func(ctx context.Context, r transport.Request, b transport.Buf) {
		pattern(b.Bytes(), 9)
		_ = r.Reply(wire.StatusOK, nil, b, 5000)
	}))
	dst, want := e.filled(8192, 10), e.filled(8192, 9)
	tail := bytes.Clone(dst.Bytes()[5000:])
	r, err := c.Call(e.ctx, opEcho, nil, nil, dst)
	if err != nil || r.Pushed != 5000 {
		e.Fatalf("%+v, %v", r, err)
	}
	if !bytes.Equal(dst.Bytes()[:5000], want.Bytes()[:5000]) || !bytes.Equal(dst.Bytes()[5000:], tail) {
		e.Error("not the pushed bytes, or more than those")
	}
}

func testBadArguments(e *env) {
	c := e.pair(e.withBuf(8192, func(ctx context.Context, r transport.Request, b transport.Buf) {
		for _, p := range [][2]int{{-1, 1}, {0, 5001}, {5000, 1}, {0, -1}, {4999, 2}} {
			if r.Pull(ctx, b, p[0], p[1]) == nil {
				e.Errorf("pull of %d from %d of 5000 bytes was taken", p[1], p[0])
			}
		}
		for _, n := range []int{-1, 101, 8193} {
			if r.Reply(wire.StatusOK, nil, b, n) == nil {
				e.Errorf("push of %d into 100 bytes was taken", n)
			}
		}
		if r.Reply(wire.StatusOK, make([]byte, transport.MaxHeader+1), nil, 0) == nil {
			e.Error("a header that is too long was taken")
		}
		if r.PayloadLen() != 5000 || r.CapLen() != 100 {
			e.Errorf("lent %d and %d", r.PayloadLen(), r.CapLen())
		}
		_ = r.Reply(wire.StatusNotFound, []byte("why"), nil, 0)
	}))
	if _, err := c.Call(e.ctx, opEcho, make([]byte, transport.MaxHeader+1), nil, nil); !errors.Is(err, rfs.ErrInvalid) {
		e.Errorf("a header that is too long: %v", err)
	}
	r, err := c.Call(e.ctx, opEcho, nil, e.filled(5000, 1), e.get(100))
	if err != nil || r.Status != wire.StatusNotFound || string(r.Header) != "why" || r.Pushed != 0 {
		e.Errorf("%+v, %v", r, err)
	}
}

func testIdentity(e *env) {
	type seen struct {
		op       wire.Op
		trace    uint64
		peer     transport.Peer
		deadline bool
	}
	got := make(chan seen, 1)
	s := e.serve(e.transport(), func(ctx context.Context, r transport.Request) {
		_, deadline := ctx.Deadline()
		got <- seen{r.Op(), transport.TraceID(ctx), r.Peer(), deadline}
		ok(ctx, r)
	})
	c := e.dial(e.transport(func(o *Options) { o.Name = "client-7"; o.Session = 42 }), s.addr)
	const trace = 0xfeedfacecafebeef
	_, err := c.Call(transport.WithTrace(e.ctx, trace), opOther, nil, nil, nil)
	e.must(err)
	v := <-got
	if v.op != opOther || v.trace != trace || v.peer.Node != "client-7" || v.peer.Session != 42 || v.peer.Carrier == "" || v.peer.Addr == "" || !v.deadline {
		e.Errorf("the server saw %+v", v)
	}
	_, err = c.Call(context.Background(), opEcho, nil, nil, nil)
	e.must(err)
	if v := <-got; v.deadline || v.trace != 0 {
		e.Errorf("without deadline and trace the server saw %+v", v)
	}
}

// Each end learns the other's map epoch from any frame.
func testMapEpoch(e *env) {
	server, client := make(chan rfs.Epoch, 8), make(chan rfs.Epoch, 8)
	s := e.serve(e.transport(func(o *Options) { o.MapEpoch = 7; o.OnMapEpoch = func(x rfs.Epoch) { server <- x } }), ok)
	c := e.dial(e.transport(func(o *Options) { o.MapEpoch = 9; o.OnMapEpoch = func(x rfs.Epoch) { client <- x } }), s.addr)
	for range 3 {
		e.want("a call", wire.StatusOK, c, opEcho, nil)
	}
	if a, b := <-server, <-client; a != 9 || b != 7 {
		e.Errorf("the server learnt %d, the client %d", a, b)
	}
	if len(server)+len(client) > 0 {
		e.Error("told more than once of one epoch")
	}
}

// CallBytes, ReadAll and ReplyBytes work for every length.
func testBytes(e *env) {
	c := e.pair(func(ctx context.Context, r transport.Request) {
		b, err := transport.ReadAll(ctx, r, e.Mem)
		if err != nil {
			return
		}
		_ = transport.ReplyBytes(ctx, r, e.Mem, wire.StatusExist, b)
	})
	for _, n := range []int{0, 1, transport.MaxHeader, transport.MaxHeader + 1, 100_000, 4 << 20} {
		req := make([]byte, n)
		pattern(req, uint64(n))
		got, st, err := transport.CallBytes(e.ctx, c, e.Mem, opEcho, req, n)
		if err != nil || st != wire.StatusExist || !bytes.Equal(got, req) {
			e.Errorf("%d bytes: %d came back, %v, %v", n, len(got), st, err)
		}
	}
	got, st, err := transport.CallBytes(e.ctx, c, e.Mem, opEcho, make([]byte, 100_000), 50_000)
	if err != nil || st != wire.StatusInternal || !strings.Contains(string(got), "maxReply") {
		e.Errorf("a reply longer than asked for: %q, %v, %v", got, st, err)
	}
	if _, _, err := transport.CallBytes(e.ctx, c, e.Mem, opEcho, make([]byte, 4<<20+1), 0); err == nil {
		e.Error("5 MiB were taken")
	}
}

func testWriters64(e *env) {
	c := e.pair(e.echo)
	together(64, func(i int) {
		src, dst := e.filled(256<<10, uint64(i)), e.get(256<<10)
		rng := rand.New(rand.NewPCG(uint64(i), 0))
		for range 8 {
			n := 1 + rng.IntN(256<<10)
			hdr := []byte{byte(i), byte(n), byte(n >> 8)}
			clear(dst.Bytes()[:n])
			r, err := c.Call(e.ctx, opEcho, hdr, part{src, n}, part{dst, n})
			if err != nil || r.Pushed != n || !bytes.Equal(r.Header, hdr) || !bytes.Equal(src.Bytes()[:n], dst.Bytes()[:n]) {
				e.Errorf("writer %d: %d bytes: %+v, %v", i, n, r, err)
				return
			}
		}
	})
}

// part is the first n bytes of a Buf.
type part struct {
	transport.Buf
	n int
}

func (p part) Bytes() []byte { return p.Buf.Bytes()[:p.n] }

func testHandlerPanics(e *env) {
	var log syncBuffer
	c := e.pair(onOther(func(context.Context, transport.Request) { panic("the handler's own fault") }), func(o *Options) { o.Log = slog.New(slog.NewTextHandler(&log, nil)) })
	for range 3 {
		e.want("a handler that panics", wire.StatusInternal, c, opOther, nil)
	}
	if !strings.Contains(log.String(), "the handler's own fault") {
		e.Errorf("the panic was not logged: %s", log.String())
	}
	e.want("after it", wire.StatusOK, c, opEcho, nil)
}

type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *syncBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *syncBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

func testHandlerIsSilent(e *env) {
	c := e.pair(func(context.Context, transport.Request) {})
	for range 3 {
		e.want("a silent handler", wire.StatusInternal, c, opEcho, e.filled(10000, 1))
	}
}

func testReplyTwice(e *env) {
	second := make(chan error, 1)
	c := e.pair(func(ctx context.Context, r transport.Request) {
		_ = r.Reply(wire.StatusNoSpace, nil, nil, 0)
		second <- r.Reply(wire.StatusOK, nil, nil, 0)
	})
	e.want("the first reply", wire.StatusNoSpace, c, opEcho, nil)
	if <-second == nil {
		e.Error("a second Reply was taken")
	}
}

// A cancelled call returns, and the handler learns of it.
func testCancel(e *env) {
	running, ended := make(chan struct{}), make(chan error, 1)
	c := e.pair(onOther(func(ctx context.Context, r transport.Request) {
		child, cancel := context.WithCancel(ctx)
		defer cancel()
		close(running)
		<-child.Done()
		ended <- ctx.Err()
		_ = r.Reply(wire.StatusCancelled, nil, nil, 0)
	}))
	e.cancelled(running, c, e.filled(100_000, 1), e.get(100_000))
	if err := <-ended; !errors.Is(err, context.Canceled) {
		e.Errorf("the handler: %v", err)
	}
	ctx, cancel := context.WithCancel(e.ctx)
	cancel()
	if _, err := c.Call(ctx, opEcho, nil, nil, nil); !errors.Is(err, context.Canceled) {
		e.Errorf("a call with an ended context: %v", err)
	}
	e.want("after it", wire.StatusOK, c, opEcho, nil)
}

// A pull after the client has cancelled fails, and leaves the server's memory alone.
func testCancelledPull(e *env) {
	running, pulled := make(chan struct{}), make(chan error, 1)
	c := e.pair(func(ctx context.Context, r transport.Request) {
		close(running)
		<-ctx.Done()
		b := e.get(100_000)
		pulled <- r.Pull(ctx, b, 0, 100_000)
		_ = r.Reply(wire.StatusCancelled, nil, nil, 0)
	})
	e.cancelled(running, c, e.filled(100_000, 1), nil)
	if <-pulled == nil {
		e.Error("memory that was no longer lent was pulled")
	}
}

// The handler's context ends with the call's deadline.
func testDeadline(e *env) {
	ended := make(chan error, 64)
	c := e.pair(func(ctx context.Context, r transport.Request) {
		<-ctx.Done()
		ended <- ctx.Err()
		_ = r.Reply(wire.StatusCancelled, nil, nil, 0)
	})
	dst := e.get(5000)
	// On a busy machine a short deadline may pass before the call is sent: then try a longer one.
	for d := 50 * time.Millisecond; d < waitLimit; d *= 2 {
		ctx, cancel := context.WithTimeout(e.ctx, d)
		r, err := c.Call(ctx, opEcho, nil, nil, dst)
		cancel()
		if err == nil && r.Status != wire.StatusCancelled || err != nil && !errors.Is(err, context.DeadlineExceeded) {
			e.Errorf("the call: %+v, %v", r, err)
		}
		select {
		case err := <-ended:
			if err == nil {
				e.Error("the handler's context had ended without an error")
			}
			return
		case <-time.After(time.Second):
		}
	}
	e.Error("the handler's context did not end")
}

// A push that the server makes after the client has given the call up does not reach the memory.
func testLatePush(e *env) {
	running, release, pushed := make(chan struct{}), make(chan struct{}), make(chan struct{})
	c := e.pair(onOther(func(ctx context.Context, r transport.Request) {
		b := e.filled(1<<20, 66)
		close(running)
		<-release // deliberately ignores ctx
		_ = r.Reply(wire.StatusOK, nil, b, 1<<20)
		close(pushed)
	}), oneLink)
	dst := e.get(1 << 20)
	e.cancelled(running, c, nil, dst)
	pattern(dst.Bytes(), 1) // a late push would change this: the memory belongs to the caller again
	close(release)
	e.await("the late Reply returns", pushed)
	for range 2 { // bytes that the server sent earlier have arrived when these calls return
		e.want("a call", wire.StatusOK, c, opEcho, nil)
	}
	if want := e.filled(1<<20, 1); !bytes.Equal(dst.Bytes(), want.Bytes()) {
		e.Error("memory was written after its call had returned")
	}
}

func raise(most *atomic.Int64, v int64) {
	for m := most.Load(); v > m && !most.CompareAndSwap(m, v); m = most.Load() {
	}
}

// No more requests are under way than the server granted, however many callers there are.
func testMessageCredits(e *env) {
	const credits = 4
	var now, most atomic.Int64
	gate := make(chan struct{})
	c := e.pair(func(ctx context.Context, r transport.Request) {
		raise(&most, now.Add(1))
		select {
		case <-gate:
		case <-ctx.Done():
		}
		now.Add(-1)
		ok(ctx, r)
	}, func(o *Options) { o.Messages = credits })
	var wg sync.WaitGroup
	for range 64 {
		wg.Go(func() { e.want("a call that waits for credits", wire.StatusOK, c, opEcho, nil) })
	}
	e.until("the credits are used up", func() bool { return now.Load() == credits })
	// While the credits are used up, a cancelled call returns its context's error and uses no credit.
	ctx, cancel := context.WithCancel(e.ctx)
	cancel()
	if _, err := c.Call(ctx, opEcho, nil, nil, nil); !errors.Is(err, context.Canceled) {
		e.Error(err)
	}
	close(gate)
	wg.Wait()
	if most.Load() > credits {
		e.Errorf("%d requests at once with %d credits", most.Load(), credits)
	}
}

// 64 writers use no more of the server's memory than it granted. A call that is larger than
// the whole grant runs alone.
func testByteCredits(e *env) {
	const window = 1 << 20
	var now, most atomic.Int64
	c := e.pair(func(ctx context.Context, r transport.Request) {
		n := r.PayloadLen()
		if v := now.Add(int64(n)); n <= window {
			raise(&most, v)
		}
		b, err := e.Mem.Get(ctx, n)
		if err == nil {
			err = r.Pull(ctx, b, 0, n)
			b.Release()
		}
		now.Add(-int64(n))
		if err == nil {
			ok(ctx, r)
		}
	}, func(o *Options) { o.Bytes = window })
	src := e.filled(300<<10, 1)
	large := e.filled(4<<20, 1)
	together(64, func(i int) {
		b := src
		if i%32 == 7 {
			b = large
		}
		e.want("a write", wire.StatusOK, c, opEcho, b)
	})
	if most.Load() > window {
		e.Errorf("%d bytes at once, %d granted", most.Load(), window)
	}
}

// until waits for a condition for which there is no event.
func (e *env) until(what string, cond func() bool) {
	e.Helper()
	for end := time.Now().Add(waitLimit); !cond(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			e.Fatalf("%s: did not happen in %v", what, waitLimit)
		}
	}
}

// Two processes that call each other with all their credits in use do not lock up.
func testCreditsBothWays(e *env) {
	few := func(o *Options) { o.Messages, o.Bytes = 4, 2<<20 }
	a, b := e.transport(few), e.transport(few)
	toA, toB := e.dial(b, e.serve(a, e.echo).addr), e.dial(a, e.serve(b, e.echo).addr)
	together(32, func(i int) {
		c := []transport.Conn{toA, toB}[i%2]
		src, dst := e.filled(512<<10, uint64(i)), e.get(512<<10)
		for range 4 {
			e.checkEcho(c, src, dst)
		}
	})
}
