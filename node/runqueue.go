package node

import (
	"runtime/metrics"
	"sync"
	"time"
)

// A runQueue knows how long goroutines of this process wait for processors.
//
// Go looks for arrived requests only when a processor has no goroutine to run, or every 10 ms. So it takes few
// goroutines too many to make clients wait long.
type runQueue struct {
	mu     sync.Mutex
	sample [1]metrics.Sample
	looked time.Time
	waits  uint64 // so far
	late   uint64 // those that took longer than lateWait
	long   bool
}

const (
	lateWait = 1e-3 // seconds
	// lateShare of the waits may be late.
	lateShare = 0.03
	// lookEvery is the time for which an answer holds.
	lookEvery = 20 * time.Millisecond
)

// processorsBusy is server.Options.ProcessorsBusy. A simulated cluster must not depend on the load of the machine.
func (d *Daemon) processorsBusy() bool { return d.cfg.Transport.Sockets == nil && d.runQueue.isLong() }

// isLong reports whether goroutines had to wait lately.
func (q *runQueue) isLong() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if time.Since(q.looked) < lookEvery {
		return q.long
	}
	q.sample[0].Name = "/sched/latencies:seconds"
	metrics.Read(q.sample[:])
	waits, late := uint64(0), uint64(0)
	if q.sample[0].Value.Kind() == metrics.KindFloat64Histogram {
		h := q.sample[0].Value.Float64Histogram()
		for i, n := range h.Counts {
			waits += n
			if h.Buckets[i] >= lateWait {
				late += n
			}
		}
	}
	q.long = float64(late-q.late) > lateShare*float64(waits-q.waits)
	q.waits, q.late, q.looked = waits, late, time.Now()
	return q.long
}
