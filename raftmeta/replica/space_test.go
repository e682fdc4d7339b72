package replica

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/transport"
)

// disks gives each replica a disk of that size.
func disks(size int64) (ds map[string]*vfs.Disk, options func(*Options)) {
	ds = map[string]*vfs.Disk{}
	return ds, func(o *Options) {
		d := ds[o.Addr.Address]
		if d == nil {
			d = vfs.NewDisk(size)
			ds[o.Addr.Address] = d
		}
		o.FS = d.Pebble()
		// Timers do not drift in a bubble. With 100 ms each look at the disk could meet the instant, once in 10 ticks,
		// at which Raft forgets which followers are active, so that the leader would never find one to hand over to.
		o.Tick = 101 * time.Millisecond
	}
}

// used is what a disk holds.
func used(t *testing.T, d *vfs.Disk) int64 {
	u := metatest.Must[vfs.Usage](t)(d.Usage("/"))
	return u.Total - u.Avail
}

// Below the reserve, new names are refused, and names can be removed. When there is space again, all goes on.
func TestNoSpaceForNames(t *testing.T) { synctest.Test(t, testNoSpaceForNames) }

func testNoSpaceForNames(t *testing.T) {
	ds, options := disks(1 << 30)
	c := began(t, 3, options)
	c.sync = true
	cl := c.session(attr.Events{})
	c.mkdir(cl, "there")
	o := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite}))
	for _, d := range ds { // other programs fill more than half of it
		f := metatest.Must[vfs.File](t)(d.Create("junk"))
		metatest.Must[int](t)(f.WriteAt(bytes.Repeat([]byte{1}, 16<<20), 0))
		d.SetCapacity(used(t, d) + 12<<20)
	}
	refused := func(what string, err error) bool { // by the leader that has looked at its disk
		if err != nil && (!errors.Is(err, rfs.ErrNoSpace) || !strings.Contains(err.Error(), "remove files")) {
			t.Fatalf("%s: %v", what, err)
		}
		return err != nil
	}
	n := 0
	c.Eventually("refusal", func() bool {
		n++
		_, err1 := cl.Mkdir(c.Ctx(), rfs.RootInode, fmt.Sprint("more", n), 0o755, 0, 0)
		_, err2 := cl.Create(c.Ctx(), rfs.RootInode, fmt.Sprint("g", n), attr.CreateSpec{Mode: 0o644})
		_, err3 := cl.Link(c.Ctx(), o.Attr.Inode, rfs.RootInode, fmt.Sprint("l", n))
		return refused("mkdir", err1) && refused("create", err2) && refused("link", err3)
	})
	c.Eventually("status that says so", func() bool {
		return !slices.ContainsFunc(cl.ClusterStatus(c.Ctx()), func(s attr.ReplicaStatus) bool {
			return len(s.Wrong) == 0 || !strings.Contains(s.Wrong[0], "space")
		})
	})
	// It is there.
	metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644, Open: attr.OpenRead}))
	metatest.Must[attr.Attr](t)(cl.Commit(c.Ctx(), o.Attr.Inode, attr.CommitSpec{Size: 9}))
	metatest.Must[attr.Attr](t)(cl.Rmdir(c.Ctx(), rfs.RootInode, "there"))
	metatest.Must[rfs.SessionID](t)(c.client().OpenSession(c.Ctx(), "late", attr.Events{}))
	for _, d := range ds {
		d.SetCapacity(1 << 30)
	}
	c.Eventually("space", func() bool {
		_, err := cl.Mkdir(c.Ctx(), rfs.RootInode, "again", 0o755, 0, 0)
		return err == nil
	})
}

// Clients make names all the while that one disk alone is nearly full, and when its replica leads again.
func TestOneShortDiskRefusesNoNames(t *testing.T) { synctest.Test(t, testOneShortDiskRefusesNoNames) }

