package server

import "time"

// A depth finds the fewest bytes that must be at a disk to get its full rate. Further requests would only wait inside
// the disk, where a quiet user cannot pass them. It has no clock and no goroutine.
//
// The right number differs a hundredfold between a hard disk and an array behind a network, and changes with the
// requests. So a depth measures the rate in rounds, and in every fifth round tries a wider or a narrower limit. It
// keeps a wider one that gains 10%, and a narrower one that loses less than 5%. Noise thus moves it towards the
// narrower limits. If something else competes for the disk, a wider limit always gains, and the limit stops mattering.
type depth struct {
	base  int64   // the limit between trials
	limit int64   // the limit of this round
	rate  float64 // of the last round with the base limit
	round int     // position in the cycle

	began        time.Duration
	done, queued int64 // the cost that has ended in this round, and the part of it that had to wait for the limit
}

const (
	minDepth, firstDepth, maxDepth = 1 << 20, 3 << 20, 256 << 20
	// A round lasts for roundTime, and until the disk has served its limit roundFills times.
	roundTime, roundFills = 20 * time.Millisecond, 32

	widerRound, narrowerRound, rounds = 4, 9, 10
)

func newDepth() depth { return depth{base: firstDepth, limit: firstDepth} }

// served counts a request that has left the disk. It reports whether a new round has begun.
func (d *depth) served(cost int64, queued bool, now time.Duration) bool {
	if d.done += cost; queued {
		d.queued += cost
	}
	if d.done < roundFills*d.limit || now-d.began < roundTime {
		return false
	}
	switch rate := float64(d.done) / (now - d.began).Seconds(); {
	case d.limit > d.base && rate > 1.1*d.rate, d.limit < d.base && rate > 0.95*d.rate:
		d.base, d.rate = d.limit, rate // the next round goes on in this direction
	default:
		d.rate, d.round = rate, (d.round+1)%rounds
	}
	// The steps are whole multiples of the usual long request, since a fraction would change nothing.
	switch n := d.base / minDepth; {
	case d.round == widerRound && d.queued > d.done/4:
		d.limit = min((n+(n+1)/2)*minDepth, maxDepth)
	case d.round == narrowerRound:
		d.limit = max(n*2/3, 1) * minDepth
	default:
		d.limit = d.base
	}
	d.began, d.done, d.queued = now, 0, 0
	return true
}
