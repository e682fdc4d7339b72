package chunkstore_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
)

// quietStore returns a store of format 2 that does nothing in the background.
func quietStore(t *testing.T, fsys vfs.FS, dir string) (chunkstore.Options, *chunkstore.Store) {
	o := storetest.Options(fsys, dir).WithoutCheckpointer()
	o.Upgrade = true
	s := storetest.Open(t, o)
	must(t, s.Convert(1))
	return o, s
}

// diskOps returns the writes and flushes of f, during which every read fails.
func diskOps(t *testing.T, d *vfs.Disk, f func() error) (ops []string) {
	t.Helper()
	synctest.Wait() // for Pebble's flush after the upgrade
	defer d.Inject(vfs.Rule{Op: vfs.OpRead, Err: syscall.EPERM})()
	d.OnOp(func(op vfs.Op, name string) { ops = append(ops, op.String()+" "+strings.Split(name, "/")[2]) })
	defer d.OnOp(nil)
	must(t, f())
	return slices.Compact(ops)
}

func TestASyncOfSmallWritesOrRemovalsFlushesOnlyTheLog(t *testing.T) {
	synctest.Test(t, testOnlyTheLog)
}

func testOnlyTheLog(t *testing.T) {
	d := vfs.NewDisk(0)
	_, s := quietStore(t, d, "/target")
	must(t, putFull(s, 1, 100), putFull(s, 2, 4096), putFull(s, 3, 100_000))
	sync := func() error { return s.Sync(t.Context()) }
	logOnly := []string{vfs.OpWrite.String() + " log", vfs.OpSync.String() + " log"}
	if ops := diskOps(t, d, sync); !slices.Equal(ops, logOnly) {
		t.Error("small writes:", ops)
	}
	must(t, putFull(s, 4, 1<<20))
	if ops := diskOps(t, d, sync); !slices.Equal(ops[1:], logOnly) {
		t.Error("a large write:", ops)
	}
	if ops := diskOps(t, d, func() error { return errors.Join(s.Delete(faultKey.Inode), sync(), sync()) }); !slices.Equal(ops, logOnly) {
		t.Error("a removal:", ops)
	}
}

// However often a store was filled and purged, large shards get all the space that it reports, and no more than they need.
func TestAnAgedStoreCanBeFilled(t *testing.T) {
	o, s := quietStore(t, vfs.OS, t.TempDir())
	rng := rand.New(rand.NewPCG(testseed.Of(t), 3))
	var stripes []uint32
	next := uint32(0)
	fill := func(size func() int) (bytes int64) {
		for ; ; next++ {
			n := size()
			err := putFull(s, next, n)
			if errors.Is(err, rfs.ErrNoSpace) {
				return bytes
			}
			must(t, err)
			stripes, bytes = append(stripes, next), bytes+int64(n)
		}
	}
	for range testseed.Steps(2, 10) {
		fill(func() int { return 1 + rng.IntN(1<<(14+rng.IntN(7))) })
		stripes = slices.DeleteFunc(stripes, func(stripe uint32) bool {
			return rng.IntN(2) == 0 && s.DropShard(rfs.ShardKey{Inode: faultKey.Inode, Stripe: stripe}) == nil
		})
	}
	must(t, s.Close())
	s = storetest.Reopen(t, o)
	u, err := s.Stat()
	const large = 150 * 4096
	if got := fill(func() int { return large }); err != nil || got != u.Free/large*large {
		t.Errorf("%d bytes fit into %+v, %v", got, u, err)
	}
	must(t, s.Close())
	if rep, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{Data: true}); err != nil || !rep.OK() || rep.Shards != len(stripes) {
		t.Errorf("%+v, %v", rep, err)
	}
}

// Open finds the prepared and the held version although it does not read the index's other entries: a rotten one goes
// unnoticed.
func TestOpenDoesNotScanTheIndex(t *testing.T) {
	d := vfs.NewDisk(0)
	o, s := quietStore(t, d, "/target")
	must(t, s.Close())
	o.Hold = true
	s = storetest.Reopen(t, o)
	key := func(stripe uint32) rfs.ShardKey { return rfs.ShardKey{Inode: faultKey.Inode, Stripe: stripe} }
	prepared := chunkstore.Version{Tag: storetest.Tag(7), Kind: chunkstore.Full}
	must(t, putFull(s, 1, 5000), putFull(s, 2, 100), s.Put(key(1), prepared, nil, nil), s.Put(key(3), prepared, nil, nil))
	must(t, s.Commit(key(1), prepared.Tag, prepared.Kind), s.SpoilEntry(key(2), storetest.Tag(1)), s.Checkpoint())
	o.FS = d.CrashClone(vfs.Crash{}, nil)
	s = storetest.Reopen(t, o)
	var unsettled []rfs.ShardKey
	for shard, err := range s.Unsettled() {
		must(t, err)
		unsettled = append(unsettled, shard.Key)
	}
	if u, err := s.Stat(); err != nil || u.Used != 3*4096 || u.Held != 2*4096 || !slices.Equal(unsettled, []rfs.ShardKey{key(3)}) || s.Recovery().Clock != 7 {
		t.Errorf("%+v, %v; unsettled: %v; %+v", u, err, unsettled, s.Recovery())
	}
	if _, err := s.Versions(key(2)); !chunkstore.Damaged(err) {
		t.Error("the rotten entry:", err)
	}
}

func TestTheConversionOvertakesWriters(t *testing.T) {
	s := storetest.Open(t, storetest.Options(vfs.NewDisk(0), "/target").WithoutCheckpointer())
	must(t, putFull(s, 0, 100), putFull(s, 1, 100), s.Upgrade())
	for stripe := uint32(2); s.Converting(); stripe += 2 {
		if stripe > 10 {
			t.Fatal("the conversion of two shards goes on among the new ones")
		}
		must(t, putFull(s, stripe, 100), putFull(s, stripe+1, 100), s.Convert(1))
	}
}
