package chunkstore_test

import (
	"errors"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"sync"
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

var faultKey = rfs.ShardKey{Inode: 3, Stripe: 4, Shard: 0}

func putFull(s *chunkstore.Store, stripe uint32, n int) error {
	key := faultKey
	key.Stripe = stripe
	v := chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, Length: uint32(n), State: chunkstore.Complete}
	p := make([]byte, n)
	p[n-1], p[0] = 1, byte(stripe)
	return s.Put(key, v, p, storetest.CRCs(key, v, p))
}

type formatOptions func(*vfs.Disk) chunkstore.Options

func format1(d *vfs.Disk) chunkstore.Options { return storetest.Options(d, "/target") }

func format2(d *vfs.Disk) chunkstore.Options {
	o := format1(d)
	o.Upgrade = true
	return o
}

func eachFormat(t *testing.T, test func(*testing.T, formatOptions)) {
	t.Run("format 1", func(t *testing.T) { test(t, format1) })
	t.Run("format 2", func(t *testing.T) { test(t, format2) })
}

// openConverted formats and opens a store. In format 2, the next Open uses its checkpoint.
func openConverted(t *testing.T, o chunkstore.Options) *chunkstore.Store {
	t.Helper()
	s := storetest.Open(t, o.WithoutCheckpointer())
	must(t, s.Settle())
	return s
}

// wantRemedy checks that an error is the right one and names the remedy.
func wantRemedy(t *testing.T, err, want error, says string) {
	t.Helper()
	if !errors.Is(err, want) || !strings.Contains(err.Error(), says) {
		t.Errorf("error %q: want %q, saying %q", err, want, says)
	}
}

func TestFormatRefuses(t *testing.T) {
	d := vfs.NewDisk(0)
	o := storetest.Options(d, "/target")
	if _, err := chunkstore.Open(o); true {
		wantRemedy(t, err, chunkstore.ErrNotTarget, "format it first")
	}
	if err := d.Mkdir("/target/precious"); err != nil {
		t.Fatal(err)
	}
	wantRemedy(t, chunkstore.Format(o), chunkstore.ErrNotEmpty, `"precious"`)
	if err := d.Remove("/target/precious"); err != nil {
		t.Fatal(err)
	}
	small := o
	small.Capacity = 1 << 20
	wantRemedy(t, chunkstore.Format(small), rfs.ErrInvalid, "want 33554432 or more")
	if err := chunkstore.Format(o); err != nil {
		t.Fatal(err)
	}
	wantRemedy(t, chunkstore.Format(o), chunkstore.ErrNotEmpty, "index")
}

func TestOpenRefuses(t *testing.T) {
	d := vfs.NewDisk(0)
	o := storetest.Options(d, "/target")
	s := storetest.Open(t, o)
	_, err := chunkstore.Open(o)
	wantRemedy(t, err, chunkstore.ErrLocked, "stop the other rfsd")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}

	foreign := o
	foreign.ClusterID = rfs.UUID{9}
	_, err = chunkstore.Open(foreign)
	wantRemedy(t, err, chunkstore.ErrForeign, "another directory")
	foreign = o
	foreign.TargetID = rfs.TargetID{9}
	_, err = chunkstore.Open(foreign)
	wantRemedy(t, err, chunkstore.ErrForeign, "correct the id")

	d.SetReadOnly(true)
	_, err = chunkstore.Open(o)
	wantRemedy(t, err, rfs.ErrReadOnly, "remount")
	d.SetReadOnly(false)

	id, err := vfs.ReadFile(d, "/target/rfs-target")
	if err != nil {
		t.Fatal(err)
	}
	rewrite := func(b string) {
		t.Helper()
		if err := vfs.WriteFile(d, "/target", "rfs-target", []byte(b)); err != nil {
			t.Fatal(err)
		}
	}
	rewrite(strings.Replace(string(id), `"format": 1`, `"format": 3`, 1))
	_, err = chunkstore.Open(o)
	wantRemedy(t, err, chunkstore.ErrNewer, "upgrade")
	rewrite("garbage")
	_, err = chunkstore.Open(o)
	wantRemedy(t, err, chunkstore.ErrNotTarget, "restore it")
	rewrite(string(id))
	if s := storetest.Reopen(t, o); !s.Clean() {
		t.Error("refusals left marks")
	}
}

