package work

import "sync"

// A goroutineCache keeps goroutines for reuse. A new goroutine has to grow its stack several times on its way through
// the transport, which costs as much as the call itself.
type goroutineCache struct {
	mu      sync.Mutex
	idle    []chan func() // the last one has the warmest stack
	stopped bool
}

const maxIdle = 256

// Start is like a go statement, for a short task that makes a call. Wait does not wait for it.
func (g *Group) Start(task func()) {
	c := &g.goroutines
	c.mu.Lock()
	last := len(c.idle) - 1
	if last < 0 {
		c.mu.Unlock()
		go c.serve(task)
		return
	}
	next := c.idle[last]
	c.idle = c.idle[:last]
	c.mu.Unlock()
	next <- task
}

// Background is like Start, but Wait waits for the task.
func (g *Group) Background(task func()) {
	g.Add(1)
	g.Start(func() {
		defer g.Done()
		task()
	})
}

func (c *goroutineCache) serve(task func()) {
	for next := make(chan func(), 1); task != nil; task = <-next {
		if task(); !c.park(next) {
			return
		}
	}
}

// park offers a goroutine for another task, and reports whether it is wanted.
func (c *goroutineCache) park(next chan func()) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stopped || len(c.idle) == maxIdle {
		return false
	}
	c.idle = append(c.idle, next)
	return true
}

// stop ends the idle goroutines. Later tasks still run, each on a new one.
func (c *goroutineCache) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, next := range c.idle {
		close(next)
	}
	c.idle, c.stopped = nil, true
}
