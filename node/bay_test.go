package node

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// waitFor polls until ok, for events in the daemons.
func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for began := time.Now(); !ok(); time.Sleep(time.Millisecond + time.Since(began)/16) {
		if time.Since(began) > time.Minute {
			t.Fatal("not within a minute: ", what)
		}
	}
}

// A node has four disks: one with another program's files, one that is not mounted, one that is missing, and a good
// one. Its meta.dir cannot be opened. The node serves the good disk, and reports a reason for each other one. It
// serves each of them as soon as its fault is repaired.
func TestOneBadDiskOfFour(t *testing.T) { synctest.Test(t, testOneBadDiskOfFour) }

func testOneBadDiskOfFour(t *testing.T) {
	d := startDev(t, onFiles(t))
	c := d.daemon("node", len(d.targets))
	c.Node.Roles = []string{config.RoleMeta, config.RoleStorage}
	c.Transport.Arena, c.Transport.Window = config.Size{Bytes: 64 << 20}, config.Size{Bytes: 16 << 20}
	dir := filepath.Dir(c.Node.Socket)
	bad := map[string]string{"foreign": "thesis.tex", "unmounted": "is its disk mounted?", "missing": "not a directory"}
	for _, name := range []string{"good", "foreign", "unmounted", "missing"} {
		c.Storage.Targets = append(c.Storage.Targets, config.Target{Dir: filepath.Join(dir, name), Capacity: config.Size{Bytes: 64 << 20}})
	}
	write := func(path string) {
		t.Helper()
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte("mine"), 0o644)); err != nil {
			t.Fatal(err)
		}
	}
	write(filepath.Join(dir, "foreign", "thesis.tex"))
	write(filepath.Join(dir, "missing"))
	write(c.Meta.Dir)
	if err := os.MkdirAll(filepath.Join(dir, "unmounted"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := rememberTarget(c.Node.StateDir, filepath.Join(dir, "unmounted"), remembered{Target: d.ids[0]}); err != nil {
		t.Fatal(err)
	}
	dm, err := startNamed(t.Context(), c, d.id, testLog(t))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := dm.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	}()
	of := func(m *placement.Map) (n int) {
		for _, x := range m.Targets {
			if x.Node == dm.node.ID && x.State == placement.Up {
				n++
			}
		}
		return n
	}
	wait := func(n int) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := d.WaitMap(ctx, func(m *placement.Map) bool { return of(m) == n }); err != nil {
			t.Fatal(err)
		}
	}
	wait(1)
	says := func(who, what string) {
		t.Helper()
		waitFor(t, who+" says "+what, func() bool {
			return slices.ContainsFunc(dm.Health(t.Context()), func(w string) bool { return strings.HasPrefix(w, who) && strings.Contains(w, what) })
		})
	}
	for name, why := range bad {
		says("target "+dm.node.Name+"/"+name+" ", why)
	}
	says("metadata replica", "not a directory")
	err = errors.Join(os.Remove(filepath.Join(dir, "foreign", "thesis.tex")), os.Remove(filepath.Join(dir, "missing")),
		ForgetTarget(c.Node.StateDir, filepath.Join(dir, "unmounted")), os.Remove(c.Meta.Dir))
	if err != nil {
		t.Fatal(err)
	}
	wait(4)
	says("metadata replica", "belongs to no cluster yet")
	waitFor(t, "no target has a fault", func() bool { return len(dm.Health(t.Context())) == 1 })

	// The requests to one target have all the memory that they can get, and their disk hangs.
	for {
		buf, ok := dm.bays[0].mem.TryGet(chunkstore.MaxPayload)
		if !ok {
			break
		}
		defer buf.Release()
	}
	buf, ok := dm.bays[1].mem.TryGet(chunkstore.MaxPayload)
	if !ok {
		t.Fatal("one target leaves the others no memory")
	}
	buf.Release()
}

// simulated puts the first node's target on a simulated disk of its own.
func simulated(o DevOptions, timeout time.Duration) (DevOptions, *vfs.Disk) {
	disk := vfs.NewDisk(0)
	o.change = new(devChange(func(i int, d *Daemon) {
		if i == 0 {
			d.disk = disk
			d.cfg.Storage.Targets[0].Timeout.Duration = timeout
		}
	}))
	return o, disk
}

// A disk hangs without an error. Its target is soon down, files are written and read without
// it, and it comes back when the disk answers.
func TestDiskHangs(t *testing.T) {
	t.Parallel() // in real time: requests wait for mutexes, and a bubble's time would stand still
	o, disk := simulated(small, 500*time.Millisecond)
	d := startDev(t, o)
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	answer := disk.Hang()
	defer answer()
	two := writeRandom(t, fs, "/two", 3<<20+4711)
	mustRead(t, fs, "/one", one)
	waitFor(t, "the daemon reports its disk", func() bool {
		return strings.Contains(strings.Join(d.Target(0).Health(t.Context()), "\n"), "has not answered")
	})
	answer()
	waitSynced(t, d)
	mustRead(t, connectFS(t, d), "/two", two)

	b := d.Target(0).bays[0]
	b.setFailure(errors.New("the disk hangs while it is opened")) // watchDisk may report this late
	if err := b.failure(); err != nil {
		t.Errorf("a target that is served is reported: %v", err)
	}
}

