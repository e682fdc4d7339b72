package client_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// A node dies with a client and two targets, after close(2) has returned and before the service has the sizes. Each
// file is whole, wherever its last bytes lie, already for a stat that begins before the service knows of the death.
func TestWriterDiesWithTargets(t *testing.T) { synctest.Test(t, testWriterDiesWithTargets) }

func testWriterDiesWithTargets(t *testing.T) {
	d := newCluster(t)
	ctx, fs := t.Context(), newClient(t, d)
	victim, g := mortal(t, d)
	want := map[rfs.InodeID][]byte{}
	for i := range 96 {
		f, err := victim.CreatePath(ctx, fmt.Sprint("/f", i), attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		if err = errors.Join(err, victim.SyncDir(ctx, rfs.RootInode)); err != nil {
			t.Fatal(err)
		}
		p := pattern(uint64(i), []int{6, cell, cell + 1, 2*cell + 100, 4 * cell, 7*cell - 1, 4 * unit, 4*unit + 3*cell + 9}[i%8])
		p[len(p)-1] = 1 // zeros at the end of a lost shard look like padding
		writeAt(t, f, p, 0)
		if err = f.Flush(ctx); err == nil && i%3 == 0 { // parity still has the bytes that are cut off
			p = p[:len(p)*2/3]
			err = f.Truncate(ctx, int64(len(p)))
		}
		if err != nil {
			t.Fatal(err)
		}
		want[f.Inode()] = p
	}
	g.dead.Store(true)
	if err := errors.Join(d.StopTarget(0), d.StopTarget(3)); err != nil {
		t.Fatal(err)
	}
	for ino, p := range want {
		if a, err := fs.Getattr(ctx, ino); err != nil || a.Size != int64(len(p)) {
			t.Errorf("%v has %d bytes of %d: %v", ino, a.Size, len(p), err)
			continue
		}
		f, err := fs.Open(ctx, ino, client.OpenRead)
		if err != nil {
			t.Fatal(err)
		}
		compare(t, f, p, 100_000)
		if err := f.Close(ctx); err != nil {
			t.Fatal(err)
		}
	}
}
