package rdma

import (
	"bytes"
	"context"
	"errors"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"rfs/internal/base/invariants"
	"rfs/transport"
	"rfs/transport/tcp"
	"rfs/transport/wire"
	"rfs/verbs"
)

var somewhere = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 1}

// ends returns the two ends of a queue pair, of a client and of a server. The caller runs and closes them.
func (w *world) ends(t testing.TB, client, server *Fabric) (a, b *qpair) {
	t.Helper()
	x, err1 := client.Open(somewhere, somewhere, 0, true)
	y, err2 := server.Open(somewhere, somewhere, 0, false)
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(y.Connect(x.Offer()), x.Connect(y.Offer())); err != nil {
		t.Fatal(err)
	}
	return x.(*qpair), y.(*qpair)
}

// tally counts how often Done was called for each Work.
type tally struct {
	done   atomic.Int64
	failed atomic.Int64
}

func (o *tally) Done(_ *tcp.Work, err error) {
	o.done.Add(1)
	if err != nil {
		o.failed.Add(1)
	}
}

// Both ends use up each other's receives while neither handles messages. When they go on, each
// learns that receives are free again, and all messages arrive.
func TestCreditsFlowWhenBothEndsAreExhausted(t *testing.T) {
	w, _ := simWorld(t)
	f := w.fabric(t)
	a, b := w.ends(t, f, f)
	const messages = 500
	gate := make(chan struct{})
	var got [2]atomic.Int64
	var told tally
	var wg sync.WaitGroup
	for i, q := range []*qpair{a, b} {
		wg.Go(func() {
			_ = q.Run(func(msg []byte) error {
				<-gate
				if string(msg) != "a message" {
					t.Errorf("%q", msg)
				}
				got[i].Add(1)
				return nil
			})
		})
		for range messages {
			if !q.Post(&tcp.Work{Message: [3][]byte{[]byte("a "), []byte("mess"), []byte("age")}, Owner: &told}) {
				t.Fatal("not taken")
			}
		}
	}
	if n := told.done.Load(); n > 2*(receives-reservedCredits) {
		t.Errorf("%d messages were sent into %d receives", n, 2*(receives-reservedCredits))
	}
	close(gate)
	until(t, "all messages arrive", func() bool { return got[0].Load() == messages && got[1].Load() == messages })
	a.Fail()
	b.Fail()
	wg.Wait()
	if err := errors.Join(a.Close(), b.Close()); err != nil || told.done.Load() != 2*messages {
		t.Errorf("%d told, %v", told.done.Load(), err)
	}
	if f.Stats().NoCredit == 0 {
		t.Error("nobody waited for credits")
	}
}

// A client cannot read or write a server's memory, even if it knows the address and the key.
func TestServerMemoryIsOutOfReach(t *testing.T) {
	w, _ := simWorld(t)
	for _, read := range []bool{false, true} {
		f := w.fabric(t)
		a, b := w.ends(t, f, f)
		mine, theirs := get(t, w, 8192), get(t, w, 8192)
		fill(mine.Bytes(), 1)
		fill(theirs.Bytes(), 2)
		before := [2][]byte{bytes.Clone(mine.Bytes()), bytes.Clone(theirs.Bytes())}
		at, err := b.Lend(theirs.Bytes())
		if err != nil {
			t.Fatal(err)
		}
		var told tally
		work := &tcp.Work{Payload: mine.Bytes(), Remote: at, Owner: &told}
		if !read {
			work.Message[0] = []byte("x")
		}
		a.Post(work)
		err = a.Run(func([]byte) error { return nil })
		var wc *verbs.WCError
		if !errors.As(err, &wc) || wc.Status != verbs.StatusRemAccess {
			t.Errorf("read %v: the queue pair ended with %v", read, err)
		}
		if err := errors.Join(a.Close(), b.Close()); err != nil || told.failed.Load() != 1 || told.done.Load() != 1 {
			t.Errorf("told %d times, %d errors, %v", told.done.Load(), told.failed.Load(), err)
		}
		if !bytes.Equal(mine.Bytes(), before[0]) || !bytes.Equal(theirs.Bytes(), before[1]) {
			t.Error("memory changed")
		}
	}
}

// A completion of an earlier queue pair with the same number does not end a request of this one.
func TestStaleCompletion(t *testing.T) {
	w, _ := simWorld(t)
	f := w.fabric(t)
	a, b := w.ends(t, f, f)
	var told tally
	work := &tcp.Work{Payload: get(t, w, 4096).Bytes(), Owner: &told}
	a.mu.Lock()
	a.inFlight[0], a.next = sendSlot{work: work}, 1
	a.mu.Unlock()
	a.group.do(func() {
		a.received = func([]byte) error { return errors.New("a stale message") }
		id, num := uint64(a.epoch-1)<<32, a.qp.Num()
		a.group.complete([]verbs.WC{{ID: id, QPNum: num}, {ID: id | isReceive, QPNum: num, ByteLen: 9}})
	})
	if s := f.Stats(); s.QPErrors != 0 || told.done.Load() != 0 || s.Stale != 2 {
		t.Errorf("told %d, %+v", told.done.Load(), s)
	}
	if err := errors.Join(a.Close(), b.Close()); err != nil || told.done.Load() != 1 {
		t.Errorf("told %d, %v", told.done.Load(), err)
	}
}

