package mount

import (
	"testing"
	"testing/synctest"
	"time"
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
