package work

import (
	"sync"
	"testing"
	"testing/synctest"
)

// No task waits for another one. The bubble fails if a goroutine outlives the group.
func TestGoroutinesAreReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(0)
		meet := func(tasks, wantIdle int) {
			var all sync.WaitGroup
			all.Add(tasks)
			for range tasks {
				g.Start(func() { all.Done(); all.Wait() })
			}
			all.Wait()
			if synctest.Wait(); len(g.goroutines.idle) != wantIdle {
				t.Errorf("%d goroutines are idle after %d tasks, want %d", len(g.goroutines.idle), tasks, wantIdle)
			}
		}
		meet(3, 3)
		meet(2, 3)
		meet(maxIdle+1, maxIdle)
		g.Stop(nil)
		meet(2, 0)
	})
}
