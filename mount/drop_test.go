package mount

import (
	"testing"
	"testing/synctest"
	"time"
)

// The kernel keeps a dirty page whose write fails, so it is told to drop the pages until no write has failed
// meanwhile.
func TestDropUntilGone(t *testing.T) {
	var ps pages
	orders := 0
	ps.drop = func(uint64, int64, int64) {
		if orders++; orders < 3 {
			ps.failed.Add(1)
		}
	}
	ps.dropAll(1, 0, pageSize)
	if orders != 3 {
		t.Errorf("%d orders to the kernel, want 3", orders)
	}
}

// A program that stores into a mapping has its pages longer and longer, until a writer on another client has to wait
// for one.
func TestPageLife(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l pageLife
		for range 1000 {
			l.next(false)
		}
		if got := l.next(false); got != maxStoreTime {
			t.Errorf("after many stores: %v", got)
		}
		if got := l.next(true); got != time.Millisecond {
			t.Errorf("after another client waited: %v", got)
		}
	})
}