// Open names a rotten or lost index and the remedy, and the remedy works.
func TestRebuildIndex(t *testing.T) { eachFormat(t, testRebuildIndex) }

func testRebuildIndex(t *testing.T, options formatOptions) {
	for name, harm := range map[string]func(*testing.T, *vfs.Disk){
		"manifest rots": func(t *testing.T, d *vfs.Disk) { harmIndex(t, d, "MANIFEST") },
		"tables rot":    func(t *testing.T, d *vfs.Disk) { harmIndex(t, d, ".sst") },
		"log rots":      func(t *testing.T, d *vfs.Disk) { harmIndex(t, d, ".log") },
		"log is empty":  func(t *testing.T, d *vfs.Disk) { cutFile(t, d, indexFile(t, d, ".log"), 0) },
		"log is gone": func(t *testing.T, d *vfs.Disk) {
			if err := d.Remove(indexFile(t, d, ".log")); err != nil {
				t.Fatal(err)
			}
		},
		"table is cut": func(t *testing.T, d *vfs.Disk) { cutFile(t, d, indexFile(t, d, ".sst"), 471) },
		"all is gone": func(t *testing.T, d *vfs.Disk) {
			if err := d.Pebble().RemoveAll("/target/index"); err != nil {
				t.Fatal(err)
			}
		},
	} {
		d := vfs.NewDisk(0)
		o := options(d)
		if o.Upgrade && strings.HasPrefix(name, "log") {
			continue // TestDamagedLog has the log of format 2
		}
		t.Run(name, func(t *testing.T) {
			s := openConverted(t, o)
			for i := range 200 {
				if err := putFull(s, uint32(i), 100+i*50); err != nil {
					t.Fatal(err)
				}
			}
			if err := s.Close(); err != nil {
				t.Fatal(err)
			}
			// Another open makes Pebble write a table from its log, and the log has the last changes.
			s = storetest.Reopen(t, o)
			o.Opens = s.Opens()
			if err := errors.Join(putFull(s, 200, 10100), s.Close()); err != nil {
				t.Fatal(err)
			}
			harm(t, d)
			_, err := chunkstore.Open(o)
			if !chunkstore.Damaged(err) {
				t.Error("this does not count as damage: ", err)
			}
			wantRemedy(t, err, chunkstore.ErrBadIndex, "rfs target check --rebuild /target")
			rep, err := chunkstore.Rebuild(t.Context(), o, func(done, total int64) {
				if done > total {
					t.Error("progress", done, total)
				}
			})
			if err != nil || rep.Versions != 201 || rep.Shards != 201 || rep.Prepared != 0 {
				t.Fatalf("%+v, %v", rep, err)
			}
			s = storetest.Reopen(t, o)
			if r := s.Recovery(); s.Clean() || r.OldCopy {
				t.Errorf("%+v", r)
			}
			if st, err := s.ScrubState(); err != nil || !st.Asked || !st.Rebuilt {
				t.Errorf("%+v, %v", st, err)
			}
			for i := range 201 {
				key := faultKey
				key.Stripe = uint32(i)
				buf := make([]byte, 20000)
				if res, err := s.Read(key, chunkstore.ReadAt{N: 20000}, buf); err != nil || res.N != 100+i*50 || buf[0] != byte(i) {
					t.Fatal(res, err)
				}
			}
		})
	}
}

// indexFile returns the path of the last file of the index whose name ends so.
func indexFile(t *testing.T, d *vfs.Disk, end string) (path string) {
	t.Helper()
	names, err := d.List("/target/index")
	for _, n := range names {
		if strings.HasSuffix(n, end) {
			path = "/target/index/" + n
		}
	}
	if path == "" {
		t.Fatal(names, err)
	}
	return path
}

