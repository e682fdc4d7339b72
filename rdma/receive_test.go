package rdma

import (
	"bytes"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/verbs"
	"rfs/verbs/sim"
)

// openQPair returns a queue pair that ends with the test.
func openQPair(t testing.TB, f *Fabric, r role) *qpair {
	t.Helper()
	q, err := f.open(somewhere, somewhere, 0, r)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := q.Close(); err != nil {
			t.Error(err)
		}
	})
	return q.(*qpair)
}

// A flow is a client's queue pair, and a server's that checks its messages.
type flow struct {
	from, to *qpair
	sent     int
	arrived  atomic.Int64
}

func newFlow(t *testing.T, near, far *Fabric) *flow {
	f := &flow{from: openQPair(t, near, role{client: true}), to: openQPair(t, far, role{first: true, share: true})}
	if err := errors.Join(f.to.Connect(f.from.Offer()), f.from.Connect(f.to.Offer())); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for _, q := range []*qpair{f.from, f.to} {
		wg.Go(func() {
			_ = q.Run(func(msg []byte) error {
				if i := int(f.arrived.Add(1)) - 1; !bytes.Equal(msg, f.message(i)) {
					t.Errorf("message %d is not the one that was sent", i)
				}
				return nil
			})
		})
	}
	t.Cleanup(func() { f.from.Fail(); f.to.Fail(); wg.Wait() })
	return f
}

func (f *flow) message(i int) []byte {
	sizes := []int{1, transport.MaxMessage, 100, 300, 5000, 64, 2000}
	return bytes.Repeat([]byte{byte(i + int(f.from.epoch))}, sizes[i%len(sizes)])
}

func (f *flow) send(n int) {
	for range n {
		f.from.Post(&tcp.Work{Message: [3][]byte{f.message(f.sent)}, Owner: new(tally)})
		f.sent++
	}
}

func (f *flow) wait(t *testing.T) {
	t.Helper()
	until(t, "all messages arrive", func() bool { return int(f.arrived.Load()) == f.sent })
}

// neighbour returns a new flow to the same group as f.
func (f *flow) neighbour(t *testing.T) *flow {
	for {
		if next := newFlow(t, f.from.d.f, f.to.d.f); next.to.group == f.to.group {
			return next
		}
	}
}

// Peers send more than a pool holds while its poller stands still. No link fails, and no message is lost.
func TestPoolRunsEmpty(t *testing.T) {
	w, net := simWorld(t)
	flows := []*flow{newFlow(t, w.fabric(t), w.fabric(t))}
	for len(flows)*(receives-reservedCredits) <= poolReceives {
		flows = append(flows, flows[0].neighbour(t))
	}
	repeated := make(chan struct{})
	often := sync.OnceFunc(func() { close(repeated) })
	net.Fault(func(a sim.Attempt) (v sim.Verdict) {
		if a.Attempt > 7 {
			often()
		}
		return v
	})
	flows[0].to.group.do(func() {
		for _, f := range flows {
			f.send(100)
		}
		<-repeated
	})
	for _, f := range flows {
		f.wait(t)
	}
}

// A pool whose completions a driver has dropped still serves its queue pairs, and gets no new ones.
func TestPoolLosesReceives(t *testing.T) {
	w, _ := simWorld(t)
	f := newFlow(t, w.fabric(t), w.fabric(t))
	g := f.to.group
	for lost := 0; lost <= poolReceives/2; lost += 50 {
		dying := f.neighbour(t)
		g.do(func() {
			dying.send(50)
			for left, wc := 50, make([]verbs.WC, 50); left > 0; {
				n, _ := g.cq.Poll(wc)
				left -= n
				runtime.Gosched()
			}
		})
	}
	f.send(2 * poolReceives)
	f.wait(t)
	g.do(func() {})
	if f.neighbour(t).to.pool == f.to.pool {
		t.Error("the pool takes another queue pair")
	}
}

// A new queue pair does not get a message that an earlier one with the same number has left in the completion queue.
func TestNumberIsUsedAgain(t *testing.T) {
	w, net := simWorld(t)
	f := newFlow(t, w.fabric(t), w.fabric(t))
	g := f.to.group
	f.send(1)
	f.wait(t)
	g.remove(f.to)
	next := &qpair{d: g.d, qp: f.to.qp, seat: f.to.seat}
	var wg sync.WaitGroup
	g.do(func() {
		f.send(3)
		net.Wait()
		wg.Go(func() { g.add(next) })
		until(t, "the new one waits", g.asked.Load)
	})
	wg.Wait()
	if g.remove(next); len(next.early) > 0 || g.d.f.Stats().Stale == 0 {
		t.Errorf("it got %d messages: %+v", len(next.early), g.d.f.Stats())
	}
}

func TestBrokenGroupIsReplaced(t *testing.T) {
	w, _ := simWorld(t)
	near, far := w.fabric(t), w.fabric(t)
	q := newFlow(t, near, far).to
	q.group.do(func() { q.group.fail(verbs.ErrState) })
	<-q.failed
	for range maxPollers + 1 {
		f := newFlow(t, near, far)
		f.send(1)
		f.wait(t)
	}
}

// A queue pair returns the ring that it has borrowed, and also sends if there is none to borrow.
func TestOutbox(t *testing.T) {
	for _, limit := range []int64{16 << 20, 8 << 20} { // each size of buffers takes 4 MiB
		w, _ := simWorld(t)
		near := w.fabric(t)
		near.messages["sim0"], _ = arena.New(arena.Config{Bytes: limit})
		f := newFlow(t, near, w.fabric(t))
		idle := near.Stats().messageBytes
		f.send(200)
		f.wait(t)
		f.from.endLoan()
		until(t, "the ring is back", func() bool { return near.Stats().messageBytes == idle })
	}
}
