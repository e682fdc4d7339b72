package mount

import (
	"context"
	"math"
	"os"
	"strconv"
	"sync"
	"time"
)

// limitedCalls keeps the READs and WRITEs that wait for `rfs job limit --bandwidth` from harming others.
//
// The kernel sends only Options.MaxBackground asynchronous requests at a time, for all users together: read-ahead, the
// page faults of mappings, their write-back, AIO and RELEASE. One limited program could take all of these places. So
// the mount gives the kernel one more for each limited call that waits.
//
// The kernel also sends no interrupt for an asynchronous request, and keeps a killed process until its AIO has ended. So
// the mount looks after the process itself.
type limitedCalls struct {
	meta limitedMeta // may be nil

	mu       sync.Mutex
	controls map[*os.File]int // files of fusectl, with their values while no call waits
	waiting  int
}

const (
	// maxExtraPlaces bounds the requests that wait like this, since each has a buffer.
	maxExtraPlaces = 1024
	// killedEvery is how often a limited call looks whether its process has been killed.
	killedEvery = time.Second
)

// limitedMeta is a metadata client that knows of limits.
type limitedMeta interface {
	IsLimited(context.Context) (ops, bandwidth bool)
	Debt(context.Context) (await func(ahead int), limited bool)
}

// hasBandwidth reports whether a limit of bandwidth applies to a call.
func (l *limitedCalls) hasBandwidth(c *call) (limited bool) {
	if l.meta != nil {
		_, limited = l.meta.IsLimited(c)
	}
	return limited
}

// open opens the controls of a connection. Without fusectl the kernel's number of places stays as it is.
func (l *limitedCalls) open(conn string, places int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.controls = map[*os.File]int{}
	// Above the threshold the kernel skips read-ahead.
	for name, n := range map[string]int{"max_background": places, "congestion_threshold": places * 3 / 4} {
		if f, err := openControl(conn, name); err == nil {
			l.controls[f] = n
		}
	}
}

func (l *limitedCalls) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for f := range l.controls {
		_ = f.Close()
	}
	l.controls = nil
}

// watch is called when a call has waited for watchAfter. If it is a limited READ or WRITE, watch returns when it has
// ended or been interrupted.
func (l *limitedCalls) watch(c *call) {
	if !c.isData || !l.hasBandwidth(c) {
		return
	}
	l.add(1)
	context.AfterFunc(c.context(), func() { l.add(-1) })
	process := threadIDs(c.pid, "Tgid")
	tick := time.NewTicker(killedEvery)
	defer tick.Stop()
	for {
		select {
		case <-c.Done():
			return
		case <-c.interrupt:
			return
		case <-tick.C:
		}
		// A thread may end while others wait for its AIO. The process then lives on.
		if len(process) == 1 && fateOf(c.pid) == dies && fateOf(process[0]) == dies {
			c.waits.Load().cancel()
		}
	}
}

// add counts calls that begin or cease to wait, and tells the kernel. Each change also wakes one thread that waits for
// a place.
func (l *limitedCalls) add(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.waiting += n; l.waiting > maxExtraPlaces {
		return
	}
	for f, idle := range l.controls {
		_, _ = f.WriteString(strconv.Itoa(min(idle+l.waiting, math.MaxUint16))) // it fails only after the unmount
	}
}
