package link

import (
	"context"
	"sync"
	"testing"
	"time"

	"rfs/transport/wire"
)

func TestWindowServesInOrder(t *testing.T) {
	var w window
	w.update(wire.Grant{Messages: 2, Bytes: 100, Serial: 5, Cookie: 1})
	a, waited, ok := w.acquire(t.Context(), 60, nil)
	if waited || !ok {
		t.Fatal("an empty window made a call wait")
	}
	order := make(chan int, 2)
	var wg sync.WaitGroup
	for i, cost := range []uint64{60, 10} { // the second would fit at once
		wg.Go(func() {
			ch, _, _ := w.acquire(context.Background(), cost, nil)
			order <- i
			w.release(ch, cost)
		})
		for { // until it waits
			w.mu.Lock()
			n := len(w.waiting)
			w.mu.Unlock()
			if n == i+1 {
				break
			}
			time.Sleep(time.Millisecond)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, ok := w.acquire(ctx, 1, nil); ok {
		t.Error("a call went past who waits")
	}
	w.update(wire.Grant{Messages: 1, Bytes: 100, Serial: 7, Cookie: 1})
	w.update(wire.Grant{Messages: 9, Bytes: 900, Serial: 6, Cookie: 1}) // late: not taken
	w.release(a, 60)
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