func testOneShortDiskRefusesNoNames(t *testing.T) {
	ds, options := disks(1 << 30)
	c := began(t, 3, options)
	c.sync = true
	cl := c.session(attr.Events{})
	short := c.Leader()
	s := c.Replicas[short]
	d := ds[s.Addr.Address]
	metatest.Must[int](t)(metatest.Must[vfs.File](t)(d.Create("junk")).WriteAt(bytes.Repeat([]byte{1}, 16<<20), 0))
	d.SetCapacity(used(t, d) + 12<<20)
	// As in package group.
	const spaceEvery = time.Second
	// Until just before it looks at its disk.
	time.Sleep(time.Until(time.Now().Truncate(spaceEvery).Add(spaceEvery - 20*time.Millisecond)))
	for n := 0; s.R.lead.Load() != nil; n++ {
		c.mkdir(cl, fmt.Sprint("d", n))
	}
	c.Eventually("replica that refuses nothing", func() bool { return s.R.group.Disk().Crowded() == nil })
}

// A disk without any space stops its replica alone, until there is some: without a panic, a restart or a loss.
func TestAFullDiskWaits(t *testing.T) { synctest.Test(t, testAFullDiskWaits) }

func testAFullDiskWaits(t *testing.T) {
	ds, options := disks(1 << 30)
	c := began(t, 3, options)
	c.sync = true
	cl := c.session(attr.Events{})
	full := c.Leader()
	d := ds[c.Replicas[full].Addr.Address]
	d.SetCapacity(used(t, d))
	for i := range 50 {
		metatest.Must[attr.Attr](t)(cl.Mknod(c.Ctx(), rfs.RootInode, fmt.Sprint("d", i), attr.MknodSpec{Mode: attr.TypeLink, Target: strings.Repeat("x", 4000)}))
	}
	c.Eventually("replica that waits", func() bool { return c.Replicas[full].R.group.Disk().Full() })
	if c.Leader() == full {
		c.Eventually("another leader", func() bool {
			return c.Replicas[(full+1)%3].R.lead.Load() != nil || c.Replicas[(full+2)%3].R.lead.Load() != nil
		})
	}
	d.SetCapacity(1 << 30)
	c.level(full)
	c.same(full, c.Leader())
}

// A disk that refuses writes ends the replica, and nothing else.
func TestABrokenDiskEndsTheRole(t *testing.T) { synctest.Test(t, testABrokenDiskEndsTheRole) }

func testABrokenDiskEndsTheRole(t *testing.T) {
	ds, options := disks(1 << 30)
	c := began(t, 3, options)
	c.sync = true
	cl := c.session(attr.Events{})
	broken := c.Leader()
	s := c.Replicas[broken]
	ds[s.Addr.Address].Inject(vfs.Rule{Op: vfs.OpWrite, Err: syscall.EIO})
	for i := range 5 {
		c.mkdir(cl, fmt.Sprint("d", i))
	}
	<-s.R.Done()
	st := cl.ClusterStatus(c.Ctx())[broken]
	if st.Err != nil || st.Role != "stopped" || len(st.Wrong) == 0 || !strings.Contains(st.Wrong[0], "see to the disk") {
		t.Errorf("it says %+v", st)
	}
	if err := s.Stop(); !strings.Contains(fmt.Sprint(err), "cannot be written") {
		t.Errorf("closed with %v", err)
	}
	s.Stop = func() error { return nil }
}

// A group that refuses names has little load, and must not attract jobs by that.
func TestAGroupWithoutSpaceGetsNoJobs(t *testing.T) {
	for full := range 2 {
		synctest.Test(t, func(t *testing.T) {
			ds, options := disks(1 << 30)
			var first []transport.Addr
			c := began(t, 1, func(o *Options) {
				options(o)
				o.TargetLease, o.First = productionLease, first
			})
			cl := c.client()
			first = c.Addrs()
			c.Add(true)
			metatest.Must[attr.Group](t)(cl.AddGroup(c.Ctx(), c.Addrs()[1]))
			d := ds[c.Replicas[full].Addr.Address]
			metatest.Must[int](t)(metatest.Must[vfs.File](t)(d.Create("junk")).WriteAt(bytes.Repeat([]byte{1}, 16<<20), 0))
			d.SetCapacity(used(t, d) + 12<<20)
			time.Sleep(3 * time.Second)
			for i := range uint32(4) {
				if x := metatest.Must[attr.JobSpace](t)(cl.CreateJob(c.Ctx(), attr.JobSpec{Name: fmt.Sprint(i), UID: i})); int(x.Group) == full {
					t.Errorf("job %d is in group %d", i, full)
				}
			}
		})
	}
}
