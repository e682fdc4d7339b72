package node

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/internal/tree/access"
	"rfs/internal/tree/stock"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// When space is short the kept copies of the stock go, and the older files of the trash stay. No write fails while
// there is either.
func TestTheStockMakesRoomBeforeTheTrash(t *testing.T) {
	if !testseed.Steps(false, true) {
		t.Skip("it fills a cluster: run it with -seed")
	}
	synctest.Test(t, testTheStockMakesRoomBeforeTheTrash)
}

func testTheStockMakesRoomBeforeTheTrash(t *testing.T) {
	o := small
	o.Replicas, o.Targets, o.Scheme, o.Capacity = 1, 3, "ec:2+1", 32<<20
	x := newTenant(t, startDev(t, o))
	ctx, meta := t.Context(), x.cluster.Meta
	x.ok(errors.Join(x.root.SetTrash(ctx, time.Hour), meta.SetStock(ctx, &metapb.SetStock{Keep: new(int64(time.Hour))})))
	const files, size = 16, 4 << 20
	x.ok(x.put(rfs.RootInode, "removed", size))
	x.remove("removed")
	x.ok(x.root.SetTrash(ctx, 0))
	time.Sleep(2 * time.Second) // the targets hear that there is trash
	key := access.NewCluster(x.FS, meta)
	for i := range files {
		f := &stock.File{Name: fmt.Sprint(i), Size: size - int64(i)}
		x.ok(x.put(rfs.RootInode, f.Name, int(f.Size)))
		time.Sleep(100 * time.Millisecond) // the service hears of the close
		if x.ok(stock.In(ctx, access.DirAnchor(key, rfs.RootInode), 1).Add(ctx, []*stock.File{f}, func() {})); f.Outcome != wire.StatusOK {
			t.Fatalf("file %d: %v", i, f.Outcome)
		}
		x.remove(f.Name)
	}
	kept, err := meta.Stock(ctx)
	if x.ok(err); kept.GetFiles() < 2 || kept.GetFiles() == files || len(x.trash()) != 1 {
		t.Errorf("%v is kept, and the trash has %v", kept, x.trash())
	}
	for i := 0; err == nil; i++ {
		err = x.put(rfs.RootInode, fmt.Sprint("used", i), size)
	}
	if kept, _ = meta.Stock(ctx); !errors.Is(err, rfs.ErrNoSpace) || kept.GetFiles() > 0 || kept.GetKeep() == 0 {
		t.Errorf("a write fails with %v while %v is kept", err, kept)
	}
}
