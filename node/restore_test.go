package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/fsck"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
)

// restore replaces the only replica by a backup of it. between runs after the backup.
func restore(t *testing.T, d *DevCluster, between func()) {
	backup := backUp(t, d, time.Hour)
	between()
	recoverMeta(t, d, backup)
	metatest.OK(t, d.WaitSynced(t.Context()))
}

func backUp(t *testing.T, d *DevCluster, keep time.Duration) []byte {
	var backup bytes.Buffer
	_, err := d.Admin().Meta.KeepPacks(t.Context(), keep, func() error {
		_, _, err := d.Admin().Meta.Backup(t.Context(), &backup, nil)
		return err
	})
	metatest.OK(t, err)
	return backup.Bytes()
}

// recoverMeta continues with the first replica alone: from a backup or, if that is nil, from its own store.
func recoverMeta(t *testing.T, d *DevCluster, backup []byte) (silent []string) {
	for i := range d.replicas {
		metatest.OK(t, d.StopMeta(i))
	}
	cfg := d.daemon("meta", 0)
	var s *replica.Survivor
	if must := metatest.Must[*replica.Survivor](t); backup == nil {
		s = must(replica.OpenSurvivor(cfg.Meta.Dir, nil, nil))
	} else {
		metatest.OK(t, os.RemoveAll(cfg.Meta.Dir))
		s = must(replica.Restore(cfg.Meta.Dir, nil, bytes.NewReader(backup), nil))
	}
	n := d.Admin().Network
	_, silent, err := s.LearnMap(t.Context(), n.Transport, n.Arena, cfg.Node.StateDir)
	metatest.OK(t, errors.Join(err, s.Recover(ParseAddr(cfg.Node.Advertise)), s.Close(), d.StartMeta(t.Context(), 0)))
	metatest.Must[*placement.Map](t)(d.Admin().Meta.RefreshMap(t.Context()))
	return silent
}

// A build is a cluster with the files of a compilation. want has those that nobody changes.
type build struct {
	*DevCluster
	t    *testing.T
	want tree
}

const buildSources = 6

func newBuild(t *testing.T, replicas, groups int) *build {
	o := small
	o.Replicas, o.Groups, o.Targets, o.Scheme, o.Dir = replicas, groups, 3, "ec:2+1", t.TempDir()
	b := &build{startDev(t, o), t, tree{"/large": {bytes: bytes.Repeat([]byte("8 slots"), 8*smallStripe/7)}}}
	b.compile()
	return b
}

func (b *build) compile() {
	x := newTenant(b.t, b.DevCluster)
	x.write("/large", b.want["/large"].bytes, 0)
	for i := range buildSources {
		name := fmt.Sprint(len(b.want), ".c")
		x.ok(errors.Join(x.put(rfs.RootInode, name, 1000+i), x.put(rfs.RootInode, fmt.Sprint(i, ".o"), 15000)))
		maps.Copy(b.want, tree{"/" + name: {bytes: bytes.Repeat([]byte{1}, 1000+i)}})
	}
	x.ok(x.Close(b.t.Context()))
}

// clean removes the object files. It returns by how much the used space has grown when their pack is rewritten.
func (b *build) clean() int64 {
	x := newTenant(b.t, b.DevCluster)
	before := x.used()
	for i := range buildSources {
		x.remove(fmt.Sprint(i, ".o"))
	}
	x.used()
	after := x.used()
	x.ok(x.Close(b.t.Context()))
	return after - before
}

func (b *build) check() {
	ctx, cancel := context.WithTimeout(b.t.Context(), 2*time.Minute)
	defer cancel()
	metatest.OK(b.t, b.WaitSynced(ctx))
	x := newTenant(b.t, b.DevCluster)
	x.used() // strays are deleted
	for path, f := range b.want {
		x.hasBytes(path, f.bytes)
	}
}

// A restored backup has small files whose pack was rewritten since.
func TestRestoreAfterRepack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBuild(t, 1, 1)
		restore(t, b.DevCluster, func() {
			if b.clean() == 0 {
				t.Error("the pack was not rewritten")
			}
		})
		b.check()
	})
}

func TestRestoreAfterThatOfAnExpiredBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBuild(t, 1, 1)
		expired := backUp(t, b.DevCluster, time.Second)
		time.Sleep(time.Minute)
		restore(t, b.DevCluster, func() {
			recoverMeta(t, b.DevCluster, expired)
			metatest.OK(t, b.WaitSynced(t.Context()))
			b.clean()
		})
		b.check()
	})
}

// The deadline that a backup has for a space may have been extended since, and a file may have left the trash.
func TestRestoreAfterTheDeadlineOfASpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const week = 7 * 24 * time.Hour
		b, ctx := newBuild(t, 1, 1), t.Context()
		x, meta := newTenant(t, b.DevCluster), b.Admin().Meta
		for name, ttl := range map[string]time.Duration{"short": time.Minute, "long": 2 * week, "endless": 0} {
			_, err := meta.CreateJob(ctx, attr.JobSpec{Name: name, TTL: ttl, Force: true})
			x.ok(err)
		}
		b.want["/jobs/short/result"] = b.want["/large"]
		x.write("/jobs/short/result", b.want["/large"].bytes, 0)
		x.ok(x.root.SetTrash(ctx, time.Minute))
		x.remove("0.o")
		x.ok(x.Close(ctx))
		restore(t, b.DevCluster, func() {
			_, err := meta.ExtendJob(ctx, "short", time.Hour, true)
			x.ok(err)
			time.Sleep(time.Minute)
		})
		b.check()
		if left := newTenant(t, b.DevCluster).trash(); len(left) != 1 {
			t.Errorf("the trash has %q", left)
		}
		for name, want := range map[string]time.Duration{"short": week, "long": 2 * week, "endless": 0} {
			jobs, err := meta.Jobs(ctx, name)
			if x.ok(err); jobs[0].Spared == nil || time.Until(*jobs[0].Spared).Round(time.Hour) != week {
				t.Errorf("sweeps spare %s until %v", name, jobs[0].Spared)
			}
			if at := jobs[0].Expires; (at == nil) != (want == 0) || at != nil && time.Until(*at).Round(time.Hour) != want {
				t.Errorf("%s ends at %v, want in %v", name, at, want)
			}
		}
	})
}

// A reader of pages copies a file out of its pack if another client has it open for writing.
func TestRestoreAfterAReaderHasUnpacked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, ctx := newBuild(t, 1, 1), t.Context()
		x, y := newTenant(t, b.DevCluster), newTenant(t, b.DevCluster)
		restore(t, b.DevCluster, func() {
			for path := range b.want {
				idle, f := x.open(path, client.OpenWrite), y.open(path, client.OpenRead)
				_, pages, err := f.ReadPages(ctx, make([]byte, rfs.BlockSize), 0)
				if pages == nil {
					t.Fatal(path, err)
				}
				pages.Dropped()
				x.ok(errors.Join(f.Close(ctx), idle.Close(ctx)))
			}
			x.ok(errors.Join(x.Close(ctx), y.Close(ctx)))
			b.clean()
		})
		b.check()
	})
}

// Old packs take space only as long as a backup needs them.
func TestKeptPacksAreFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBuild(t, 1, 2)
		x := newTenant(t, b.DevCluster)
		backUp(t, b.DevCluster, 270*time.Second)
		b.clean()
		backUp(t, b.DevCluster, time.Hour) // it has the new places
		if kept, later := x.used(), x.used(); later >= kept {
			t.Errorf("%d bytes are used after the first backup's time, and %d before", later, kept)
		}
		if b.compile(); b.clean() >= 0 {
			t.Error("a pack that is younger than all backups is kept")
		}
		b.compile()
		backUp(t, b.DevCluster, time.Hour)
		b.clean()
		kept := x.used()
		if backUp(t, b.DevCluster, 0); x.used() >= kept {
			t.Error("the time 0 frees nothing")
		}
		b.check()
	})
}

