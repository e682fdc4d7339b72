package fsck

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/internal/diskcache/cachetest"
	"rfs/internal/observe/overview"
	"rfs/internal/vfs"
	"rfs/node/health"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// wantAlarm checks the status and the daemon's own problems, after the leader's next census.
func (c *cluster) wantAlarm(want bool) {
	c.t.Helper()
	time.Sleep(5 * time.Second)
	p := &health.Picture{Now: time.Now()}
	_, err := overview.Survey(c.t.Context(), c.Admin().Meta, p)
	c.ok(err)
	for _, all := range [][]health.Problem{health.Find(p), c.Meta(0).Problems(c.t.Context())} {
		if slices.ContainsFunc(all, func(p health.Problem) bool { return p.Name == "data_lost" }) != want {
			c.t.Errorf("want an alarm: %v; the problems are %+v", want, all)
		}
	}
}

func (c *cluster) wantDamaged(want ...string) {
	c.t.Helper()
	var got []string
	scan := &metapb.Scan{Filter: &metapb.Filter{Damaged: true}}
	c.ok(c.root().Scan(c.t.Context(), scan, func(rep *metapb.SubtreeReply) error {
		for path := range rep.Paths() {
			got = append(got, path)
		}
		return nil
	}))
	if slices.Sort(got); !slices.Equal(got, want) {
		c.t.Errorf("the damaged files are %q, want %q", got, want)
	}
}

// wantRead checks whether the read of a byte fails.
func (c *cluster) wantRead(fs *client.FS, path string, off int64, fails bool) {
	c.t.Helper()
	f, err := fs.OpenPath(c.t.Context(), path, client.OpenRead)
	c.ok(err)
	n, err := f.ReadAt(c.t.Context(), make([]byte, 1), off)
	if errors.Is(err, rfs.ErrCorrupt) != fails || n == 0 != fails {
		c.t.Errorf("%s at %d: %d bytes, %v", path, off, n, err)
	}
	c.ok(f.Close(c.t.Context()))
}

// giveUp stops some targets, and declares them lost.
func (c *cluster) giveUp(m *placement.Map, ids []rfs.TargetID) {
	for _, id := range ids {
		var number int
		_, err := fmt.Sscanf(m.NodeOf(id).Name, "node%d", &number)
		c.ok(errors.Join(err, c.StopTarget(number-1)))
	}
	_, err := c.WaitMap(c.t.Context(), func(m *placement.Map) bool { return !slices.ContainsFunc(ids, m.IsUp) })
	for _, id := range ids {
		c.ok(errors.Join(err, c.Admin().Meta.DeclareLost(c.t.Context(), id)))
	}
}

func TestLostBytesNeverReadAsZeros(t *testing.T) { synctest.Test(t, testLostBytesNeverReadAsZeros) }