// A request panics in a store and leaves its locks held. The store ends, and is opened again.
func TestPanicInAStore(t *testing.T) {
	// This runs in real time: requests wait for mutexes, and a bubble's time would stand still
	o, disk := simulated(small, time.Minute)
	d := startDev(t, o)
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	var struck atomic.Bool
	disk.OnOp(func(op vfs.Op, name string) {
		if op == vfs.OpWrite && strings.HasSuffix(name, ".data") && !struck.Swap(true) {
			d.Target(0).bays[0].current.Load().use.enter() // as another request does that waits for a lock of this one
			panic("a bug")
		}
	})
	two := writeRandom(t, fs, "/two", 3<<20+4711)
	if !struck.Load() {
		t.Fatal("the target was not written to")
	}
	waitSynced(t, d)
	mustRead(t, connectFS(t, d), "/one", one)
	mustRead(t, connectFS(t, d), "/two", two)
	waitFor(t, "only targets that are served send heartbeats", func() bool {
		stacks := make([]byte, 16<<20)
		return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("server.(*Server).heartbeats(")) == len(d.ids)
	})
}

// A target is opened for the first time while the state directory cannot be written. It is served once that is
// possible.
func TestATargetThatCannotBeRemembered(t *testing.T) {
	dir, cluster := t.TempDir(), rfs.NewUUID()
	target := config.Target{Dir: filepath.Join(dir, "target"), Capacity: config.Size{Bytes: 64 << 20}}
	known := filepath.Join(dir, "targets")
	if err := errors.Join(os.Mkdir(target.Dir, 0o700), os.Symlink("missing", known)); err != nil {
		t.Fatal(err)
	}
	open := func() (*chunkstore.Store, error) {
		return openTarget(target, chunkstore.Options{FS: vfs.OS, ClusterID: cluster, Log: testLog(t)}, dir, storeCaches{})
	}
	if s, err := open(); err == nil {
		t.Fatal("opened ", s.Identity())
	}
	if err := os.Remove(known); err != nil {
		t.Fatal(err)
	}
	s, err := open()
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}

func waitSynced(t *testing.T, d *DevCluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := d.WaitSynced(ctx); err != nil {
		t.Fatal(err)
	}
}

// scarce is less space than a target leaves free, and enough for its index.
const scarce = 100 << 20

// Other files fill one target's disk. No write fails, and the target comes back when the files are gone.
func TestOtherFilesFillADisk(t *testing.T) { synctest.Test(t, testOtherFilesFillADisk) }

func testOtherFilesFillADisk(t *testing.T) {
	o, disk := simulated(small, time.Minute)
	d := startDev(t, o)
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	leave := disk.Crowd(scarce)
	defer leave()
	waitFor(t, "the target sees it", func() bool { return d.Target(0).bays[0].current.Load().server.Usage().Free == 0 })
	two := writeRandom(t, fs, "/two", 3<<20+4711)
	waitFor(t, "health says why", func() bool {
		return strings.Contains(strings.Join(d.Target(0).Health(t.Context()), "\n"), "fill")
	})
	mustRead(t, fs, "/one", one)
	leave()
	waitSynced(t, d)
	mustRead(t, connectFS(t, d), "/two", two)
}

// With all disks full, writes fail and do not hang. They succeed again when there is space.
func TestAllDisksAreFull(t *testing.T) { synctest.Test(t, testAllDisksAreFull) }

func testAllDisksAreFull(t *testing.T) {
	o := small
	var disks []*vfs.Disk
	o.change = new(devChange(func(_ int, d *Daemon) {
		disk := vfs.NewDisk(0)
		d.disk, disks = disk, append(disks, disk)
	}))
	d := startDev(t, o)
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	var leave []func()
	for _, disk := range disks {
		leave = append(leave, disk.Crowd(scarce))
	}
	for i := range disks {
		waitFor(t, "the targets see it", func() bool { return d.Target(i).bays[0].current.Load().server.Usage().Free == 0 })
	}
	f, err := fs.CreatePath(t.Context(), "/two", attr.CreateSpec{Mode: 0o644, Excl: true}, client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	_, err = f.WriteAt(t.Context(), one, 0)
	if err = errors.Join(err, f.Sync(t.Context())); !errors.Is(err, rfs.ErrNoSpace) {
		t.Errorf("write without room: %v", err)
	}
	_ = f.Close(t.Context())
	for _, f := range leave {
		f()
	}
	waitSynced(t, d)
	mustRead(t, fs, "/one", one)
	three := writeRandom(t, fs, "/three", 3<<20+4711)
	mustRead(t, connectFS(t, d), "/three", three)
}

func TestATargetUsesAnEnlargedDisk(t *testing.T) {
	disk, state, cluster := vfs.NewDisk(0), t.TempDir(), rfs.NewUUID()
	if err := disk.Mkdir("t"); err != nil {
		t.Fatal(err)
	}
	for _, gib := range []struct{ disk, configured, want int64 }{{101, 0, 95}, {102, 0, 95}, {201, 50, 50}, {201, 0, 190}, {150, 0, 190}} {
		disk.SetCapacity(gib.disk << 30)
		target := config.Target{Dir: "t", Capacity: config.Size{Bytes: gib.configured << 30}}
		s, err := openTarget(target, chunkstore.Options{FS: disk, ClusterID: cluster, Log: testLog(t)}, state, storeCaches{})
		if err != nil {
			t.Fatal(err)
		}
		u, err := s.Stat()
		if err := errors.Join(err, s.Close()); err != nil || u.Capacity>>30 != gib.want {
			t.Errorf("%+v: the capacity is %d GiB, %v", gib, u.Capacity>>30, err)
		}
	}
}
