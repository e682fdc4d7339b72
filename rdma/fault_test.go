package rdma

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"rfs/internal/base/testseed"
	"rfs/transport"
	"rfs/transport/tcp"
	"rfs/transport/transporttest"
	"rfs/transport/wire"
	"rfs/verbs"
	"rfs/verbs/discover"
	"rfs/verbs/sim"
	"rfs/verbs/verbstest"
)

// waitLimit bounds each wait for an event. Only a failing test comes near it.
const waitLimit = 60 * time.Second

// until waits for a condition for which there is no event.
func until(t testing.TB, what string, cond func() bool) {
	t.Helper()
	for end := time.Now().Add(waitLimit); !cond(); time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%s: did not happen in %v", what, waitLimit)
		}
	}
}

// echo pulls src and pushes it back.
func (w *world) echo(ctx context.Context, r transport.Request) {
	b, err := w.mem.Get(ctx, r.PayloadLen())
	if err != nil {
		return
	}
	defer b.Release()
	if r.Pull(ctx, b, 0, r.PayloadLen()) == nil {
		_ = r.Reply(wire.StatusOK, r.Header(), b, r.CapLen())
	}
}

func fill(b []byte, seed uint64) {
	r := rand.NewPCG(seed, 2)
	for ; len(b) >= 8; b = b[8:] {
		binary.LittleEndian.PutUint64(b, r.Uint64())
	}
}

// checkEcho sends n bytes to an echo, and checks that they come back.
func (w *world) checkEcho(t testing.TB, c transport.Conn, n int, seed uint64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	var both [2]transport.Buf
	for i := range both { // not by get, whose buffers stay until the test ends: callers repeat this without a bound
		var err error
		if both[i], err = w.mem.Get(ctx, n); err != nil {
			t.Error(err)
			return
		}
		defer both[i].Release()
	}
	src, dst := both[0], both[1]
	fill(src.Bytes(), seed)
	clear(dst.Bytes())
	if r, err := c.Call(ctx, wire.OpTest, nil, src, dst); err != nil || r.Pushed != n || !bytes.Equal(src.Bytes(), dst.Bytes()) {
		t.Errorf("echo of %d bytes: %+v, %v", n, r, err)
	}
}

// echoing starts callers that each repeat checkEcho with n bytes until stop is called.
func (w *world) echoing(t testing.TB, c transport.Conn, callers, n int) (stop func()) {
	var wg sync.WaitGroup
	var over atomic.Bool
	for i := range callers {
		wg.Go(func() {
			for j := uint64(0); !over.Load(); j++ {
				w.checkEcho(t, c, n, uint64(i)<<32|j)
			}
		})
	}
	return func() {
		over.Store(true)
		wg.Wait()
	}
}

// pair returns a client's connection to a server of h, each with a Fabric of its own.
func (w *world) pair(t testing.TB, h transport.HandlerFunc, change ...func(*tcp.Config)) (*tcp.Conn, *tcp.Transport) {
	t.Helper()
	end := func() *tcp.Transport {
		cfg := w.config(w.fabric(t, func(c *Config) {
			if c.Timers == (verbs.Timers{}) {
				c.Timers = quick
			}
		}))
		cfg.BackoffMax = 100 * time.Millisecond
		for _, f := range change {
			f(&cfg)
		}
		return mustNew(t, cfg)
	}
	l, addr := w.listen(t)
	server := end()
	serve(t, server, l, h)
	return dial(t, end(), addr), server
}

// quick has timers with which a queue pair fails 8 ms after a lost message.
var quick = verbs.Timers{Timeout: 8, RetryCount: 7, MinRNRTimer: 12, RNRRetry: 3}

