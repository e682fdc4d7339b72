package fair

import (
	"cmp"
	"slices"
	"time"
)

// A Wait says how much the requests of one key have lately waited for those of another, or for its own.
type Wait struct {
	Key, Behind Key
	Rate        float64 // requests per second that have waited
	Load        float64 // their average number in the queue; Load/Rate is the mean wait in seconds
}

// A Ledger adds up the waits of the current period and of the one before. The zero value is ready. It is not safe for
// concurrent use.
type Ledger struct {
	began           time.Time // of the current period
	current, before map[[2]Key]waited
}

type waited struct {
	requests int
	time     time.Duration
}

const (
	period = 3 * time.Second
	// maxPairs bounds the pairs of a period. Pairs that wait often come early, so the omitted ones matter least.
	maxPairs = 4096
)

// Add records that a request of k has waited behind another key's requests.
func (l *Ledger) Add(k, behind Key, since, now time.Time) {
	l.advance(now)
	pair := [2]Key{k, behind}
	if w, known := l.current[pair]; known || len(l.current) < maxPairs {
		l.current[pair] = waited{w.requests + 1, w.time + now.Sub(since)}
	}
}

func (l *Ledger) advance(now time.Time) {
	switch age := now.Sub(l.began); {
	case l.current == nil || age >= 2*period:
		l.began, l.before, l.current = now, nil, map[[2]Key]waited{}
	case age >= period:
		l.began, l.before, l.current = l.began.Add(period), l.current, map[[2]Key]waited{}
	}
}

// Waits returns the averages of the last 3 to 6 s, the highest Load first.
func (l *Ledger) Waits(now time.Time) (all []Wait) {
	l.advance(now)
	seconds := (period + now.Sub(l.began)).Seconds()
	add := func(pair [2]Key) {
		a, b := l.before[pair], l.current[pair]
		rate, load := float64(a.requests+b.requests)/seconds, (a.time+b.time).Seconds()/seconds
		all = append(all, Wait{pair[0], pair[1], rate, load})
	}
	for pair := range l.current {
		add(pair)
	}
	for pair := range l.before {
		if _, added := l.current[pair]; !added {
			add(pair)
		}
	}
	slices.SortFunc(all, func(a, b Wait) int { return cmp.Compare(b.Load, a.Load) })
	return all
}
