package mount

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/host"
)

// A recall waits for as long as the kernel writes dirty pages, but not for a drop that is stuck.
func TestRecallWaitsForDirtyPages(t *testing.T) {
	for _, dirty := range []int{0, 100} {
		synctest.Test(t, func(t *testing.T) {
			ps, written := &newFileSystem(t.Context(), Config{}).pages, make(chan struct{}, dirty)
			ps.drop = func(uint64, int64, int64) {
				for range dirty {
					ps.noteMove(7)
					<-time.After(3 * recallWait)
					written <- struct{}{}
				}
				<-t.Context().Done()
			}
			if ps.recall(7); len(written) != dirty {
				t.Errorf("the recall has ended after %d of %d pages", len(written), dirty)
			}
		})
	}
}

// The kernel works for seconds on the clean pages of a large file, before it comes to a dirty one.
func TestRecallWaitsForCleanPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const steps = 10
		ps, done := &newFileSystem(t.Context(), Config{}).pages, make(chan struct{}, steps)
		ps.drop = func(uint64, int64, int64) {
			for range steps {
				var step host.Stopwatch
				step.Run(func() {
					for used := time.Duration(0); used < leastWork; {
						used += step.Lap()
					}
				})
				<-time.After(recallWait * 3 / 7)
				done <- struct{}{}
			}
			<-t.Context().Done()
		}
		if ps.recall(7); len(done) != steps {
			t.Errorf("the recall has ended after %d of %d steps", len(done), steps)
		}
	})
}