func cutFile(t *testing.T, d *vfs.Disk, path string, size int64) {
	t.Helper()
	f, err := d.Open(path, vfs.ReadWrite)
	if err == nil {
		err = errors.Join(f.Truncate(size), f.Sync(), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// A segment's headers are cut off. The next open writes them anew, so that they make a new index later. It asks for a
// scrub, which finds the data that was cut off.
func TestCutSegment(t *testing.T) {
	d := vfs.NewDisk(0)
	o := storetest.Options(d, "/target")
	s := storetest.Open(t, o)
	for i := range 20 {
		if err := putFull(s, uint32(i), 100); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	cutFile(t, d, "/target/segments/00000000.head", 10*256)
	cutFile(t, d, "/target/segments/00000000.data", 15*4096)
	s = storetest.Reopen(t, o)
	if st, err := s.ScrubState(); err != nil || !st.Asked || !st.Rebuilt || !s.Recovery().Cut {
		t.Errorf("%+v, %v", st, err)
	}
	if r, err := s.Scrub(chunkstore.ScrubPlace{}, 1<<30); err != nil || len(r.Bad) != 5 {
		t.Errorf("%+v, %v", r, err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if rep, err := chunkstore.Rebuild(t.Context(), o, nil); err != nil || rep.Versions != 20 {
		t.Errorf("%+v, %v", rep, err)
	}
}

// An old copy of a directory that was closed cleanly does not count as clean.
func TestOldCopy(t *testing.T) { eachFormat(t, testOldCopy) }

func testOldCopy(t *testing.T, options formatOptions) {
	d := vfs.NewDisk(0)
	o := options(d)
	s := openConverted(t, o)
	for range 3 {
		o.Opens = s.Opens()
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		if s = storetest.Reopen(t, o); !s.Clean() || s.Opens() <= o.Opens {
			t.Fatal(s.Opens(), s.Recovery())
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	o.Opens = s.Opens() + 1 // of an open that the directory does not know
	if s = storetest.Reopen(t, o); s.Clean() || !s.Recovery().OldCopy {
		t.Errorf("%+v", s.Recovery())
	}
}

func harmIndex(t *testing.T, d *vfs.Disk, part string) {
	t.Helper()
	names, err := d.List("/target/index")
	if err != nil {
		t.Fatal(err)
	}
	harmed := 0
	for _, n := range names {
		if !strings.Contains(n, part) {
			continue
		}
		st, err := d.Stat("/target/index/" + n)
		if err != nil {
			t.Fatal(err)
		}
		for off := int64(0); off < st.Size(); off += 97 {
			if err := d.FlipBit("/target/index/"+n, off, 3); err != nil {
				t.Fatal(err)
			}
		}
		harmed++
	}
	if harmed == 0 {
		t.Fatal("nothing to harm in", names)
	}
}

// Check finds rotten blocks, headers and index entries.
func TestCheckFinds(t *testing.T) {
	d := vfs.NewDisk(0)
	o := storetest.Options(d, "/target")
	s := storetest.Open(t, o)
	for i := range 20 {
		if err := putFull(s, uint32(i), 4096); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(d.FlipBit("/target/segments/00000000.data", 5*4096+7, 1), d.FlipBit("/target/segments/00000000.head", 9*256+60, 1)); err != nil {
		t.Fatal(err)
	}
	rep, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{Data: true, Repair: true})
	if err != nil || rep.OK() || rep.BadBlocks != 1 || rep.BadHeaders != 1 || rep.Repaired != 1 || rep.Versions != 20 || len(rep.Problems) != 2 {
		t.Fatalf("%+v, %v", rep, err)
	}
	if rep, err = chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{}); err != nil || !rep.OK() {
		t.Fatalf("after repair: %+v, %v", rep, err)
	}
}

// A failed write fails only its own Put; the next Put writes elsewhere.
func TestWriteFails(t *testing.T) {
	d := vfs.NewDisk(0)
	s := storetest.Open(t, storetest.Options(d, "/target"))
	for _, rule := range []vfs.Rule{
		{Op: vfs.OpWrite, Path: "*.data", Times: 1, Err: syscall.EIO},
		{Op: vfs.OpWrite, Path: "*.data", Times: 1, Err: syscall.ENOSPC, Short: true},
		{Op: vfs.OpWrite, Path: "*.head", Times: 1, Err: syscall.EIO},
	} {
		defer d.Inject(rule)()
		err := putFull(s, 1, 5000)
		if rule.Err == syscall.ENOSPC && !errors.Is(err, rfs.ErrNoSpace) || !errors.Is(err, rule.Err) {
			t.Errorf("%v: %v", rule, err)
		}
		if vs, err := s.Versions(rfs.ShardKey{Inode: 3, Stripe: 1}); err != nil || len(vs) != 0 {
			t.Error("a version whose write failed:", vs, err)
		}
	}
	if err := putFull(s, 1, 5000); err != nil {
		t.Error(err)
	}
	if err := s.Sync(t.Context()); err != nil {
		t.Error(err)
	}
}

// A header that cannot be voided costs its own extent, and not those that were dropped with it.
func TestVoidingFails(t *testing.T) {
	d := vfs.NewDisk(0)
	s := storetest.Open(t, storetest.Options(d, "/target"))
	const size = 64 << 10
	if err := errors.Join(putFull(s, 1, size), putFull(s, 2, size), putFull(s, 3, size), s.Sync(t.Context())); err != nil {
		t.Fatal(err)
	}
	defer d.Inject(vfs.Rule{Op: vfs.OpWrite, Path: "*.head", Times: 1, Err: syscall.ENOSPC})()
	if err := s.Delete(faultKey.Inode); err != nil {
		t.Fatal(err)
	}
	_ = s.Sync(t.Context()) // this flush fails, or one in the background has
	if err := s.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	if u, err := s.Stat(); err != nil || u.Pending != 0 || u.Used != size {
		t.Errorf("%+v, %v; want %d bytes used and none pending", u, err, size)
	}
}

// After a failed flush the store refuses all calls until it is opened again. Then it has
// everything that was synced before.
func TestFlushFails(t *testing.T) {
	for _, file := range []string{"*.data", "*.log"} {
		d := vfs.NewDisk(0)
		o := storetest.Options(d, "/target")
		s := storetest.Open(t, o)
		if err := errors.Join(putFull(s, 1, 5000), s.Sync(t.Context()), putFull(s, 2, 5000)); err != nil {
			t.Fatal(err)
		}
		heal := d.Inject(vfs.Rule{Op: vfs.OpSync, Path: file, Err: syscall.EIO})
		if err := s.Sync(t.Context()); err == nil {
			t.Errorf("%s: sync succeeded", file)
		}
		heal()
		if err := s.Sync(t.Context()); err == nil || !strings.Contains(err.Error(), "out of service") {
			t.Errorf("%s: after a failed flush: %v", file, err)
		}
		if err := putFull(s, 3, 10); err == nil {
			t.Errorf("%s: put after a failed flush succeeded", file)
		}
		if err := s.Close(); err == nil {
			t.Errorf("%s: close says that all is well", file)
		}
		s = storetest.Reopen(t, o)
		if s.Clean() {
			t.Errorf("%s: clean", file)
		}
		if vs, err := s.Versions(rfs.ShardKey{Inode: 3, Stripe: 1}); err != nil || len(vs) != 1 {
			t.Errorf("%s: %v %v", file, vs, err)
		}
	}
}

// A store that nobody uses finds out that its disk has died.
func TestADiskDiesWhileItIsIdle(t *testing.T) { eachFormat(t, testADiskDiesWhileItIsIdle) }

func testADiskDiesWhileItIsIdle(t *testing.T, options formatOptions) {
	synctest.Test(t, func(t *testing.T) {
		d := vfs.NewDisk(0)
		o := options(d)
		o.FlushInterval = 5 * time.Second
		s := openConverted(t, o)
		if err := errors.Join(putFull(s, 1, 5000), s.Sync(t.Context())); err != nil {
			t.Fatal(err)
		}
		heal := d.Inject(vfs.Rule{Op: vfs.OpSync, Err: syscall.EIO})
		time.Sleep(2 * time.Minute)
		synctest.Wait()
		heal()
		if err := s.Sync(t.Context()); err == nil || !strings.Contains(err.Error(), "out of service") {
			t.Errorf("after two minutes with a dead disk: %v", err)
		}
		if err := s.Close(); err == nil {
			t.Error("close says that all is well")
		}
	})
}

func TestStatDoesNotWaitForANewSegment(t *testing.T) {
	d := vfs.NewDisk(0)
	s := storetest.Open(t, format1(d))
	before, err := s.Stat()
	if err != nil {
		t.Fatal(err)
	}
	var asked atomic.Bool
	d.OnOp(func(op vfs.Op, _ string) {
		if op == vfs.OpTruncate {
			_, err := s.Stat()
			asked.Store(err == nil)
		}
	})
	err = putFull(s, 0, 1<<20)
	d.OnOp(nil)
	if after, _ := s.Stat(); err != nil || !asked.Load() || after.Segments == before.Segments {
		t.Errorf("%d segments, then %d; answered meanwhile: %v; %v", before.Segments, after.Segments, asked.Load(), err)
	}
}

// The disk may be full although the target is not.
func TestDiskFull(t *testing.T) { eachFormat(t, testDiskFull) }

func testDiskFull(t *testing.T, options formatOptions) {
	d := vfs.NewDisk(24 << 20)
	o := options(d)
	o.MinAvail = 8 << 20
	s := openConverted(t, o)
	var err error
	n := uint32(0)
	for ; err == nil; n++ {
		err = putFull(s, n, 256<<10)
	}
	if !errors.Is(err, rfs.ErrNoSpace) {
		t.Fatal(err)
	}
	if err := s.Sync(t.Context()); err != nil {
		t.Error("no room was left for the index:", err)
	}
	if u, err := s.Stat(); err != nil || u.Free > 1<<20 {
		t.Error(u, err)
	}
}

// If other programs leave no space for the index's files, the store stops Pebble, which would retry at once
// and for ever, and logs a line or two. After there is space again, the store has all versions.
func TestIndexWithoutSpace(t *testing.T) { eachFormat(t, testIndexWithoutSpace) }

func testIndexWithoutSpace(t *testing.T, options formatOptions) {
	d := vfs.NewDisk(0)
	o := options(d)
	var log lines
	o.Log = slog.New(slog.NewTextHandler(&log, nil))
	s := openConverted(t, o)
	if err := errors.Join(putFull(s, 1, 5000), s.Sync(t.Context())); err != nil {
		t.Fatal(err)
	}
	before := log.n.Load()
	heal := d.Inject(vfs.Rule{Op: vfs.OpCreate, Path: "*.sst", Err: syscall.ENOSPC})
	if err := s.CompactIndex(); err != nil {
		t.Fatal(err)
	}
	var err error
	for err == nil {
		runtime.Gosched()
		_, err = s.Stat()
	}
	if !errors.Is(err, rfs.ErrNoSpace) {
		t.Errorf("out of service because of: %v", err)
	}
	if err := s.Close(); err == nil {
		t.Error("close says that all is well")
	}
	if n := log.n.Load() - before; n > 3 {
		t.Errorf("%d lines in the log", n)
	}
	if _, err := chunkstore.Open(o); !errors.Is(err, rfs.ErrNoSpace) || chunkstore.Damaged(err) {
		t.Error("open on the full disk:", err)
	}
	heal()
	s = storetest.Reopen(t, o)
	if vs, err := s.Versions(rfs.ShardKey{Inode: 3, Stripe: 1}); err != nil || len(vs) != 1 {
		t.Error(vs, err)
	}
}

// lines counts log records.
type lines struct{ n atomic.Int64 }

func (l *lines) Write(b []byte) (int, error) { l.n.Add(1); return len(b), nil }

// A Put that finds no space while a flush is about to free some waits for the flush.
func TestPutWhileSpaceReturns(t *testing.T) {
	d := vfs.NewDisk(0)
	s := storetest.Open(t, storetest.Options(d, "/target"))
	n := uint32(0)
	for putFull(s, n, 256<<10) == nil {
		n++
	}
	put := make(chan error, 1)
	meanwhile := sync.OnceFunc(func() {
		before := s.Stats().Syncs
		go func() { put <- putFull(s, n, 256<<10) }()
		for len(put) == 0 && s.Stats().Syncs == before {
			runtime.Gosched()
		}
	})
	d.OnOp(func(op vfs.Op, name string) {
		if op == vfs.OpSync && strings.HasSuffix(name, ".data") {
			meanwhile()
		}
	})
	if err := s.Delete(faultKey.Inode); err != nil {
		t.Fatal(err)
	}
	if err := s.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-put; err != nil {
		t.Error(err)
	}
}

// Seven stores with one index cache leave nothing behind when they are closed.
func TestManyStores(t *testing.T) {
	for range 7 {
		o := storetest.Options(vfs.OS, t.TempDir())
		s := storetest.Open(t, o)
		if err := putFull(s, 1, 100); err != nil {
			t.Fatal(err)
		}
		st, err := os.Stat(o.Dir + "/segments/00000000.data")
		if err != nil || st.Size() != chunkstore.MinCapacity/4 {
			t.Error(st, err)
		}
	}
}

func BenchmarkPut1MiB(b *testing.B)  { benchmarkPut(b, 1<<20) }
func BenchmarkPut4KiB(b *testing.B)  { benchmarkPut(b, 4096) }
func BenchmarkRead1MiB(b *testing.B) { benchmarkRead(b, 1<<20) }
func BenchmarkRead4KiB(b *testing.B) { benchmarkRead(b, 4096) }

func benchmarkStore(b *testing.B, n int) (*chunkstore.Store, chunkstore.Version, []byte, []uint32) {
	dir := b.TempDir()
	o := storetest.Options(vfs.OS, dir)
	o.Capacity, o.Upgrade = 1<<30, true
	p := make([]byte, n)
	v := chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, Length: uint32(n), State: chunkstore.Complete}
	b.SetBytes(int64(n))
	b.ReportAllocs()
	return storetest.Open(b, o), v, p, storetest.CRCs(faultKey, v, p)
}

func benchmarkPut(b *testing.B, n int) {
	s, v, p, crcs := benchmarkStore(b, n)
	for i := 0; b.Loop(); i++ {
		key := rfs.ShardKey{Inode: 1, Stripe: uint32(i % 256)}
		v.Tag = storetest.Tag(i + 1)
		if err := s.Put(key, v, p, crcs); err != nil {
			b.Fatal(err)
		}
	}
}

func benchmarkRead(b *testing.B, n int) {
	s, v, p, crcs := benchmarkStore(b, n)
	if err := s.Put(faultKey, v, p, crcs); err != nil {
		b.Fatal(err)
	}
	at := chunkstore.ReadAt{N: uint32(n), CRCs: crcs}
	for b.Loop() {
		if _, err := s.Read(faultKey, at, p); err != nil {
			b.Fatal(err)
		}
	}
}

// A process is killed before Pebble has flushed a compaction's edit of the manifest. The next start deletes the old
// tables, and then the power fails.
func TestPowerCutAfterAnUnflushedManifest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _, s := twentyShards(t, format2)
		must(t, s.FlushTables(), s.CompactTables(t.Context()), putFull(s, 20, 4096), s.Sync(t.Context()))
		synctest.Wait()
		var killed *vfs.Disk
		d.OnOp(func(op vfs.Op, name string) {
			if op == vfs.OpSync && strings.Contains(name, "MANIFEST-") {
				killed = d.Fork()
			}
		})
		must(t, s.FlushTables(), s.CompactTables(t.Context()))
		synctest.Wait()
		d.OnOp(nil)

		var cut *vfs.Disk
		killed.OnOp(func(_ vfs.Op, name string) {
			if strings.HasPrefix(name, "/target/log/") { // the index is open, and has no new manifest yet
				killed.OnOp(nil)
				synctest.Wait()
				must(t, killed.SyncDir("/target/index")) // the kernel may do that at any time
				cut = killed.CrashClone(vfs.Crash{}, nil)
			}
		})
		storetest.Reopen(t, format2(killed))
		s = storetest.Reopen(t, format2(cut))
		if blocks, bad := scrubAll(t, s, 1<<20); blocks != 21 || len(bad) > 0 {
			t.Errorf("%d blocks, bad stripes %v", blocks, bad)
		}
	})
}
