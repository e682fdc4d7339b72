package moves

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"rfs"
)

func TestTheSourceStaysUntilTheCopyIsSynced(t *testing.T) {
	var all Table
	remove := func(thread uint32, result error, wantSyncs int32, want error) {
		t.Helper()
		var syncs atomic.Int32
		err := all.BeforeRemoval(t.Context(), thread, func(context.Context, rfs.InodeID) error { syncs.Add(1); return result })
		if syncs.Load() != wantSyncs || !errors.Is(err, want) {
			t.Errorf("%d syncs and %v, want %d and %v", syncs.Load(), err, wantSyncs, want)
		}
	}
	all.Begin(1)
	remove(1, nil, 0, nil)
	all.Made(1, 10)
	all.Begin(1)
	all.Made(1, 11)
	all.Made(2, 12)
	remove(2, nil, 0, nil)
	remove(1, nil, 2, nil)
	all.Made(1, 13)
	remove(1, nil, 0, nil)

	all.Begin(1)
	all.Made(1, 14)
	remove(1, rfs.ErrCorrupt, 1, rfs.ErrCorrupt)
	remove(1, nil, 0, rfs.ErrCorrupt)
	all.Begin(1)
	remove(1, nil, 0, nil)
}