func testLostBytesNeverReadAsZeros(t *testing.T) {
	c, ctx := startClusterOf(t, "", 7), t.Context()
	fs, end := c.connect()
	defer end()
	open := func(path string) *client.File {
		f, err := fs.CreatePath(ctx, path, attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
		c.ok(err)
		return f
	}
	scatter := func(f *client.File) *client.File {
		for i := range int64(8) { // one overlay in each slot
			_, err := f.WriteAt(ctx, []byte("x"), i*stripeSize+1)
			c.ok(err)
		}
		return f
	}
	sparse, clone := scatter(open("/sparse")), open("/clone")
	_, err := sparse.CloneRange(ctx, 0, clone, 0, 8*stripeSize)
	c.ok(errors.Join(err, sparse.Sync(ctx), clone.Close(ctx)))
	c.fillBorder(fs, "/d", 0)
	small := open("/d/small2")
	c.ok(errors.Join(small.Sync(ctx), small.Close(ctx)))
	_, err = c.root().CreateSnapshot(ctx, "s")
	c.ok(err)
	c.ok(scatter(open("/unshared")).Close(ctx))
	packed, err := fs.Walk(ctx, "/d/small2")
	if c.ok(err); packed.Place.Pack == 0 {
		t.Fatal("the small file is in no pack")
	}
	members := fs.Map().Pools[0].Slots[packed.Place.Start].Members
	c.giveUp(fs.Map(), slices.Delete(slices.Clone(members), 1, 2))
	m, err := c.WaitMap(ctx, func(m *placement.Map) bool { return m.InSync(&m.Pools[0]) })
	c.ok(err)
	c.wantAlarm(true)
	c.ok(c.Admin().Meta.AcceptLoss(ctx))
	c.wantAlarm(false)

	a, err := fs.Walk(ctx, "/sparse")
	c.ok(err)
	var lost int64
	for i := range uint32(8) {
		_, slot, _ := m.Slot(a.Layout, i)
		for _, path := range []string{"/sparse", "/clone", "/.snapshots/s/sparse"} {
			c.wantRead(fs, path, int64(i)*stripeSize+1, slot.ForfeitedAt != 0)
		}
		at, err := sparse.SeekHole(ctx, int64(i)*stripeSize+1)
		if c.ok(err); i < 7 && at/stripeSize == int64(i) != (slot.ForfeitedAt == 0) { // tar needs the holes that are sure
			t.Errorf("the hole from stripe %d on is at %d; its slot was forfeited at %d", i, at, slot.ForfeitedAt)
		}
		if slot.ID == packed.Place.Start {
			lost = int64(i)*stripeSize + 1
		}
	}
	if at, err := sparse.SeekData(ctx, lost); at != lost {
		t.Errorf("the lost byte at %d counts as a hole: %d, %v", lost, at, err)
	}
	c.wantUncached("/unshared")
	c.wantRead(fs, "/d/small2", 0, true)
	small, anew := open("/d/small2"), open("/clone")
	if _, err := small.WriteAt(ctx, []byte("x"), 1); !errors.Is(err, rfs.ErrCorrupt) {
		t.Errorf("a doubtful file has left its pack: %v", err)
	}
	c.ok(anew.Truncate(ctx, 0))
	if _, err := sparse.CloneRange(ctx, 0, anew, 0, 8*stripeSize); !errors.Is(err, rfs.ErrUnsupported) {
		t.Errorf("the clone of a doubtful file: %v", err)
	}
	c.ok(errors.Join(small.Truncate(ctx, 0), small.Close(ctx), anew.Close(ctx)))
	for _, path := range []string{"/clone", "/d/small2", "/new"} {
		c.write(fs, path, 8*stripeSize)
		c.read(fs, path, path, 8*stripeSize)
	}
	file := c.root()
	file.IsDir, file.Below = false, [][]byte{[]byte("sparse")}
	c.ok(file.Salvage(ctx))
	p := make([]byte, 8*stripeSize)
	if _, err := sparse.ReadAt(ctx, p, 0); !errors.Is(err, io.EOF) || p[lost] != 0 {
		t.Errorf("the salvaged file has %d for its lost byte: %v", p[lost], err)
	}
	c.ok(sparse.Close(ctx))
}

// A dead writer's file ends at its first gap, but a stripe in a forfeited slot is none.
func TestAForfeitDoesNotShortenATornFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 8 * stripeSize
		c, ctx, paths := startClusterOf(t, "", 7), t.Context(), []string{"/doubtful", "/salvaged"}
		cl, err := c.Connect()
		c.ok(err)
		dead, err := cl.Files(ctx)
		c.ok(err)
		for _, path := range paths {
			f, err := dead.CreatePath(ctx, path, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
			c.ok(errors.Join(err, dead.SyncDir(ctx, rfs.RootInode)))
			_, err = f.WriteAt(ctx, bytes.Repeat([]byte{1}, size), 0)
			c.ok(errors.Join(err, f.Flush(ctx)))
		}
		c.ok(c.Admin().Meta.Evict(ctx, dead.Session()))
		_, _ = dead.Close(ctx), cl.Close() // the session is lost
		time.Sleep(time.Minute)            // the service recovers the sizes
		fs, end := c.connect()
		defer end()
		for _, path := range paths {
			if a, err := fs.Walk(ctx, path); !a.Filled.Doubt || a.Size != size {
				t.Fatalf("%s is not torn: %+v, %v", path, a, err)
			}
		}
		c.giveUp(fs.Map(), fs.Map().Pools[0].Slots[0].Members[:3])
		_, err = c.WaitMap(ctx, func(m *placement.Map) bool { return m.InSync(&m.Pools[0]) })
		file := c.root()
		file.IsDir, file.Below = false, [][]byte{[]byte("salvaged")}
		c.ok(errors.Join(err, file.Salvage(ctx)))
		for _, path := range paths {
			f, err := fs.OpenPath(ctx, path, client.OpenWrite|client.OpenAppend)
			c.ok(err)
			if _, _, err = f.Append(ctx, []byte("x")); f.Size() != size+1 {
				t.Errorf("%s has %d bytes after an append: %v", path, f.Size(), err)
			}
			c.ok(f.Close(ctx))
		}
		c.wantAlarm(true)
	})
}

func TestTheAlarmLastsUntilTheFilesAreDealtWith(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		fs, end := c.connect()
		defer end()
		for _, path := range []string{"/1/big", "/1/2/big"} {
			a, err := fs.Walk(t.Context(), path)
			c.ok(err)
			c.loseShards(a.Inode, a.Layout, 1, 4)
		}
		c.wantRead(fs, "/1/big", stripeSize, true)
		c.ok(errors.Join(c.StopMeta(0), c.StartMeta(t.Context(), 0)))
		c.wantDamaged("1/big")
		c.wantAlarm(true)
		c.write(fs, "/1/big", bigFile) // in place
		time.Sleep(time.Minute)
		c.wantAlarm(false)

		c.finds(false, "lost /1/2/big")
		c.wantDamaged("1/2/big")
		c.wantAlarm(true)
		c.write(fs, "/1/2/big", bigFile)
		c.finds(false)
		c.wantAlarm(false)
		c.wantDamaged()
	})
}