// Connect returns an error or connects, whatever offer the peer sends.
func FuzzOffer(f *testing.F) {
	w, _ := simWorld(f)
	fab := w.fabric(f)
	good := offer{global: true, mtu: 5, reads: 16, qpn: 17, psn: 5, receives: 64}
	f.Add(good.encode())
	f.Add(make([]byte, offerSize))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		var o, again offer
		if o.parse(b) == nil {
			if err := again.parse(o.encode()); err != nil || again != o {
				t.Fatalf("%+v, %+v, %v", o, again, err)
			}
		}
		q, err := fab.Open(somewhere, somewhere, 0, false)
		if err != nil {
			t.Fatal(err)
		}
		_ = q.Connect(b)
		if err := q.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

func entries(t testing.TB, dir string) int {
	t.Helper()
	d, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	return len(d)
}

// 10 000 queue pairs are made, used and closed, and leave nothing behind.
func TestConnectCycles(t *testing.T) {
	w, _ := simWorld(t)
	f := w.fabric(t)
	cycle := func() {
		a, b := w.ends(t, f, f)
		var told tally
		a.Post(&tcp.Work{Message: [3][]byte{[]byte("hello")}, Owner: &told})
		heard := errors.New("heard")
		if err := b.Run(func([]byte) error { return heard }); !errors.Is(err, heard) {
			t.Fatal(err)
		}
		if err := errors.Join(a.Close(), b.Close()); err != nil || told.done.Load() != 1 {
			t.Fatalf("told %d times, %v", told.done.Load(), err)
		}
	}
	count := func() [4]int {
		return [4]int{runtime.NumGoroutine(), entries(t, "/proc/self/fd"), int(f.Stats().Regions), int(f.Stats().messageBytes)}
	}
	added := f.Added()
	cycle()
	<-added // the network is watched from now on, which takes descriptors
	before, cycles := count(), 10_000
	if invariants.Enabled {
		cycles = 1000
	}
	for range cycles {
		cycle()
	}
	until(t, "all is given back", func() bool { after := count(); return after[0] <= before[0] && after[1] <= before[1] })
	if after := count(); after[2] != before[2] || after[3] != 0 || f.Stats().QPairs != 0 {
		t.Errorf("goroutines, descriptors, regions, buffers: %v, before %v; %d queue pairs", after, before, f.Stats().QPairs)
	}
}

// The number of threads does not grow with that of connections, which wait in the netpoller.
func Test256Connections(t *testing.T) {
	for name, open := range map[string]func(testing.TB) *world{
		"sim": func(t testing.TB) *world { w, _ := simWorld(t); return w }, "fake": fakeWorld,
	} {
		t.Run(name, func(t *testing.T) {
			w := open(t)
			cfg := w.config(w.fabric(t))
			cfg.Streams = 1
			l, addr := w.listen(t)
			serve(t, mustNew(t, cfg), l, w.echo)
			cfg.Fabric = w.fabric(t)
			client := mustNew(t, cfg)
			var conns []*tcp.Conn
			var before int
			for i := range 256 {
				c := dial(t, client, addr)
				if r, err := c.Call(t.Context(), wire.OpTest, []byte("x"), nil, nil); err != nil || string(r.Header) != "x" {
					t.Fatalf("%+v, %v", r, err)
				}
				if conns = append(conns, c); i == 15 {
					before = entries(t, "/proc/self/task")
				}
			}
			if after := entries(t, "/proc/self/task"); after > before+16 {
				t.Errorf("%d threads with 256 connections, %d with 16", after, before)
			}
			for _, c := range conns {
				_ = c.Close()
			}
		})
	}
}

// A call with memory that no device knows fails, and the error says why.
func TestMemoryOutsideTheArena(t *testing.T) {
	w, _ := simWorld(t)
	c, _ := w.pair(t, w.echo)
	if _, err := c.Call(t.Context(), wire.OpTest, nil, heapBuf(make([]byte, 10_000)), nil); err == nil || !strings.Contains(err.Error(), "must come from the arena") {
		t.Error(err)
	}
	w.checkEcho(t, c, 10_000, 1)
	c, _ = w.pair(t, func(ctx context.Context, r transport.Request) {
		b := heapBuf(make([]byte, r.PayloadLen()))
		err := errors.Join(r.Pull(ctx, b, 0, len(b)), r.Reply(wire.StatusOK, nil, b, len(b)))
		_ = r.Reply(wire.StatusIO, []byte(err.Error()), nil, 0)
	})
	src, dst := get(t, w, 10_000), get(t, w, 10_000)
	r, err := c.Call(t.Context(), wire.OpTest, nil, src, dst)
	if err != nil || r.Status != wire.StatusIO || strings.Count(string(r.Header), "must come from the arena") != 2 {
		t.Errorf("%v %s, %v", r.Status, r.Header, err)
	}
}

type heapBuf []byte

func (b heapBuf) Bytes() []byte { return b }
func (b heapBuf) Retain()       {}
func (b heapBuf) Release()      {}

var _ transport.Buf = heapBuf(nil)