// The server's device writes to the client's memory as late as it can, after the client has given
// the call up. By then the memory has another use, and must not change.
func TestPushDelayedPastTheDeadline(t *testing.T) {
	w, net := simWorld(t)
	c, server := w.pair(t, func(_ context.Context, r transport.Request) {
		if r.CapLen() == 0 {
			_ = r.Reply(wire.StatusOK, nil, nil, 0)
			return
		}
		b := get(t, w, r.CapLen())
		fill(b.Bytes(), 1)
		_ = r.Reply(wire.StatusOK, nil, b, r.CapLen())
	}, func(c *tcp.Config) { c.CancelWait, c.Streams = 50*time.Millisecond, 1 })
	var release atomic.Bool
	writing := make(chan struct{})
	begun := sync.OnceFunc(func() { close(writing) })
	net.Fault(func(a sim.Attempt) (v sim.Verdict) {
		if a.Opcode == verbs.OpWrite && !release.Load() {
			begun()
			v.Delay = time.Millisecond
		}
		return v
	})
	dst, want := get(t, w, 1<<20), get(t, w, 1<<20)
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-writing; cancel() }()
	if _, err := c.Call(ctx, wire.OpTest, nil, nil, dst); !errors.Is(err, context.Canceled) {
		t.Fatalf("the call: %v", err)
	}
	fill(dst.Bytes(), 2)
	fill(want.Bytes(), 2)
	release.Store(true)
	// Nothing can write any more when the old queue pairs are gone.
	until(t, "the new link alone is up", func() bool { return server.Stats().LinksRDMA == 1 && c.Carrier() == "rdma" })
	if _, err := c.Call(t.Context(), wire.OpTest, nil, nil, nil); err != nil {
		t.Error(err)
	}
	if !bytes.Equal(dst.Bytes(), want.Bytes()) {
		t.Error("memory was written after its call had returned")
	}
}

// Payload and reply of a request use the same queue pair. So a reply never overtakes its payload,
// even if one rail is slower than the other.
func TestOneRailIsLate(t *testing.T) {
	w, net := simWorld(t, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.1.1")}})
	w.devices = []string{"sim0", "sim1"}
	var used [2]atomic.Bool
	net.Fault(func(a sim.Attempt) (v sim.Verdict) {
		late := a.Device == "sim1"
		if late && a.Attempt == 0 {
			v.Delay = 100 * time.Microsecond
		}
		if a.Opcode == verbs.OpWrite {
			used[map[bool]int{true: 1}[late]].Store(true)
		}
		return v
	})
	c, server := w.pair(t, w.echo)
	w.spread(t, c, server, 4)
	// The client publishes a link a moment after the server.
	until(t, "both rails carry payload", func() bool {
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				for j := range 10 {
					w.checkEcho(t, c, 20_000+i, uint64(i*100+j))
				}
			})
		}
		wg.Wait()
		return used[0].Load() && used[1].Load()
	})
}

func TestASlowRailIsAvoidedUntilItIsMended(t *testing.T) {
	w, net := simWorld(t, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("10.0.1.1")}})
	w.devices = []string{"sim0", "sim1"}
	client, server := mustNew(t, w.config(w.fabric(t))), mustNew(t, w.config(w.fabric(t)))
	l, addr := w.listen(t)
	serve(t, server, l, w.echo)
	c := dial(t, client, addr)
	w.spread(t, c, server, 4)
	var mended atomic.Bool
	var delayed atomic.Int64
	net.Fault(func(a sim.Attempt) (v sim.Verdict) {
		if a.Device == "sim0" && a.Opcode == verbs.OpWrite && a.Attempt == 0 && !mended.Load() {
			delayed.Add(1)
			v.Delay = time.Second
		}
		return v
	})
	named := func() string {
		w.checkEcho(t, c, 64<<10, 1)
		return client.SlowRails()[addr]
	}
	until(t, "the rail is named", func() bool { return named() != "" })
	delayed.Store(0)
	for range 40 {
		if name := named(); name != "sim0:1 (10.0.0.1) to 10.0.0.1" || delayed.Load() > 5 {
			t.Fatalf("%q is named, and has got %d more calls", name, delayed.Load())
		}
	}
	mended.Store(true)
	until(t, "the rail is used again", func() bool { return named() == "" })
}

