package quarantine

import (
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
	"rfs/transport/wire"
)

func sample(inode rfs.InodeID, clock uint64) *Version {
	v := &Version{Segments: []wire.Segment{{Shard: 1, Off: 7, Len: 3}}, CRCs: []uint32{0xc0ffee}, Payload: []byte("abc")}
	v.Key, v.Pool, v.Slot = rfs.ShardKey{Inode: inode, Stripe: 4, Shard: 1}, 2, 3
	v.Tag, v.W, v.Length = rfs.Tag{HLC: clock, Session: 5, Seq: 6}, rfs.ShardSet{0b1110}, 3
	v.Flags = wire.FlagPartial | wire.FlagComplete
	return v
}

func open(t *testing.T, d *vfs.Disk, vs ...*Version) *Folder {
	t.Helper()
	q, err := Open(d, "/t")
	err = errors.Join(err, d.Mkdir("/t"), d.SyncDir("/"))
	for _, v := range vs {
		err = errors.Join(err, q.Put(v))
	}
	if err != nil {
		t.Fatal(err)
	}
	return q
}

func inodes(q *Folder) (all []rfs.InodeID) {
	for page, next := q.List(0, 2); ; page, next = q.List(next, 2) {
		for _, x := range page {
			all = append(all, x.Inode)
		}
		if next == 0 {
			return all
		}
	}
}

func TestFormat(t *testing.T) {
	const name = "/t/quarantine/0000000000000001-2-3-ab-4-1-cd-5-6-5-a7"
	const golden = "7266735190482f3998000000" +
		"000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000000" +
		"ab00000000000000040000000105020003000000000000000000000000000000cd000000000000000500000006000000" +
		"0e0000000000000000000000000000000000000000000000000000000000000003000000010001000100000007000000" +
		"03000000eeffc000616263"
	d, v := vfs.NewDisk(0), sample(0xab, 0xcd)
	q := open(t, d, v)
	b, err := vfs.ReadFile(d, name)
	if hex.EncodeToString(b) != golden {
		t.Fatalf("%s has %x: %v", q.order[0].files[0].name(), v.encode(), err)
	}
	for off := range int64(len(b)) {
		d.FlipBit(name, off, 0)
		if cs := q.Copies(StripeOf(&v.Common)); len(cs) != 1 || !cs[0].Unusable {
			t.Errorf("with a wrong byte at %d: %+v", off, cs)
		}
		d.FlipBit(name, off, 0)
	}
}

func TestACrashLeavesAWholeFileOrNone(t *testing.T) {
	d, v, rng := vfs.NewDisk(0), sample(1, 1), rand.New(rand.NewPCG(testseed.Of(t), 1))
	var clones []*vfs.Disk
	d.OnOp(func(vfs.Op, string) {
		for _, keep := range []int{0, 50, 100} {
			clones = append(clones, d.CrashClone(vfs.Crash{Keep: keep}, rng))
		}
	})
	open(t, d, v)
	for i, after := range append(clones, d.CrashClone(vfs.Crash{}, nil)) {
		got, err := open(t, after).Get(StripeOf(&v.Common), v.part())
		names, _ := after.List("/t/quarantine")
		if !reflect.DeepEqual(got, v) && (i == len(clones) || len(names) > 0) {
			t.Errorf("crash %d leaves %q with %+v: %v", i, names, got, err)
		}
	}
}

func TestStripesLeaveWholeAndOldestFirst(t *testing.T) {
	d := vfs.NewDisk(0)
	open(t, d, sample(9, 1), sample(2, 1), sample(9, 2), sample(5, 1), sample(5, 1),
		sample(3, 1), sample(70, 1), sample(4, 5))
	q := open(t, d)
	if n, err := q.Shrink(q.Bytes() - 1); n != 1 || err != nil || !slices.Equal(inodes(q), []rfs.InodeID{2, 5, 3, 70, 4}) {
		t.Fatalf("evicted %d, and has %v: %v", n, inodes(q), err)
	}
	q.Delete(rfs.InodeRange{First: 2, End: 3})
	q.Delete(rfs.InodeRange{First: 6, End: 1 << 60})
	q.Trim(3, 4, rfs.Tag{HLC: 2})
	q.Trim(4, 4, rfs.Tag{HLC: 2})
	q.Trim(5, 5, rfs.Tag{HLC: 2})
	q.Shrink(1 << 30)
	if left := inodes(open(t, d)); !slices.Equal(left, []rfs.InodeID{5, 4}) || q.Bytes() != 2*rfs.BlockSize {
		t.Errorf("%v are left, in %d bytes", left, q.Bytes())
	}
}

func TestAHungDiskBlocksNoCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := vfs.NewDisk(0)
		q := open(t, d, sample(1, 1))
		answer := d.Hang()
		for i := range rfs.InodeID(2) {
			if err := q.Put(sample(2+i, 1)); err != errHung {
				t.Error(err)
			}
		}
		answer()
		synctest.Wait()
		if err := q.Put(sample(4, 1)); err != nil || !slices.Equal(inodes(q), []rfs.InodeID{1, 4}) {
			t.Error(inodes(q), err)
		}
	})
}