// rot spoils each block on the disks that has some text.
func (c *cluster) rot(text string) {
	c.ok(filepath.WalkDir(c.Dir(), func(path string, e os.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		c.ok(err)
		block := make([]byte, rfs.BlockSize)
		for off, err := f.Seek(0, unix.SEEK_DATA); err == nil; off, err = f.Seek(off+rfs.BlockSize, unix.SEEK_DATA) {
			if n, _ := f.ReadAt(block, off); bytes.Contains(block[:n], []byte(text)) {
				f.WriteAt([]byte("rotten"), off)
			}
		}
		return f.Close()
	}))
}

// Both data shards are bad, and a parity target dies. No program reads the file.
func TestARebuildMeetsALoss(t *testing.T) { synctest.Test(t, testARebuildMeetsALoss) }

func testARebuildMeetsALoss(t *testing.T) {
	c := startCluster(t, t.TempDir())
	fs, end := c.connect()
	defer end()
	c.write(fs, "/rots", stripeSize)
	c.write(fs, "/whole", stripeSize)
	a, err := fs.Walk(t.Context(), "/rots")
	c.ok(err)
	c.rot("/rots/rots/rots")
	c.giveUp(fs.Map(), fs.Map().Pools[0].Slots[a.Layout.Start].Members[3:])
	time.Sleep(time.Minute)
	c.wantAlarm(true)
	c.wantDamaged("rots")
	c.write(fs, "/rots", stripeSize)
	time.Sleep(time.Minute)
	c.wantAlarm(false)
}

// wantUncached checks that a node's disk cache refuses a doubtful file.
func (c *cluster) wantUncached(path string) {
	ctx, cache := c.t.Context(), cachetest.Open(vfs.NewDisk(0), 64<<20)
	defer cache.Close()
	fs, end := c.connect()
	defer end()
	fs.UseDiskCache(cache)
	f, err := fs.OpenPath(ctx, path, client.OpenRead)
	c.ok(err)
	if kept, err := f.Warm(ctx, 0, f.Size()); kept == f.Size() || !errors.Is(err, rfs.ErrCorrupt) {
		c.t.Errorf("the cache has %d bytes of %s: %v", kept, path, err)
	}
	c.ok(f.Close(ctx))
}

func TestAStripeVanishesBetweenExtents(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := startClusterOf(t, "", 4), t.Context()
		fs, end := c.connect()
		c.write(fs, "/f", 4*stripeSize)
		_, err := c.root().CreateSnapshot(ctx, "s")
		c.ok(err)
		f, err := fs.OpenPath(ctx, "/f", client.OpenWrite)
		c.ok(err)
		_, err = f.WriteAt(ctx, bytes.Repeat([]byte("x"), 2*stripeSize), stripeSize)
		c.ok(errors.Join(err, f.Sync(ctx), f.Close(ctx)))
		a, err := fs.Walk(ctx, "/f")
		end()
		c.ok(err)
		c.finds(false)
		c.loseShards(a.Object(), a.Layout, 2, int(a.Layout.K+a.Layout.M))
		if res := c.finds(false, "lost /f"); !t.Failed() && res.Findings[0].Offset != 2*stripeSize {
			t.Errorf("the check finds %+v", res.Findings)
		}
	})
}

func TestAStripeOfAnOpenFileVanishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := startClusterOf(t, "", 4), t.Context()
		fs, end := c.connect()
		defer end()
		for path, stripes := range map[string]int{"/long": 3, "/short": 1} {
			f, err := fs.CreatePath(ctx, path, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
			c.ok(err)
			defer f.Close(ctx)
			_, err = f.WriteAt(ctx, bytes.Repeat([]byte("x"), stripes*stripeSize), 0)
			c.ok(errors.Join(err, f.Sync(ctx)))
			a, err := fs.Walk(ctx, path)
			c.ok(err)
			c.loseShards(a.Object(), a.Layout, 0, int(a.Layout.K+a.Layout.M))
		}
		c.finds(false, "lost /long", "lost /short")
	})
}

func TestAReadersMarkReachesTheSharers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSharing(t, "")
		fs, end := c.connect()
		defer end()
		c.loseShards(c.was["source"].Inode, c.was["source"].Layout, 0, 4)
		c.wantRead(fs, "/d/source", 0, true)
		c.wantAlarm(true)
		c.wantDamaged("d/clone", "d/source")
	})
}

func TestAFurtherBadStripeEndsAnAcceptance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSharing(t, "")
		_, err := c.Admin().Meta.OpenSession(t.Context(), "reader", attr.Events{})
		c.ok(err)
		report := func(off int64, alarms bool) {
			x := &metapb.Damage{Inode: uint64(c.is["anew"].Inode), Cause: metapb.Damage_CORRUPT, From: off, To: off + 1}
			c.ok(c.Admin().Meta.NoteDamage(t.Context(), x))
			c.wantAlarm(alarms)
		}
		report(0, true)
		c.ok(c.Admin().Meta.AcceptLoss(t.Context()))
		report(1, false)
		report(stripeSize, true)
	})
}
