package lag

import (
	"slices"
	"time"
)

// slowFlush is longer than a healthy hard disk needs to sync a replica's log.
const slowFlush = 50 * time.Millisecond

// AreSlowFlushes reports whether all of a replica's last syncs were slow. Their durations are in ns.
func AreSlowFlushes(last []int64) bool { return len(last) > 0 && slices.Min(last) >= int64(slowFlush) }

// FlushesLag reports whether they were also much slower than all of another replica's.
func FlushesLag(last, other []int64) bool {
	return AreSlowFlushes(last) && len(other) > 0 && slices.Min(last) >= Factor*slices.Max(other)
}
