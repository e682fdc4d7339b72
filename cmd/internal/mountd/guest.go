package mountd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/transport/arena"
)

// oomScore lets the kernel kill any rank before the mount, on which all jobs of the node depend. A mount that takes
// nine tenths of the memory still goes first.
const oomScore = "-900"

// avoidOOMKiller takes CAP_SYS_RESOURCE. It keeps a lower score than 0, which the site has chosen.
func avoidOOMKiller() {
	const path = "/proc/self/oom_score_adj"
	if now, err := os.ReadFile(path); err == nil && !strings.HasPrefix(string(now), "-") {
		_ = os.WriteFile(path, []byte(oomScore), 0)
	}
}

// keepOn confines all threads of the process, and their children, to some processors.
func keepOn(cpus unix.CPUSet) error {
	// A new thread inherits from its maker, which this loop may not have reached. So it runs until it finds none.
	for done, more := map[string]bool{}, true; more; {
		threads, err := os.ReadDir("/proc/self/task")
		if more = false; err != nil {
			return err
		}
		for _, t := range threads {
			tid, _ := strconv.Atoi(t.Name())
			more, done[t.Name()] = more || !done[t.Name()], true
			if err := unix.SchedSetaffinity(tid, &cpus); err != nil && !errors.Is(err, unix.ESRCH) {
				return fmt.Errorf("the machine, or the cpuset of this process, has none of these processors: %w", err)
			}
		}
	}
	if os.Getenv("GOMAXPROCS") == "" {
		runtime.SetDefaultGOMAXPROCS()
	}
	return nil
}

// A mount is idle if it has had fewer than idleCalls and idleBytes in idleTime, as from a job's log and a site's
// health checks.
const idleTime, idleCalls, idleBytes = 45 * time.Second, 500, 1 << 20

// whenIdle calls do after each idleTime in which a mount was idle, until ctx ends. first says that it has become so.
func whenIdle(ctx context.Context, usage func() []attr.OpCount, do func(first bool)) {
	var before attr.OpCount
	for was := false; pause.For(ctx, idleTime); {
		var now attr.OpCount
		for _, x := range usage() {
			now.Calls, now.Bytes = now.Calls+x.Calls, now.Bytes+x.Bytes
		}
		idle := now.Calls < before.Calls+idleCalls && now.Bytes < before.Bytes+idleBytes
		if idle {
			do(!was)
		}
		was, before = idle, now
	}
}

// rest returns a function for whenIdle, which gives the system all memory that holds nothing.
func rest(a *arena.Arena) func(first bool) {
	return func(first bool) {
		if first {
			_ = a.Trim(0) // munmap fails for bad arguments only
			runtime.GC()  // pools keep their buffers for two collections
			debug.FreeOSMemory()
		}
		pauseCollector()
	}
}

var collectorPaused atomic.Bool

// pauseCollector spares the node the collection that Go forces every 2 minutes, which runs on all processors. The next
// one comes when the process has grown by an eighth, and restores the settings.
func pauseCollector() {
	if collectorPaused.Swap(true) {
		return
	}
	sizes := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}, {Name: "/memory/classes/heap/free:bytes"}}
	metrics.Read(sizes)
	used, limit := int64(sizes[0].Value.Uint64()-sizes[1].Value.Uint64()-sizes[2].Value.Uint64()), debug.SetMemoryLimit(-1)
	debug.SetMemoryLimit(min(limit, used+used/8))
	percent := debug.SetGCPercent(-1)
	runtime.AddCleanup(new([64]byte), func(struct{}) {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
		collectorPaused.Store(false)
	}, struct{}{})
}
