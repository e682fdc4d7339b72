package fsck

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

func TestAStripeThatNoTargetHas(t *testing.T) { synctest.Test(t, testAStripeThatNoTargetHas) }

func testAStripeThatNoTargetHas(t *testing.T) {
	c := startCluster(t, "")
	fs, end := c.connect()
	c.write(fs, "/f", 5*128<<10)
	a, err := fs.Lookup(t.Context(), rfs.RootInode, "f")
	c.ok(err)
	end()
	c.loseShards(a.Inode, a.Layout, 2, 4)
	c.loseShards(a.Inode, a.Layout, 4, 4)
	left, res := c.check(false)
	if !slices.Equal(left, []string{"lost /f"}) || res.Findings[0].Stripes != 2 || res.Findings[0].Offset != 2*128<<10 {
		t.Errorf("found %+v, want two stripes from the third on", res.Findings)
	}
	fs, end = c.connect()
	defer end()
	f, err := fs.OpenPath(t.Context(), "/f", client.OpenRead)
	c.ok(err)
	if at, err := f.SeekHole(t.Context(), 0); at != 5*stripeSize {
		t.Errorf("a copy would have a hole at %d: %v", at, err)
	}
	if at, err := f.SeekData(t.Context(), 4*stripeSize); at != 4*stripeSize {
		t.Errorf("a copy would leave the last stripe out: %d, %v", at, err)
	}
	c.ok(f.Close(t.Context()))
}

// Three disks of a slot with two parity shards die. The slot waits, until the admin gives them up.
func TestMoreDisksDieThanParityCovers(t *testing.T) {
	synctest.Test(t, testMoreDisksDieThanParityCovers)
}

func testMoreDisksDieThanParityCovers(t *testing.T) {
	c, ctx := startClusterOf(t, "", 7), t.Context()
	fs, end := c.connect()
	c.write(fs, "/large", 8*128<<10)
	before := fs.Map()
	end()
	for _, id := range before.Pools[0].Slots[0].Members[:3] {
		var number int
		_, err := fmt.Sscanf(before.NodeOf(id).Name, "node%d", &number)
		c.ok(errors.Join(err, c.StopTarget(number-1)))
	}
	m, err := c.WaitMap(ctx, func(m *placement.Map) bool { return m.UpTargets() == 4 })
	c.ok(err)
	for _, x := range m.Targets {
		if x.State == placement.Up {
			continue
		}
		cost, err := CostOfLoss(ctx, c.config(), x.ID)
		if c.ok(err); len(cost.Findings) != 1 || cost.Findings[0].Path != "/large" {
			t.Errorf("the loss of %s costs %+v", x.Name, cost.Findings)
		}
		c.ok(c.Admin().Meta.DeclareLost(ctx, x.ID))
	}
	soon, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	_, err = c.WaitMap(soon, func(m *placement.Map) bool { return m.InSync(&m.Pools[0]) })
	c.ok(err)
	if left, _ := c.check(true); !slices.Equal(left, []string{"doubtful /large", "lost /large"}) {
		t.Errorf("after the rebuild the check finds %q", left)
	}
	c.ok(c.Admin().Meta.AcceptLoss(ctx))
	if left, _ := c.check(false); !slices.Equal(left, []string{"lost /large"}) {
		t.Errorf("after the loss is accepted the check finds %q", left)
	}
	fs, end = c.connect()
	defer end()
	_, err = fs.Unlink(ctx, rfs.RootInode, "large")
	c.ok(err)
	c.write(fs, "/new", 8*128<<10)
	c.read(fs, "/new", "/new", 8*128<<10)

	a, err := fs.Walk(ctx, "/new")
	ch := checker{cfg: c.config()}
	c.ok(errors.Join(err, fs.SyncDir(ctx, rfs.RootInode), ch.refresh(ctx)))
	if err := ch.growFile(ctx, &Finding{Inode: a.Inode, Have: a.Size, Want: 2 * a.Size}); !errors.Is(err, rfs.ErrCorrupt) {
		t.Errorf("a repair undoes a truncation that the forfeit may have lost: %v", err)
	}
}

func TestDoubtfulFilesAndOrphansHideNoLostOne(t *testing.T) {
	var c checker
	for i := range rfs.InodeID(maxFindings + 1) {
		c.report.add(&Finding{Kind: Doubtful, Inode: i})
		c.report.add(&Finding{Kind: Orphan, Inode: i})
	}
	c.report.add(&Finding{Kind: Lost})
	var r Result
	if c.addTo(&r); r.More != 2 || r.Findings[len(r.Findings)-1].Kind != Lost {
		t.Errorf("%d findings are not listed, and the last is %+v", r.More, r.Findings[len(r.Findings)-1])
	}
}

// A job that waits for the slot must not hold up the command that ends this wait.
func TestTheCostOfALossBesideAWaitingJob(t *testing.T) {
	synctest.Test(t, testTheCostOfALossBesideAWaitingJob)
}

func testTheCostOfALossBesideAWaitingJob(t *testing.T) {
	c, ctx := startClusterOf(t, "", 4), t.Context()
	fs, end := c.connect()
	defer end()
	dir, err := fs.Mkdir(ctx, rfs.RootInode, "d", 0o755, 0, 0)
	c.ok(err)
	c.write(fs, "/d/old", stripeSize)
	c.ok(fs.SyncDir(ctx, dir.Inode))
	for i := range 3 {
		c.ok(c.StopTarget(i))
	}
	m, err := c.WaitMap(ctx, func(m *placement.Map) bool { return m.UpTargets() == 1 })
	c.ok(err)
	var job sync.WaitGroup
	defer job.Wait()
	job.Go(func() {
		f, _, err := fs.Create(ctx, dir.Inode, "new", attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		c.ok(err)
		_, err = f.WriteAt(ctx, []byte("new"), 0)
		c.ok(errors.Join(err, f.Close(ctx), fs.Rename(ctx, dir.Inode, "new", dir.Inode, "old", 0)))
	})
	pause.For(ctx, time.Second)
	soon, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cost, err := CostOfLoss(soon, c.config(), m.Awaited(&m.Pools[0], &m.Pools[0].Slots[0])[0])
	if err != nil || !slices.ContainsFunc(cost.Findings, func(f Finding) bool { return f.Path == "/d/old" }) {
		t.Errorf("the loss costs %+v: %v", cost, err)
	}
	for i := range 3 {
		c.ok(c.StartTarget(ctx, i))
	}
}
