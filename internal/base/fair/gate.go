package fair

import (
	"context"
	"sync"
	"time"
)

// A Gate bounds the cost of the requests under way, and lets the others wait for their fair turn. Its methods may be
// called from any goroutine. The zero value admits one request at a time, until SetCapacity is called.
type Gate struct {
	mu       sync.Mutex
	capacity int64
	reserve  int64
	used     int64
	present  map[uint32]int // requests that wait or are under way, by user
	queue    Queue[turn]
	last     Key // of the request that entered last
	ledger   Ledger
}

// A turn is a request that waits.
type turn struct {
	since time.Time
	ready chan struct{} // capacity 1
}

// SetCapacity sets the cost that may be under way. A request enters while less than capacity is used, so the last one
// may exceed it. A user who has no other request at the gate enters at once, if the request fits into capacity plus
// reserve. With a reserve, a quiet user therefore does not wait for the end of another's request.
func (g *Gate) SetCapacity(capacity, reserve int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.capacity, g.reserve = capacity, reserve
	g.admit(g.last)
}

// TryEnter is Enter for a caller that does not wait. It reports whether the request has entered.
func (g *Gate) TryEnter(k Key, cost int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.tryEnter(k, cost)
}

func (g *Gate) tryEnter(k Key, cost int64) bool {
	if g.present == nil {
		g.present = map[uint32]int{}
	}
	switch {
	case g.hasRoom(): // then nothing waits
		g.last = k
	case k == Urgent, g.present[k.User] == 0 && g.used+cost <= g.capacity+g.reserve:
	default:
		return false
	}
	g.used += cost
	g.present[k.User]++
	return true
}

func (g *Gate) hasRoom() bool { return g.used < max(g.capacity, 1) }

// Enter waits for the request's turn, or returns the error of ctx. After nil, the caller must call Leave with the same
// key and cost. Only a request that waits allocates, reads the clock, and asks for ctx.Done.
func (g *Gate) Enter(ctx context.Context, k Key, cost int64) error {
	g.mu.Lock()
	if g.tryEnter(k, cost) {
		g.mu.Unlock()
		return nil
	}
	x := &Item[turn]{Key: k, Cost: cost, Value: turn{time.Now(), make(chan struct{}, 1)}}
	g.present[k.User]++
	g.queue.Push(x)
	g.mu.Unlock()
	select {
	case <-x.Value.ready:
		return nil
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.queue.Remove(x) { // its turn came meanwhile
		return nil
	}
	g.ledger.Add(k, g.last, x.Value.since, time.Now())
	g.depart(k)
	return ctx.Err()
}

// Leave ends a request that has entered.
func (g *Gate) Leave(k Key, cost int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.used -= cost
	g.depart(k)
	if k == Urgent {
		k = g.last
	}
	g.admit(k)
}

func (g *Gate) depart(k Key) {
	if g.present[k.User]--; g.present[k.User] == 0 {
		delete(g.present, k.User)
	}
}

// admit lets waiting requests in while the capacity allows. It records their waits as caused by the key whose request
// has just left. Over many waits, each key is thus blamed in proportion to its use of the gate.
func (g *Gate) admit(behind Key) {
	for g.queue.Len() > 0 && g.hasRoom() {
		x := g.queue.Pop()
		g.used, g.last = g.used+x.Cost, x.Key
		g.ledger.Add(x.Key, behind, x.Value.since, time.Now())
		x.Value.ready <- struct{}{}
	}
}

// Waiting returns the number of requests that wait.
func (g *Gate) Waiting() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.queue.Len()
}

// Waits returns who has lately waited because of whom. See Ledger.Waits.
func (g *Gate) Waits() []Wait {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.ledger.Waits(time.Now())
}
