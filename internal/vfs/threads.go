package vfs

import (
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
)

// maxHelpers is the number of goroutines that a disk's Threads add to those of their callers.
const maxHelpers = 64

// Threads run calls that may block on one disk concurrently. The caller works through the calls itself. Before its
// first call it starts a helper, which does the same. Calls that wait for the disk thus soon wait all at once, while
// quick ones are finished before many helpers have started.
type Threads struct{ helpers atomic.Int32 }

// A Job is a numbered set of independent calls.
type Job interface{ Do(i int) }

// A Spread is the working memory of Threads.Run.
type Spread struct {
	job      Job
	calls    int
	taken    atomic.Int32
	helpers  sync.WaitGroup
	panicked atomic.Pointer[string]
}

// Run calls job.Do for each number below calls, and waits for all. A helper's panic continues in the caller, so that
// it ends only the caller's target.
func (t *Threads) Run(s *Spread, job Job, calls int) {
	s.job, s.calls = job, calls
	s.taken.Store(0)
	defer func() {
		s.helpers.Wait()
		if p := s.panicked.Swap(nil); p != nil {
			panic(*p)
		}
	}()
	t.work(s)
}

func (t *Threads) work(s *Spread) {
	for helped := false; ; {
		i := int(s.taken.Add(1)) - 1
		if i >= s.calls {
			return
		}
		if !helped && i+1 < s.calls {
			helped = t.startHelper(s)
		}
		s.job.Do(i)
	}
}

func (t *Threads) startHelper(s *Spread) bool {
	if t.helpers.Add(1) > maxHelpers {
		t.helpers.Add(-1)
		return false
	}
	s.helpers.Go(func() {
		defer t.helpers.Add(-1)
		defer func() {
			if p := recover(); p != nil {
				s.panicked.Store(new(fmt.Sprintf("%v\n%s", p, debug.Stack())))
			}
		}()
		t.work(s)
	})
	return true
}
