package host

import (
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// A Stopwatch measures the processor time of calls while they run, including that in the kernel. The zero value is ready.
type Stopwatch struct {
	mu      sync.Mutex
	ended   time.Duration         // what calls that have returned have used since the last lap
	threads map[int]time.Duration // the clock of each running call's thread, at its start or at the last lap
}

// Run calls f, and counts its processor time. Several calls may run at once.
func (s *Stopwatch) Run(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	tid := unix.Gettid()
	s.mu.Lock()
	if s.threads == nil {
		s.threads = map[int]time.Duration{}
	}
	s.threads[tid] = threadTime(tid)
	s.mu.Unlock()
	f()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended += threadTime(tid) - s.threads[tid]
	delete(s.threads, tid)
}

// Lap returns the processor time that the calls have used since the last Lap.
func (s *Stopwatch) Lap() (used time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	used, s.ended = s.ended, 0
	for tid, was := range s.threads {
		s.threads[tid] = threadTime(tid)
		used += s.threads[tid] - was
	}
	return used
}

// threadTime reads the processor clock of one of this process's threads, as pthread_getcpuclockid(3) names it.
func threadTime(tid int) time.Duration {
	const perThread, scheduled = 4, 2
	var t unix.Timespec
	_ = unix.ClockGettime(int32(^tid<<3|perThread|scheduled), &t) // it fails only for a thread that has ended
	return time.Duration(t.Nano())
}
