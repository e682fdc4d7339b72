package harness

import (
	"testing"
	"testing/synctest"
	"time"
)

// A restless system polls with a quarter of a core, and works with a whole one for a time after its start.
type restless struct {
	start time.Time
	work  time.Duration
}

func (r restless) pollingCPU() time.Duration { return idleInterval / 4 }

func (r restless) Usage() (Usage, error) {
	up := time.Since(r.start)
	return Usage{CPU: up/4 + min(up, r.work)}, nil
}

func TestPollingIsNoBackgroundWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const work = 2 * time.Second
		used, err := WaitIdle(t.Context(), restless{time.Now(), work}, 0)
		if want := work + (work+idleInterval)/4; err != nil || used.CPU != want {
			t.Errorf("the job is charged with %v, not %v: %v", used.CPU, want, err)
		}
	})
}
