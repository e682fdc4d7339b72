package replica

import (
	"context"
	"sync"
	"time"

	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// pendingAfter is how long a request waits here before its answer is "pending". The client then sends it again.
const pendingAfter = time.Second

// await calls look until it says that the wait is over. look also returns a channel that is closed at the next change.
// It must get that channel before it reads the state, or it could miss a change. await returns false after
// pendingAfter, or when ctx or the leadership ends.
func (l *lead) await(ctx context.Context, look func() (change <-chan struct{}, over bool)) bool {
	change, over := look()
	if over {
		return true // most requests need no timer
	}
	ctx, cancel := context.WithTimeout(ctx, pendingAfter)
	defer cancel()
	for !over && l.sleep(ctx, change) {
		change, over = look()
	}
	return over
}

// sleep waits until a channel is closed. It reports false if ctx or the leadership ends before.
func (l *lead) sleep(ctx context.Context, until <-chan struct{}) bool {
	select {
	case <-until:
		return true
	case <-ctx.Done():
	case <-l.done:
	}
	return false
}

// pending is the answer to a request whose wait has timed out.
func (l *lead) pending() *metapb.Response {
	if l.ended() {
		return l.r.group.NotLeader()
	}
	return &metapb.Response{Pending: true}
}

// pendingOrCancelled is pending for a request whose ctx ends only when the client or the replica gives the request up.
func (l *lead) pendingOrCancelled(ctx context.Context) *metapb.Response {
	if ctx.Err() != nil && !l.ended() {
		return metapb.Refused(wire.StatusCancelled)
	}
	return l.pending()
}

func (l *lead) ended() bool { return pause.IsOver(l.done) }

// watch wakes the requests that wait for a change of K.
type watch[K comparable] struct {
	mu sync.Mutex
	m  map[K]chan struct{}
}

// on returns a channel that is closed at the next change of k. Call it before reading the state.
func (w *watch[K]) on(k K) <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.m == nil {
		w.m = map[K]chan struct{}{}
	}
	c := w.m[k]
	if c == nil {
		c = make(chan struct{})
		w.m[k] = c
	}
	return c
}

func (w *watch[K]) wake(k K) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if c := w.m[k]; c != nil {
		close(c)
		delete(w.m, k)
	}
}

func (w *watch[K]) wakeAll() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.m {
		close(c)
	}
	clear(w.m)
}