// Queue pairs fail at random moments, and replies are lost, unacknowledged or duplicated. Each
// write is applied once.
func TestLostReplyAppliedOnce(t *testing.T) {
	w, net := simWorld(t)
	load := transporttest.OnceEach{Mem: w.mem}
	c, server := w.pair(t, load.Serve)
	seed := testseed.Of(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	failures := 0
	net.Fault(func(a sim.Attempt) (v sim.Verdict) { // with the network's lock held
		switch rng.IntN(60) {
		case 0:
			v.Status = verbs.StatusRetryExc
			failures++
		case 1:
			v.DropAck = true
		case 2:
			v.Repeat = true
		}
		return v
	})
	ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
	defer cancel()
	load.Run(ctx, t, c)
	net.Fault(nil)
	if failures == 0 || server.Stats().Duplicates == 0 {
		t.Errorf("%d failures, %d requests sent again: the test tested nothing", failures, server.Stats().Duplicates)
	}
}

// A checksum detects a bit that flips between two memories, whichever way the payload takes. The
// log names the peer, and the call is made again.
func TestBitFlipsAtEachHop(t *testing.T) {
	for _, hop := range []struct {
		name   string
		opcode uint32
		length int // of the message at least
		says   string
	}{
		{"message", verbs.OpSendImm, 60, "bad frame"},
		{"push", verbs.OpWrite, 1, "wrote"},
		{"pull", verbs.OpRead, 1, "read from"},
	} {
		t.Run(hop.name, func(t *testing.T) {
			w, net := simWorld(t)
			var log syncBuffer
			c, _ := w.pair(t, w.echo, func(c *tcp.Config) {
				c.Log = slog.New(slog.NewTextHandler(&log, nil))
				c.Streams = 1 // the set-up of a second link could take the flip, and the call would not wait for that
			})
			flipped := false
			net.Fault(func(a sim.Attempt) (v sim.Verdict) {
				if a.Opcode == hop.opcode && a.Length >= hop.length && !flipped {
					flipped = true
					v.Flip = 1 + rand.IntN(a.Length*8)
				}
				return v
			})
			w.checkEcho(t, c, 100_000, 1)
			if said := log.String(); !strings.Contains(said, "127.0.0.1") || !strings.Contains(said, hop.says) {
				t.Errorf("the log does not name the peer and the fault: %s", said)
			}
		})
	}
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

// No call fails, and no payload changes, when queue pairs of either end go to ERR in the middle of
// a transfer.
func TestQueuePairsFail(t *testing.T) {
	t.Run("sim", func(t *testing.T) {
		w, _ := simWorld(t)
		testQueuePairsFail(t, w)
	})
	t.Run("device", func(t *testing.T) { testQueuePairsFail(t, deviceWorld(t)) })
}

func testQueuePairsFail(t *testing.T, w *world) {
	var ends []*Fabric
	c, _ := w.pair(t, w.echo, func(c *tcp.Config) { ends = append(ends, c.Fabric.(*Fabric)) })
	stop := w.echoing(t, c, 4, 300_000)
	moved := func() int64 { return ends[0].Stats().Read + ends[0].Stats().Placed }
	for i := range 6 {
		before := moved()
		until(t, "payload moves", func() bool { return moved() > before })
		until(t, "a transfer is under way", ends[i%2].failBusy)
	}
	stop()
	until(t, "a queue pair notices", func() bool { return ends[0].Stats().QPErrors+ends[1].Stats().QPErrors > 0 })
}

// failBusy takes a queue pair with work under way to ERR, as a device does.
func (f *Fabric) failBusy() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, d := range f.devices {
		for q := range d.qps {
			q.mu.Lock()
			busy := q.err == nil && q.done != q.next
			q.mu.Unlock()
			if busy && q.qp.Fail() == nil {
				return true
			}
		}
	}
	return false
}

// In mode auto no call fails when a device dies under load: TCP takes over, until the device has
// returned.
func TestDeviceDiesAndReturns(t *testing.T) {
	w, net := simWorld(t)
	var client *Fabric
	c, _ := w.pair(t, w.echo, func(c *tcp.Config) { c.FabricOnly, c.BackoffMax, client = false, time.Hour, c.Fabric.(*Fabric) })
	if c.Carrier() != "rdma" || c.Why() != "" {
		t.Fatalf("carried by %q: %s", c.Carrier(), c.Why())
	}
	stop := w.echoing(t, c, 8, 50_000)
	net.Kill("sim0")
	until(t, "TCP takes over", func() bool { return c.Carrier() == "tcp" && strings.Contains(c.Why(), "down") })
	w.checkEcho(t, c, 300_000, 7)
	net.SetPort("sim0", true)
	client.signalAdded()
	until(t, "RDMA is back", func() bool { return c.Carrier() == "rdma" && c.Why() == "" })
	w.checkEcho(t, c, 300_000, 8)
	stop()
}

// All links hear that a port is back, also if one of them noticed it first.
func TestOneLinkSeesTheChangeFirst(t *testing.T) {
	_, net := simWorld(t)
	f := &Fabric{cfg: Config{Provider: net}}
	net.SetPort("sim0", false)
	f.rescan(nil)
	if f.rescan(nil) {
		t.Error("a change where there is none")
	}
	net.SetPort("sim0", true)
	here := netip.MustParseAddr("127.0.0.1")
	if _, err := f.path(discover.Route{Peer: here, Source: here}, 0); err != nil {
		t.Fatal(err)
	}
	if !f.rescan(nil) {
		t.Error("the others are not told")
	}
}

// With FabricOnly nothing but RDMA carries calls.
func TestForcedNeverFallsBack(t *testing.T) {
	w, net := simWorld(t)
	c, _ := w.pair(t, w.echo)
	net.Kill("sim0")
	until(t, "the links are gone", func() bool { return c.Carrier() == "" })
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if r, err := c.Call(ctx, wire.OpTest, nil, nil, nil); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a call without a device: %+v, %v", r, err)
	}
	net.SetPort("sim0", true)
	w.checkEcho(t, c, 100_000, 1)
	// A dial to a peer without RDMA fails, and the error says why.
	cfg := w.config(nil)
	cfg.Fabric, cfg.FabricOnly = nil, false
	l, addr := w.listen(t)
	serve(t, mustNew(t, cfg), l, w.echo)
	_, err := mustNew(t, w.config(w.fabric(t))).Dial(t.Context(), addr)
	if err == nil || !strings.Contains(err.Error(), "no RDMA") || !strings.Contains(err.Error(), "the peer has no RDMA device") {
		t.Errorf("dial a peer without RDMA: %v", err)
	}
	cfg = w.config(w.fabric(t))
	cfg.FabricOnly = false
	if c := dial(t, mustNew(t, cfg), addr); c.Carrier() != "tcp" || !strings.Contains(c.Why(), "the peer has no RDMA device") {
		t.Errorf("carried by %q: %s", c.Carrier(), c.Why())
	}
}

