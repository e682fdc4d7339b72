package stripeio

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// With two members down, one of them is a holder until the leader has reported. It could bring the bytes back.
func TestATruncationWaitsForAllHolders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := start(t)
		synctest.Wait()
		c.Map.Version = placement.Version9
		_, sl, _ := c.Map.Slot(o.Layout, 0)
		c.Kill(sl.Members[0])
		c.Kill(sl.Members[1])
		done := make(chan error, 1)
		go func() { done <- o.Trim(t.Context(), []attr.Trim{{Tag: o.ts.Tag()}}, stripeSize, nil) }()
		select {
		case err := <-done:
			t.Fatalf("the truncation has ended without a holder: %v", err)
		case <-time.After(time.Minute):
		}
		c.SetSynced(sl.Members[4])
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestOnlyTheStripesInDoubtWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := start(t)
		changed, old := o.ts.Object(o.ID+1, o.Layout), randomBytes(1, stripeSize)
		write(t, o, wire.Full, 0, 0, old)
		write(t, changed, wire.Full, 0, 0, old)
		_, sl, _ := c.CachedMap().Slot(o.Layout, 0)
		c.SetState(sl.Members[0], placement.Down)
		write(t, changed, wire.Full, 0, 0, randomBytes(2, stripeSize))
		c.SetState(sl.Members[0], placement.Up)
		c.Kill(sl.Members[1])
		c.Kill(sl.Members[2])

		check(t, o, 0, old)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := changed.Read(ctx, 0, 0, make([]byte, rfs.BlockSize), Expected{}, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the read of a stripe that the returned member has missed: %v", err)
		}
	})
}
