package node

import (
	"runtime/metrics"
	"sync"
	"time"
)

// A runQueue tracks the scheduling latency of this process's goroutines.
//
// The Go runtime polls the network only when a processor is idle, or every 10 ms. So even a small excess of runnable
// goroutines adds much latency for clients.
type runQueue struct {
	mu     sync.Mutex
	sample [1]metrics.Sample
	looked time.Time
	waits  uint64 // scheduling waits counted up to the last sample
	late   uint64 // how many of them took longer than lateWait
	long   bool
}

const (
	lateWait = 1e-3 // seconds
	// lateShare is the fraction of late waits above which the processors count as busy.
	lateShare = 0.03
	// lookEvery is how long isLong caches its result.
	lookEvery = 20 * time.Millisecond
)

// processorsBusy implements server.Options.ProcessorsBusy. It is always false in a simulated cluster, which must not
// depend on the load of the machine.
func (d *Daemon) processorsBusy() bool { return d.cfg.Transport.Sockets == nil && d.runQueue.isLong() }

// isLong reports whether too many goroutines have recently been scheduled late.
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
