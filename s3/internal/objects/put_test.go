package objects

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

type stuckFile chan struct{}

func (f stuckFile) Close(context.Context) error {
	<-f
	return nil
}

// While the targets are away, failed uploads leave a bounded number of goroutines behind.
func TestDiscardsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, f := &Bucket{s: new(Store)}, make(stuckFile)
		defer close(f)
		var answered atomic.Int32
		go func() {
			for range 2 * maxDiscards {
				b.discard(f)
				answered.Add(1)
			}
		}()
		if synctest.Wait(); answered.Load() != maxDiscards {
			t.Errorf("%d requests were answered, want %d", answered.Load(), maxDiscards)
		}
	})
}