// If the MEMLOCK limit is too small, the error has the size needed, the limit and the remedy. In
// mode auto the link uses TCP.
func TestMemlockTooSmall(t *testing.T) {
	w, net := simWorld(t)
	const limit = 1 << 20
	l, addr := w.listen(t)
	cfg := w.config(w.fabric(t))
	serve(t, mustNew(t, cfg), l, w.echo)
	forced := mustNew(t, w.config(w.fabric(t)))
	cfg.Fabric, cfg.FabricOnly = w.fabric(t), false
	auto := mustNew(t, cfg)
	net.SetMemlock("sim0", limit)
	err := verbstest.LimitMemlock(limit, func() error {
		if c := dial(t, auto, addr); c.Carrier() != "tcp" || !strings.Contains(c.Why(), "MEMLOCK") {
			t.Errorf("carried by %q: %s", c.Carrier(), c.Why())
		}
		_, err := forced.Dial(t.Context(), addr)
		return err
	})
	var m *verbs.MemlockError
	if !errors.As(err, &m) || m.Limit != limit || m.Need <= limit || !strings.Contains(err.Error(), "LimitMEMLOCK=infinity") {
		t.Errorf("forced: %v", err)
	}
}

// Calls go on over TCP when the arena has grown beyond the memory that the device may lock.
func TestArenaGrowsPastMemlock(t *testing.T) {
	w, net := simWorld(t)
	c, _ := w.pair(t, w.echo, func(c *tcp.Config) { c.FabricOnly = false })
	w.checkEcho(t, c, 1<<20, 1)
	// The server releases its buffer after its reply. Until then the buffer's block, which is registered, serves only
	// that size, so the loop below would leave it to the second echo.
	until(t, "the server releases its buffer", func() bool { return w.mem.Stats().Buffers == 0 })
	net.SetMemlock("sim0", 1)
	chunks := func() (n int) {
		w.mem.Chunks(func([]byte) { n++ })
		return n
	}
	for before := chunks(); chunks() < before+2; {
		get(t, w, 4<<20)
	}
	w.checkEcho(t, c, 1<<20, 2)
	until(t, "TCP takes over", func() bool { return c.Carrier() == "tcp" && strings.Contains(c.Why(), "no RDMA") })
}

