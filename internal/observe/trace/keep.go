package trace

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// Daemons keep the slowest requests of each period separately, so that a busy minute does not push out the records of
// the one before.
const (
	period  = 10 * time.Second
	periods = int(Memory/period) + 1

	maxRequests = 256 // per period; an hour of records takes 11 MB
	maxSlow     = 32
	maxFailed   = 8
)

// slowest keeps the slowest things of each period. The zero value is ready.
type slowest[T any] struct {
	mu   sync.Mutex
	ring [periods]bucket[T]
}

type bucket[T any] struct {
	number int
	kept   []timed[T]    // the slowest first
	floor  time.Duration // the duration of the slowest entry that was dropped
}

type timed[T any] struct {
	took time.Duration
	v    T
}

// periodOf returns the number of a period. It is above 0 also in the simulated time of tests, in which Now is negative.
func periodOf(t time.Duration) int { return int((t + 1<<62) / period) }

func (s *slowest[T]) add(v T, took, now time.Duration, most int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := periodOf(now)
	b := &s.ring[n%periods]
	if b.number != n {
		*b = bucket[T]{number: n}
	}
	if len(b.kept) == most {
		last := b.kept[most-1].took
		if b.floor = max(b.floor, min(took, last)); took <= last {
			return
		}
		b.kept = b.kept[:most-1]
	}
	at, _ := slices.BinarySearchFunc(b.kept, took, func(x timed[T], d time.Duration) int { return cmp.Compare(d, x.took) })
	b.kept = slices.Insert(b.kept, at, timed[T]{took, v})
}

// find returns a limited number of matching entries, the slowest first. It also returns the duration of the slowest
// dropped entry of each period, the newest period first.
func (s *slowest[T]) find(now time.Duration, most int, match func(*T) bool) (out []T, floors []time.Duration) {
	var found []timed[T]
	for ago := range periods {
		n, floor := periodOf(now)-ago, time.Duration(0)
		s.mu.Lock()
		if b := &s.ring[n%periods]; b.number == n {
			floor = b.floor
			for i := range b.kept {
				if match(&b.kept[i].v) {
					found = append(found, b.kept[i])
				}
			}
		}
		s.mu.Unlock()
		floors = append(floors, floor)
	}
	slices.SortStableFunc(found, func(a, b timed[T]) int { return cmp.Compare(b.took, a.took) })
	for _, x := range found[:min(len(found), most)] {
		out = append(out, x.v)
	}
	return out, floors
}

// Ops are the operations that mounts have reported to a replica. The zero value is ready.
type Ops struct{ slow, failed slowest[ClientOp] }

// A ClientOp is a report with its origin.
type ClientOp struct {
	Report
	Client, Job string
}

// Add adds a report.
func (o *Ops) Add(x ClientOp) {
	switch {
	case len(x.Op) > MaxOp:
	case x.Failed:
		o.failed.add(x, x.Took, Now(), maxFailed)
	default:
		o.slow.add(x, x.Took, Now(), maxSlow)
	}
}

// Find returns the slowest matching operations. The limit applies separately to failed and to successful ones.
func (o *Ops) Find(most int, match func(*ClientOp) bool) []ClientOp {
	slow, _ := o.slow.find(Now(), most, match)
	failed, _ := o.failed.find(Now(), most, match)
	return append(slow, failed...)
}

// Requests are the slow requests that a daemon has served.
type Requests struct {
	began   time.Duration
	slowest slowest[Request]
}

// NewRequests returns an empty record. A daemon calls it at startup.
func NewRequests() *Requests { return &Requests{began: Now()} }

// A Keeper is a handler that wants the transport to record its slow requests.
type Keeper interface{ SlowRequests() *Requests }

// An Answer is what a daemon knows of some requests. It travels as JSON.
type Answer struct {
	Requests []Request     `json:"requests"`
	Uptime   time.Duration `json:"uptime"`
	// Floors has the duration of the slowest dropped request for each period, the newest period first.
	Floors []time.Duration `json:"floors"`
}

// maxAnswer bounds the requests of an Answer.
const maxAnswer = 8000

// Find returns the requests that match one of the names. A name that has only its ID set matches all requests with
// that ID.
func (r *Requests) Find(names []Name) Answer {
	wanted := map[Name]bool{}
	for _, n := range names {
		wanted[n] = true
	}
	now := Now()
	found, floors := r.slowest.find(now, maxAnswer, func(x *Request) bool { return wanted[x.Name] || wanted[Name{ID: x.ID}] })
	for i := range found {
		found[i].Ended -= now
	}
	return Answer{Requests: found, Uptime: now - r.began, Floors: floors}
}

// Explain splits the duration of a call into parts; ago is the time since the call ended. The receiver is the answer
// of the daemon that served the call, and may be nil.
//
// Time that the daemon did not account for is attributed to the network. If the daemon has no record of the call, it
// is assumed to have been fast, unless it has dropped records or restarted since.
func (a *Answer) Explain(c Call, ago time.Duration) (s Split, holder string) {
	if a == nil {
		s[Unknown] = c.Took
		return s, ""
	}
	switch r := a.Request(c.Name); {
	case r != nil:
		s, holder = r.Split.Scaled(min(r.Split.Sum(), c.Took)), r.Holder
	case a.Uptime < ago+c.Took:
		s[Unknown] = c.Took
	default:
		for i := max(int(ago/period)-1, 0); i < len(a.Floors) && i <= int((ago+c.Took)/period)+1; i++ {
			s[Unknown] = max(s[Unknown], min(a.Floors[i], c.Took))
		}
	}
	s[Network] += c.Took - s.Sum()
	return s, holder
}

// Request returns the slowest request with a name, or nil.
func (a *Answer) Request(n Name) *Request {
	if a != nil {
		for i := range a.Requests {
			if a.Requests[i].Name == n {
				return &a.Requests[i]
			}
		}
	}
	return nil
}
