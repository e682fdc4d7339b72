package server

import (
	"math"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/peer"
)

// An allowance lets the tasks of a rebuild begin although the throttle refuses them. Any work on a flash disk raises
// the 99th percentile of a light load, so the throttle alone would give a rebuild less than 1% of such a disk.
//
// It is a token bucket of time, without a clock or a goroutine. While there is credit, as many tasks run as on an idle
// disk. By default the disk earns rebuildShare of each second, and pays for the time in which any such task runs. A
// rebuild thus gets that share of its rate without clients, whatever the disk and the size of the tasks are. If the
// admin has named a time, the disk earns all seconds, and a task pays the time that its bytes may take (deadlineRate).
type allowance struct {
	byBytes bool // tasks pay for their bytes, and not for the disk's time

	credit time.Duration
	at     time.Duration // when credit was last updated
	spent  bool          // credit has run out, and has not reached minCredit since
	active int           // tasks under way
}

const (
	// rebuildShare is more than the promised fifth, because the members of a stripe also wait for each other.
	rebuildShare = 0.25
	// minCredit makes tasks run in bursts, which are long enough to fill the disk's queue.
	minCredit = 5 * time.Millisecond
	// minWait keeps waiters from asking so often that the credit between two updates is rounded away.
	minWait = 10 * time.Microsecond
	// maxCredit bounds a burst, and maxDebt the pause after a task that hung.
	maxCredit = 100 * time.Millisecond
	maxDebt   = time.Second
)

// begin starts a task and returns 0, or returns how long to wait. The caller should retry earlier if a task ends.
func (a *allowance) begin(now time.Duration) (wait time.Duration) {
	switch a.update(now); {
	case a.spent:
		return max(time.Duration(float64(minCredit-a.credit)/a.income()), minWait)
	case a.active >= maxWindow:
		return taskPeriod
	}
	a.active++
	return 0
}

// end records the end of a task of n bytes. rate is in bytes a second, and matters only with byBytes.
func (a *allowance) end(now time.Duration, n int, rate float64) {
	a.update(now)
	a.active--
	if a.byBytes {
		a.credit -= time.Duration(float64(max(n, rfs.BlockSize)) / rate * float64(time.Second))
	}
}

func (a *allowance) update(now time.Duration) {
	passed := max(now-a.at, 0)
	a.at += passed
	a.credit += time.Duration(float64(passed) * a.income())
	if a.active > 0 && !a.byBytes {
		a.credit -= passed
	}
	a.credit = min(max(a.credit, -maxDebt), maxCredit)
	a.spent = a.credit < 0 || a.spent && a.credit < minCredit
}

// income returns the credit that a second earns, in seconds.
func (a *allowance) income() float64 {
	if a.byBytes {
		return 1
	}
	return rebuildShare
}

// A deadline is the time by which a target should have read or written its part of a slot that is being rebuilt.
type deadline struct {
	at    time.Time
	bytes float64
}

// deadlinesOf returns the target's deadlines. They leave a tenth of Map.RebuildWithin as slack. The map does not know
// the size of each slot, so the mean stands for it.
func deadlinesOf(m *placement.Map, t rfs.TargetID) (all []deadline) {
	bytes := slotBytes(m)
	for sl := range peer.All(m) {
		if !sl.Names(t) {
			continue
		}
		if failed := failedAt(sl); failed != 0 {
			all = append(all, deadline{time.Unix(0, failed).Add(m.RebuildWithin / 10 * 9), bytes})
		}
	}
	return all
}

// slotBytes returns how many bytes a member stores for a slot, on average.
func slotBytes(m *placement.Map) float64 {
	used, positions := int64(0), 0
	for i := range m.Targets {
		used += m.Targets[i].Used
	}
	for i := range m.Pools {
		positions += len(m.Pools[i].Slots) * m.Pools[i].Scheme.Width()
	}
	return float64(used) / float64(positions)
}

// failedAt returns the earliest placement.Target.DownSince of a slot's members, or 0 if none is known.
func failedAt(sl peer.Slot) (at int64) {
	for _, id := range sl.Members {
		if t := sl.Map.Target(id); t != nil && t.DownSince != 0 && (at == 0 || t.DownSince < at) {
			at = t.DownSince
		}
	}
	return at
}

// deadlineRate returns the bytes a second that meet all deadlines. A slot counts whole until it is rebuilt. The rate
// therefore grows without bound as a deadline comes near, which makes up for a wrong size and for a late start.
func deadlineRate(all []deadline, now time.Time) (rate float64) {
	for _, d := range all {
		if !now.Before(d.at) {
			return math.Inf(1)
		}
		rate += d.bytes / d.at.Sub(now).Seconds()
	}
	return max(rate, 1)
}
