// Package bandwidth makes the programs of one client keep to the limits of `rfs job limit --bandwidth`.
//
// A read or write waits before it takes any lock or lease. Write-back is never delayed, so a recall takes no longer
// under a limit. A delay at the targets would leave versions prepared, and make clients report the targets as silent.
//
// Each limit is a token bucket that may be in debt: a call waits until the calls before it and a part of its own bytes
// are paid for. Unlike the reservations of x/time/rate, a wait follows a change of the limit at once. That matters
// because the client's part of a job's limit changes all the time.
package bandwidth

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/internal/base/fair"
)

// burst bounds what an unused bucket accumulates: the bytes that its limit allows in this time.
const burst = 100 * time.Millisecond

// askEvery is how often a waiting call looks whether others need what it holds (fair.Debtor).
const askEvery = 50 * time.Millisecond

// maxDebt is how far ahead of a limit such calls still count. Otherwise the next write could wait for hours.
const maxDebt = time.Minute

// Limits are the limits of one client. The zero value has none. Its methods may be called from any goroutine.
type Limits struct {
	// Advance is the fraction of its bytes that a call pays before it begins. Each client should draw its own. Otherwise
	// the clients of a job would all begin a call when the limit is set, and go on in waves that exceed it.
	Advance float64

	all atomic.Pointer[[]fair.Limit] // those of the buckets

	mu      sync.Mutex
	buckets []*bucket
	exempt  []rfs.InodeID // with one entry for each Exempt that has not ended
	changed chan struct{} // closed when waits may have become shorter; nil if nobody listens
}

type bucket struct {
	fair.Limit              // its Bandwidth is 0 once the limit is lifted
	charged, earned float64 // bytes so far
	owed            float64 // charged after the last call that could not wait
	at              time.Time
	waiting         map[*ticket]struct{}
}

func (b *bucket) earn(now time.Time) {
	rate := float64(b.Bandwidth)
	b.earned, b.at = min(b.earned+rate*now.Sub(b.at).Seconds(), b.charged+rate*burst.Seconds()), now
}

// A ticket is a call's place in a bucket. The call may begin when the bucket has earned so much.
type ticket struct {
	*bucket
	due float64
}

// Set replaces the limits. Those that stay keep their debts.
func (l *Limits) Set(all []fair.Limit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	old, now := l.buckets, time.Now()
	for _, b := range old {
		b.earn(now)
		b.Bandwidth = 0
	}
	l.buckets = nil
	for _, x := range all {
		b := &bucket{at: now, waiting: map[*ticket]struct{}{}}
		if i := slices.IndexFunc(old, func(b *bucket) bool { return b.User == x.User && b.Job == x.Job }); i >= 0 {
			b = old[i]
		}
		b.Limit, l.buckets = x, append(l.buckets, b)
	}
	l.all.Store(new(slices.Clone(all)))
	l.wake()
}

// Any reports whether there is a limit. It takes no lock.
func (l *Limits) Any() bool {
	all := l.all.Load()
	return all != nil && len(*all) > 0
}

// Covers reports whether a limit applies to k. It takes no lock, since a common mount knows the limits of all jobs.
func (l *Limits) Covers(k fair.Key) bool {
	all := l.all.Load()
	return all != nil && slices.ContainsFunc(*all, func(x fair.Limit) bool { return x.Covers(k) })
}

// Exempt lets the calls on a file begin at once, until end is called. Their bytes still count. A recall needs this,
// because it waits for the pages that the kernel has locked for such calls.
func (l *Limits) Exempt(file rfs.InodeID) (end func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.exempt = append(l.exempt, file)
	l.wake()
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		i := slices.Index(l.exempt, file)
		l.exempt = slices.Delete(l.exempt, i, i+1)
	}
}

func (l *Limits) wake() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// Await counts n bytes of a file, and waits until the limits of k allow them, but no longer than patience. If ctx ends
// first, Await returns its cause, and the bytes do not count.
func (l *Limits) Await(ctx context.Context, k fair.Key, file rfs.InodeID, n int, patience time.Duration) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	tickets, now := make([]ticket, 0, 2), time.Now()
	for _, b := range l.buckets {
		if b.Covers(k) {
			b.earn(now)
			tickets = append(tickets, ticket{b, b.charged + l.Advance*float64(n)})
			if b.charged += float64(n); patience == 0 {
				b.owed = b.charged
			}
		}
	}
	err := l.await(ctx, tickets, file, patience)
	if err != nil || timeLeft(tickets, time.Now()) > maxDebt && fair.MayOwe(ctx) {
		for i := range tickets {
			tickets[i].refund(float64(n))
		}
		l.wake()
	}
	return err
}

// AwaitOwed waits until the bytes that could not wait are paid for. A program that writes only through a mapping meets
// its limit here, in msync(2).
func (l *Limits) AwaitOwed(ctx context.Context, k fair.Key, file rfs.InodeID) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	tickets := make([]ticket, 0, 2)
	for _, b := range l.buckets {
		if b.Covers(k) {
			tickets = append(tickets, ticket{b, b.owed})
		}
	}
	return l.await(ctx, tickets, file, math.MaxInt64)
}

// await waits until the tickets are due. mu is held, and is released during the wait.
func (l *Limits) await(ctx context.Context, tickets []ticket, file rfs.InodeID, patience time.Duration) (err error) {
	began := time.Now()
	if patience <= 0 || timeLeft(tickets, began) <= 0 {
		return nil
	}
	queued := slices.Clone(tickets) // so that a call that need not wait allocates nothing
	for i := range queued {
		queued[i].waiting[&queued[i]] = struct{}{}
	}
	defer func() {
		for i := range queued {
			delete(queued[i].waiting, &queued[i])
		}
		copy(tickets, queued)
	}()
	for now := began; err == nil; now = time.Now() {
		wait := min(timeLeft(queued, now), patience-now.Sub(began))
		if wait <= 0 || slices.Contains(l.exempt, file) || fair.MayOwe(ctx) {
			return nil
		}
		wait = min(wait, askEvery)
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		changed := l.changed
		l.mu.Unlock()
		err = work.Pause(ctx, wait, changed)
		l.mu.Lock()
	}
	return err
}

// refund takes the n bytes of a ticket out of its bucket. Only the calls behind it move up.
func (t *ticket) refund(n float64) {
	if t.charged -= n; t.owed > t.due {
		t.owed -= n
	}
	for other := range t.waiting {
		if other.due > t.due {
			other.due -= n
		}
	}
}

// timeLeft returns how long it takes until all tickets are due, or an hour if it takes longer.
func timeLeft(tickets []ticket, now time.Time) time.Duration {
	seconds := 0.0
	for _, t := range tickets {
		if t.earn(now); t.Bandwidth > 0 && t.due-t.earned >= 1 {
			seconds = max(seconds, (t.due-t.earned)/float64(t.Bandwidth))
		}
	}
	return time.Duration(min(seconds, 3600) * float64(time.Second))
}
