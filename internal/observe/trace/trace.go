// Package trace records slow operations, and works out where their time went.
//
//	mount                                               replica that leads      any daemon
//	Work: the steps that an operation waited for                                Timer: the parts of one request
//	  | it took SlowOp or longer                                                  | it took SlowCall or longer
//	Client: the slowest, until they are reported ------> Ops                     Requests
//	                                      heartbeat       |                       |
//	                                       `rfs trace` asks both, and joins steps and requests by trace id and request id
//
// A client knows how long a call took, and the daemon knows how it spent its share of that time. The remainder is
// attributed to the network. Only durations are exchanged, so the hosts' clocks need not agree. All records are in
// memory, and limited in size.
//
// Anything faster than SlowCall takes no shared lock, allocates nothing and leaves no record.
package trace

import (
	"context"
	"time"
)

const (
	// SlowOp is the threshold at which a mount reports an operation.
	SlowOp = 10 * time.Millisecond
	// SlowCall is the threshold at which a client records a call or a wait, and a daemon records a request.
	SlowCall = time.Millisecond
	// Memory is how long daemons keep their records.
	Memory = time.Hour
)

// A Part is a category of time spent, such as network or disk. Its values are part of the protocol.
type Part uint8

// The parts.
const (
	InClient Part = iota // the mount's own work, and calls that were too fast to be noted
	Queue                // waits for memory, credits, a turn or other requests, on a client or in a daemon
	Network
	Disk
	Raft
	Recall
	Unknown // a call of which the daemon's record is missing
	parts
)

var partNames = [parts]string{"client", "queue", "network", "disk", "raft", "recall", "unknown"}

func (p Part) String() string { return partNames[min(p, Unknown)] }

// A Split has the time of each Part.
type Split [parts]time.Duration

// Add adds another split.
func (s *Split) Add(o Split) {
	for p := range s {
		s[p] += o[p]
	}
}

// Sum returns the time of all parts.
func (s Split) Sum() (sum time.Duration) {
	for _, d := range s {
		sum += d
	}
	return sum
}

// Largest returns the part with the most time.
func (s Split) Largest() (most Part) {
	for p := range parts {
		if s[p] > s[most] {
			most = p
		}
	}
	return most
}

// Scaled returns a split of d in the proportions of s.
func (s Split) Scaled(d time.Duration) Split {
	sum := float64(max(s.Sum(), 1))
	for p := range s {
		s[p] = time.Duration(float64(s[p]) / sum * float64(d))
	}
	s[s.Largest()] += d - s.Sum()
	return s
}

// Key is the context key for the trace id. Its value is a *Work on a client, and a *Timer in a daemon. Package
// transport also uses other types.
type Key struct{}

func valueOf[T any](ctx context.Context) *T {
	v, _ := ctx.Value(Key{}).(*T)
	return v
}

var epoch = time.Now()

// Now returns the time since an arbitrary fixed moment. It reads only the monotonic clock, at half the cost of
// time.Now.
func Now() time.Duration { return time.Since(epoch) }
