package chunkstore_test

import (
	"bytes"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

func markedKey(i int) rfs.ShardKey { return rfs.ShardKey{Inode: rfs.InodeID(100 + i)} }

// putMarked stores shard number i with n bytes, none of them zero, so that a wrong hole shows.
func putMarked(s *chunkstore.Store, i, n int) error {
	v := chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, Length: uint32(n), State: chunkstore.Complete}
	p := bytes.Repeat([]byte{byte(i) | 1}, n)
	return s.Put(markedKey(i), v, p, storetest.CRCs(markedKey(i), v, p))
}

func wantMarked(t *testing.T, s *chunkstore.Store, i, n int) {
	t.Helper()
	p := make([]byte, n)
	_, err := s.Read(markedKey(i), chunkstore.ReadAt{N: uint32(n)}, p)
	if good := bytes.Count(p, []byte{byte(i) | 1}); err != nil || good != n {
		t.Errorf("shard %d has %d of %d bytes: %v", i, good, n, err)
	}
}

// putAndDropHalf stores count shards of n bytes, and durably drops those with even numbers.
func putAndDropHalf(t *testing.T, s *chunkstore.Store, count, n int) {
	t.Helper()
	for i := range count {
		must(t, putMarked(s, i, n))
	}
	must(t, s.Sync(t.Context()))
	for i := 0; i < count; i += 2 {
		must(t, s.DropShard(markedKey(i)))
	}
	must(t, s.Sync(t.Context()))
}

// wantOnDisk checks how many bytes the first segment takes.
func wantOnDisk(t *testing.T, d *vfs.Disk, when string, want int) {
	t.Helper()
	sectors, err := d.Written("/target/segments/00000000.data")
	if got := len(sectors) * vfs.SectorSize; got != want {
		t.Errorf("%s: the segment takes %d bytes, want %d: %v", when, got, want, err)
	}
}

const discardShard = 32 << 10

// inBothFormats runs a test in a bubble, with options for a store that has its background work.
func inBothFormats(t *testing.T, test func(*testing.T, *vfs.Disk, chunkstore.Options)) {
	eachFormat(t, func(t *testing.T, options formatOptions) {
		synctest.Test(t, func(t *testing.T) {
			d := vfs.NewDisk(0)
			o := options(d)
			o.FlushInterval = 0
			test(t, d, o)
		})
	})
}

func TestDiscardWaitsForWriters(t *testing.T) {
	inBothFormats(t, func(t *testing.T, d *vfs.Disk, o chunkstore.Options) {
		s := storetest.Open(t, o)
		putAndDropHalf(t, s, 20, discardShard)
		for i := range 4 {
			time.Sleep(15 * time.Second)
			must(t, putMarked(s, 20+i, discardShard))
		}
		wantOnDisk(t, d, "beside a writer", 20*discardShard)
		time.Sleep(time.Minute)
		wantOnDisk(t, d, "after the writer", 14*discardShard)
		must(t, s.DropShard(markedKey(1)))
		time.Sleep(15 * time.Second)
		wantOnDisk(t, d, "just after a drop", 14*discardShard)
		time.Sleep(time.Minute)
		wantOnDisk(t, d, "long after a drop", 13*discardShard)
		d.OnOp(func(op vfs.Op, _ string) {
			if op == vfs.OpPunch {
				t.Error("a segment is punched again without a change")
			}
		})
		time.Sleep(time.Minute)
	})
}

func TestDiscardAfterPowerCutAndErrors(t *testing.T) {
	inBothFormats(t, func(t *testing.T, d *vfs.Disk, o chunkstore.Options) {
		putAndDropHalf(t, storetest.Open(t, o), 10, discardShard)
		d = d.CrashClone(vfs.Crash{}, nil)
		d.Inject(vfs.Rule{Op: vfs.OpPunch, Skip: 1, Times: 2, Err: syscall.ENOSPC}) // a hole may need a block of metadata
		o.FS = d
		s := storetest.Reopen(t, o)
		time.Sleep(time.Minute)
		wantOnDisk(t, d, "after the restart", 5*discardShard)
		for i := 1; i < 10; i += 2 {
			wantMarked(t, s, i, discardShard)
		}
	})
}

func TestDiscardCanBeSwitchedOff(t *testing.T) {
	inBothFormats(t, func(t *testing.T, d *vfs.Disk, o chunkstore.Options) {
		o.NoDiscard = true
		s := storetest.Open(t, o)
		putAndDropHalf(t, s, 10, discardShard)
		time.Sleep(time.Minute)
		wantOnDisk(t, d, "switched off", 10*discardShard)
		if way := vfs.Discards(s.Discards()); way != vfs.DiscardsSwitchedOff {
			t.Errorf("the store reports way %d", way)
		}
	})
}

func TestDiscardMakesNoTinyHoles(t *testing.T) {
	d := vfs.NewDisk(0)
	s := storetest.Open(t, storetest.Options(d, "/target"))
	putAndDropHalf(t, s, 10, 8192)
	must(t, s.DiscardNow())
	wantOnDisk(t, d, "with short free runs", 10*8192)
}

// Writers get the blocks of a punch that is under way, and those of the punches that were to follow.
func TestPutDuringPunch(t *testing.T) {
	inBothFormats(t, func(t *testing.T, d *vfs.Disk, o chunkstore.Options) {
		s := storetest.Open(t, o)
		putAndDropHalf(t, s, 10, discardShard)
		var punches atomic.Int32
		goOn, done := make(chan struct{}), make(chan error)
		d.OnOp(func(op vfs.Op, _ string) {
			if op == vfs.OpPunch {
				punches.Add(1)
				<-goOn
			}
		})
		time.Sleep(35 * time.Second)
		for i := range 5 {
			go func() { done <- putMarked(s, 10+i, discardShard) }()
		}
		synctest.Wait()
		must(t, s.Sync(t.Context())) // only the segment's writers wait
		if close(goOn); punches.Load() != 1 {
			t.Errorf("%d punches have begun, want 1", punches.Load())
		}
		for range 5 {
			must(t, <-done)
		}
		time.Sleep(5 * time.Minute)
		for i := range 5 {
			wantMarked(t, s, 10+i, discardShard)
		}
	})
}

func TestDiscardIsPaced(t *testing.T) {
	inBothFormats(t, func(t *testing.T, d *vfs.Disk, o chunkstore.Options) {
		putAndDropHalf(t, storetest.Open(t, o), 20, discardShard)
		d.OnOp(func(op vfs.Op, _ string) {
			if op == vfs.OpPunch {
				time.Sleep(time.Second)
			}
		})
		time.Sleep(80 * time.Second)
		wantOnDisk(t, d, "after punches at 30, 50 and 70 s", 17*discardShard)
	})
}