// A restored backup has the snapshots and the clones, which go on as before. Writes to shared data after the backup
// went to new objects, so they are undone.
func TestRestoreKeepsSnapshotsAndClones(t *testing.T) {
	synctest.Test(t, testRestoreKeepsSnapshotsAndClones)
}

func testRestoreKeepsSnapshotsAndClones(t *testing.T) {
	o := small
	o.Replicas, o.Targets, o.Scheme, o.Dir = 1, 3, "ec:2+1", t.TempDir()
	d := startDev(t, o)
	x, ctx := newTenant(t, d), t.Context()
	top, empty := x.account(d, "a", attr.Quota{}), x.used()
	old := bytes.Repeat([]byte("before."), smallStripe/2)
	changed := append([]byte("changed"), old[7:]...)
	x.write("/a/source", old, 0)
	x.write("/a/gone", old[1:], 0)
	_, err := top.CreateSnapshot(ctx, "first")
	x.ok(err)
	src, dst := x.open("/a/source", client.OpenRead), x.open("/a/clone", client.OpenWrite)
	_, err = src.CloneRange(ctx, 0, dst, 0, int64(len(old)))
	x.ok(errors.Join(err, src.Close(ctx), dst.Close(ctx)))
	x.write("/a/clone", changed[:7], 0)
	_, err = x.Unlink(ctx, top.Dir, "gone")
	x.ok(errors.Join(err, x.SyncDir(ctx, top.Dir)))

	restore(t, d, func() {
		x.write("/a/source", []byte("lost"), 0)
		x.ok(x.Close(ctx))
	})
	x = newTenant(t, d)
	top.Service = x.cluster.Meta
	n := d.Admin().Network
	res, err := fsck.Run(ctx, fsck.Config{Meta: d.Admin().Meta, Transport: n.Transport, Arena: n.Arena, Repair: true})
	if x.ok(err); len(res.Findings) != 1 || res.Left() > 0 {
		t.Errorf("one object came after the backup, and the repair finds %+v", res)
	}
	first, second := tree{"source": {bytes: old}, "gone": {bytes: old[1:]}}, tree{"source": {bytes: old}, "clone": {bytes: changed}}
	x.sameTree("/a", second)
	_, err = top.CreateSnapshot(ctx, "second")
	x.ok(err)
	x.write("/a/source", changed[:7], 0)
	x.sameTree("/a", tree{"source": {bytes: changed}, "clone": {bytes: changed}})
	for _, name := range []string{"source", "clone"} {
		_, err = x.Unlink(ctx, top.Dir, name)
		x.ok(err)
	}
	x.used()
	x.sameTree("/a/.snapshots/first", first)
	x.sameTree("/a/.snapshots/second", second)
	x.ok(errors.Join(top.RemoveSnapshot(ctx, "first"), top.RemoveSnapshot(ctx, "second")))
	if used := x.used(); used != empty {
		t.Errorf("the targets have %d bytes, and had %d", used, empty)
	}
}

// The metrics count the snapshots, what they hold, and a schedule that finds no space for the next.
func TestMetricsOfSnapshots(t *testing.T) { synctest.Test(t, testMetricsOfSnapshots) }

func testMetricsOfSnapshots(t *testing.T) {
	const most = 256
	o := small
	o.Replicas = 1
	d := startDev(t, o)
	x := newTenant(t, d)
	x.write("/f", make([]byte, smallStripe), 0)
	for i := range most {
		_, err := x.root.CreateSnapshot(t.Context(), fmt.Sprint(i))
		x.ok(err)
	}
	x.remove("f")
	x.ok(x.root.SetSnapshotRule(t.Context(), &metapb.SnapshotRule{Every: int64(time.Second), Keep: 1}))
	time.Sleep(5 * time.Second)
	got := map[string]float64{}
	leading(t, d).measure(func(name string, v float64, _ ...string) { got[name] = v })
	for name, want := range map[string]float64{"rfs_meta_snapshots": most, "rfs_meta_snapshot_held_bytes": smallStripe, "rfs_meta_failed_snapshot_schedules": 1} {
		if got[name] != want {
			t.Errorf("%s is %v, want %v", name, got[name], want)
		}
	}
}
