// Package hlc has a hybrid logical clock (Kulkarni et al., "Logical Physical
// Clocks", 2014). The clock never goes back. It follows the wall clock while that is
// ahead, and stays above every reading that it has observed from other clocks.
//
//	63                      12 11         0
//	[ microseconds since 1970 | counter    ]
package hlc

import (
	"fmt"
	"sync/atomic"
	"time"
)

const counterBits = 12

// MaxAhead is the most by which an observed reading may be ahead of the wall clock.
// A reading further ahead comes from a broken clock. Following it would move all later
// tags of the cluster into the future for good.
const MaxAhead = time.Hour

// Clock is a hybrid logical clock. Its methods may be called from any goroutine.
type Clock struct {
	wall func() time.Time
	last Highest
}

// New returns a clock that follows the given wall clock, or time.Now if wall is nil.
func New(wall func() time.Time) *Clock {
	if wall == nil {
		wall = time.Now
	}
	return &Clock{wall: wall}
}

func (c *Clock) physical() uint64 { return FromTime(c.wall()) }

// Now returns a reading above all earlier results of Now and all observed readings.
func (c *Clock) Now() uint64 {
	p := c.physical()
	c.last.Raise(max(p, 1) - 1)
	return c.last.reading.Add(1) // a full counter carries into the microseconds, which is still monotonic
}

// Observe moves the clock up to a reading of another clock, so that the next Now is
// above it. It refuses a reading more than MaxAhead ahead of the wall clock; the clock
// then stays as it was. A reading that the clock has passed is always accepted.
func (c *Clock) Observe(t uint64) error {
	p := c.physical()
	if ahead := int64(t>>counterBits) - int64(p>>counterBits); ahead > MaxAhead.Microseconds() && t > c.last.Get() {
		return fmt.Errorf("hlc: a reading of %v is more than %v ahead of this node's clock %v: set the clocks (chrony, NTP) of both",
			Time(t).Format(time.RFC3339), MaxAhead, Time(p).Format(time.RFC3339))
	}
	c.last.Raise(t)
	return nil
}

// Follow is Observe for a reading that has been checked against the cluster's time, which counts more than the wall
// clock.
func (c *Clock) Follow(t uint64) { c.last.Raise(t) }

// Highest tracks the maximum of the clock readings that it is given. It is safe for concurrent use.
type Highest struct{ reading atomic.Uint64 }

// Raise notes a reading.
func (h *Highest) Raise(t uint64) {
	for old := h.reading.Load(); old < t && !h.reading.CompareAndSwap(old, t); {
		old = h.reading.Load()
	}
}

// Get returns the highest reading, or 0.
func (h *Highest) Get() uint64 { return h.reading.Load() }

// Time returns the time of a reading, without its counter.
func Time(t uint64) time.Time { return time.UnixMicro(int64(t >> counterBits)).UTC() }

// FromTime returns the lowest reading at t.
func FromTime(t time.Time) uint64 { return uint64(max(t.UnixMicro(), 0)) << counterBits }
