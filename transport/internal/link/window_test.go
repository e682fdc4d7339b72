package link

import (
	"context"
	"sync"
	"testing"
	"time"

	"rfs/internal/base/fair"
	"rfs/transport"
	"rfs/transport/wire"
)

func TestWindowServesInOrder(t *testing.T) {
	var w window
	w.update(wire.Grant{Messages: 2, Bytes: 100, Serial: 5, Cookie: 1})
	a, waited, ok := w.acquire(t.Context(), fair.Key{}, 60, nil)
	if waited || !ok {
		t.Fatal("an empty window made a call wait")
	}
	order := make(chan int, 2)
	var wg sync.WaitGroup
	for i, cost := range []uint64{60, 10} { // the second would fit at once
		wg.Go(func() {
			ch, _, _ := w.acquire(context.Background(), fair.Key{}, cost, nil)
			order <- i
			w.release(ch)
		})
		for { // until it waits
			w.mu.Lock()
			n := w.waiting.Len()
			w.mu.Unlock()
			if n == i+1 {
				break
			}
			time.Sleep(time.Millisecond)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, ok := w.acquire(ctx, fair.Key{}, 1, nil); ok {
		t.Error("a call went past who waits")
	}
	w.update(wire.Grant{Messages: 1, Bytes: 100, Serial: 7, Cookie: 1})
	w.update(wire.Grant{Messages: 9, Bytes: 900, Serial: 6, Cookie: 1}) // late: not taken
	w.release(a)
	wg.Wait()
	if first := <-order; first != 0 {
		t.Error("the later call went first")
	}
	if w.grant.Messages != 1 || w.messages != 0 || w.bytes != 0 {
		t.Errorf("%+v", w.grant)
	}
	w.update(wire.Grant{Messages: 3, Bytes: 300, Serial: 1, Cookie: 2}) // a server that began anew
	if w.grant.Messages != 3 {
		t.Errorf("%+v", w.grant)
	}
}

func TestQuietUsersOverdrawAFullWindow(t *testing.T) {
	var w window
	w.update(wire.Grant{Messages: 256, Bytes: baseCredits, Serial: 1})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for i, want := range []int{32, 8, 8, 0} {
		got := -1
		for ok := true; ok; got++ {
			_, _, ok = w.acquire(ended, fair.Key{User: uint32(i)}, leastCost, nil)
		}
		if got != want {
			t.Errorf("user %d began %d calls, want %d", i, got, want)
		}
	}
}

func TestAHandlerKnowsTheUserAndTheJob(t *testing.T) {
	l, addr := listen(t, "unix")
	keys := make(chan fair.Key, 1)
	serve(t, newTransport(t), l, func(ctx context.Context, r transport.Request) {
		keys <- fair.Of(ctx)
		_ = r.Reply(wire.StatusOK, nil, nil, 0)
	})
	c := dial(t, newTransport(t), addr)
	for _, want := range []fair.Key{{User: 0x01020304, Job: 0x85868788}, fair.Urgent, {}} {
		if _, err := c.Call(fair.With(t.Context(), want), wire.OpRead, nil, nil, nil); err != nil {
			t.Fatal(err)
		}
		if got := <-keys; got != want {
			t.Errorf("the handler sees %v, want %v", got, want)
		}
	}
}
