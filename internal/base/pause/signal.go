package pause

import (
	"context"
	"time"
)

// Until waits for d, or until wake receives. It returns false if ctx ends first.
func Until(ctx context.Context, d time.Duration, wake <-chan struct{}) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-wake:
	case <-ctx.Done():
		return false
	}
	return true
}

// Signal wakes the goroutine that waits on c, now or at its next wait. c must have a capacity of 1.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
