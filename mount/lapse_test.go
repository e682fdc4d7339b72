package mount

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// A lease of 6 s is renewed every 2 s for a minute. Then it expires, or its session ends.
func TestAwaitLapse(t *testing.T) {
	for _, left := range []time.Duration{6 * time.Second, 0} {
		synctest.Test(t, func(t *testing.T) {
			last, looks := time.Now().Add(time.Minute), 0
			until := func() time.Time {
				if looks++; time.Now().Before(last) {
					return time.Now().Add(6 * time.Second)
				}
				return last.Add(left)
			}
			changed := func() <-chan struct{} {
				if !time.Now().Before(last) {
					return make(chan struct{})
				}
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
				t.Cleanup(cancel)
				return ctx.Done()
			}
			if !awaitLapse(t.Context(), until, changed) || time.Since(last) != left || looks > 32 {
				t.Errorf("lapsed after %v and %d looks, want %v", time.Since(last), looks, left)
			}
		})
	}
}
