package node

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/replica"
)

// restore replaces the only replica by a backup of it. between runs after the backup.
func restore(t *testing.T, d *DevCluster, between func()) {
	var backup bytes.Buffer
	_, _, err := d.Admin().Meta.Backup(t.Context(), &backup, nil)
	between()
	addr, dir := d.Admin().Meta.ClusterStatus(t.Context())[0].Addr, d.daemon("meta", 0).Meta.Dir
	if err := errors.Join(err, d.StopMeta(0), os.RemoveAll(dir)); err != nil {
		t.Fatal(err)
	}
	s, err := replica.Restore(dir, nil, &backup, nil)
	if err == nil {
		err = errors.Join(s.Recover(addr), s.Close(), d.StartMeta(t.Context(), 0), d.WaitSynced(t.Context()))
	}
	if err != nil {
		t.Fatal(err)
	}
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
	time.Sleep(2 * time.Minute) // the cleaner deletes the objects that came after the backup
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