// Payload that is longer than the port's longest message is moved in several pieces.
func TestPayloadAboveMaxMsgSz(t *testing.T) {
	w, net := simWorld(t, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, MaxMsg: 150_000})
	longest := 0
	net.Fault(func(a sim.Attempt) sim.Verdict {
		longest = max(longest, a.Length)
		return sim.Verdict{}
	})
	c, _ := w.pair(t, w.echo)
	w.checkEcho(t, c, 4<<20, 1)
	net.Fault(nil)
	if longest != 150_000 {
		t.Errorf("the longest message had %d bytes", longest)
	}
	w, _ = simWorld(t, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, MaxMsg: 4096})
	l, addr := w.listen(t)
	defer l.Close()
	if _, err := mustNew(t, w.config(w.fabric(t))).Dial(t.Context(), addr); err == nil || !strings.Contains(err.Error(), "messages of 4096 bytes") {
		t.Errorf("a port that carries next to nothing: %v", err)
	}
}

func TestTimersOfZeroAreRejected(t *testing.T) {
	w, _ := simWorld(t)
	bad := quick
	bad.Timeout = 0
	if _, err := Open(Config{Memory: w.mem, Provider: w.p, Timers: bad}); err == nil || !strings.Contains(err.Error(), "wait for ever") {
		t.Error(err)
	}
}

// brokenPosts is a provider whose posts can be made to fail in the middle of a list.
type brokenPosts struct {
	verbs.Provider
	armed *atomic.Bool
}

type brokenDevice struct {
	verbs.DeviceProvider
	armed *atomic.Bool
}

type brokenPD struct {
	verbs.PDProvider
	armed *atomic.Bool
}

type brokenQP struct {
	verbs.QPProvider
	armed *atomic.Bool
}

func (p brokenPosts) Open(name string) (verbs.DeviceProvider, error) {
	d, err := p.Provider.Open(name)
	return brokenDevice{d, p.armed}, err
}

func (d brokenDevice) AllocPD() (verbs.PDProvider, error) {
	pd, err := d.DeviceProvider.AllocPD()
	return brokenPD{pd, d.armed}, err
}

func (p brokenPD) CreateQP(send, recv verbs.CQProvider, c *verbs.QPCap) (verbs.QPProvider, error) {
	q, err := p.PDProvider.CreateQP(send, recv, c)
	return brokenQP{q, p.armed}, err
}

func (q brokenQP) PostSend(wr []verbs.SendWR, sge []verbs.SGE) (int, error) {
	if len(wr) > 1 && q.armed.CompareAndSwap(true, false) {
		n, err := q.QPProvider.PostSend(wr[:1], sge)
		return n, errors.Join(err, syscall.ENOMEM)
	}
	return q.QPProvider.PostSend(wr, sge)
}

// If a device accepts only a part of a post (bad_wr), each of its requests ends once, and the calls
// go on.
func TestPartialPost(t *testing.T) {
	w, _ := simWorld(t)
	var armed atomic.Bool
	w.p = brokenPosts{w.p, &armed}
	c, server := w.pair(t, w.echo, func(c *tcp.Config) { c.Streams = 1 })
	for i := range 20 {
		armed.Store(true) // the server's WRITE is taken, its SEND is not
		w.checkEcho(t, c, 100_000, uint64(i))
		if armed.Load() {
			t.Fatal("no post was broken")
		}
	}
	if s := server.Stats(); s.Executed == 0 {
		t.Errorf("%+v: no answer was lost", s)
	}
}
