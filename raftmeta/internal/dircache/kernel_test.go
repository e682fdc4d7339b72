package dircache_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/expiry"
	"rfs/internal/simnet"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metatest"
)

// busy has a kernel ask for a name until it may keep it for the longest time, and returns when that ends.
func (c *cluster) busy(cl *Client, dir rfs.InodeID, name string) (until time.Time) {
	c.T.Helper()
	c.Eventually("the kernel keeps the name for long", func() bool {
		var life time.Duration
		for range dircache.MaxKernelTime / dircache.KernelStep {
			now := time.Now()
			_, life = cl.LookupKept(dir, name)
			until = now.Add(life)
		}
		return life == dircache.MaxKernelTime
	})
	return until
}

// A change by another client returns after the kernel has forgotten the name, wherever its own client has moved that.
func TestAChangeOutlastsTheKernel(t *testing.T) {
	for _, how := range []string{"stays", "is moved", "is exchanged", "is moved to a directory that was just recalled"} {
		simnet.Run(t, "the name "+how, func(t *testing.T) {
			c := began(t, 1, nil)
			dir := c.tree()
			a, b := c.lent(dir)
			metatest.Must[attr.Attr](t)(b.Symlink(c.Ctx(), rfs.RootInode, "f1", "x", 0, 0))
			until, in := c.busy(a, dir, "f1"), rfs.RootInode
			switch how {
			case "stays":
				in = dir
			case "is exchanged":
				metatest.OK(t, a.Rename(c.Ctx(), in, "f1", dir, "f1", attr.RenameExchange))
			default:
				if how != "is moved" {
					a.names.StayAway(in, time.Now().Add(time.Hour))
				}
				metatest.OK(t, a.Rename(c.Ctx(), dir, "f1", in, "f1", 0))
			}
			metatest.Must[attr.Attr](t)(b.Unlink(c.Ctx(), in, "f1"))
			if time.Now().Before(until) {
				t.Error("the name was removed while a kernel kept it")
			}
		})
	}
}

// A rank makes a job's common file and keeps it open. Other nodes wait for its kernel only if it has just made many.
func TestOthersFindANewOpenFileAtOnce(t *testing.T) {
	for _, files := range []int{3, 30} {
		synctest.Test(t, func(t *testing.T) {
			j := uncrowded(t, 2)
			for i := range files {
				a := metatest.Must[attr.Attr](t)(j.make(j.clients[0], fileOf(0, i)))
				j.clients[0].KeepNew(&a)
			}
			began := time.Now()
			metatest.Must[attr.Attr](t)(j.clients[1].Lookup(t.Context(), j.dir, fileOf(0, files-1)))
			if waited := time.Since(began) > attr.KernelTime; waited != (files == 30) {
				t.Errorf("after %d files, the look-up has waited for the kernel: %v", files, waited)
			}
		})
	}
}

func TestWhatTheKernelMayKeep(t *testing.T) { synctest.Test(t, testWhatTheKernelMayKeep) }

func testWhatTheKernelMayKeep(t *testing.T) {
	c := began(t, 1, nil)
	dir := c.tree()
	c.sync = true // the client has the directory for reading only, whatever it changes
	a, _ := c.lent(dir)
	look := func(name string) *attr.Attr { return new(metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, name))) }
	old := look("f1")
	metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), old.Inode, attr.SetAttr{Mode: new(uint32(0o600))}))
	metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), look("f2").Inode, attr.SetAttr{Mode: new(uint32(0o4755))}))
	metatest.Must[attr.OpenResult](t)(a.Open(c.Ctx(), look("f3").Inode, attr.OpenWrite))
	for _, tt := range []struct {
		what      string
		got, want time.Duration
	}{
		{"the first name", a.KeepName(dir, "f1", look("f1")), attr.KernelTime},
		{"a name that does not exist", a.KeepName(dir, "none", nil), attr.KernelTime},
		{"attributes", a.KeepAttr(look("f0")), attr.KernelTime},
		{"old attributes", a.KeepAttr(old), 0},
		{"a name that has another inode by now", a.KeepName(dir, "f0", look("f1")), 0},
		{"a name that exists by now", a.KeepName(dir, "f0", nil), 0},
		{"a file with a set-ID bit", a.KeepAttr(look("f2")), 0},
		{"a file that is open for writing", a.KeepAttr(look("f3")), 0},
		{"a name outside of delegations", a.KeepName(rfs.RootInode, "none", nil), 0},
	} {
		if tt.got != tt.want {
			t.Errorf("%s is kept for %v, want %v", tt.what, tt.got, tt.want)
		}
	}
}

// A writer that goes through a tree which others read waits long for one directory, not for each.
func TestKernelTimesAreShortAfterARecall(t *testing.T) {
	synctest.Test(t, testKernelTimesAreShortAfterARecall)
}

func testKernelTimesAreShortAfterARecall(t *testing.T) {
	c := began(t, 1, nil)
	dir := c.tree()
	a, b := c.lent(dir)
	metatest.OK(t, a.names.GetSharedNow(c.Ctx(), rfs.RootInode))
	_, _ = a.Lookup(c.Ctx(), rfs.RootInode, "none")
	began := time.Now()
	a.names.KeepUntil(dir, began.Add(3*time.Second)) // longer than any recall takes to come
	metatest.Must[attr.Attr](t)(b.Unlink(c.Ctx(), dir, "f1"))
	for range 1000 {
		if life := a.KeepName(rfs.RootInode, "none", nil); life > time.Since(began)/dircache.WaitShare {
			t.Fatalf("a name is kept for %v", life)
		}
	}
}

// First readers send no command for a file. The service gets the access times later, and keeps times that were set
// meanwhile.
func TestAccessTimesComeLate(t *testing.T) { synctest.Test(t, testAccessTimesComeLate) }

func testAccessTimesComeLate(t *testing.T) {
	c := began(t, 1, nil)
	dir := c.tree()
	a, b := c.lent(dir)
	look := func(cl *Client, name string) attr.Attr {
		return metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), dir, name))
	}
	metatest.OK(t, a.backlog.Flush(c.Ctx()))
	metatest.OK(t, b.backlog.Flush(c.Ctx()))
	before, made := c.proposals(), look(a, "f1").Atime
	for _, name := range []string{"f1", "f2"} {
		ino := look(a, name).Inode
		metatest.Must[attr.OpenResult](t)(a.Open(c.Ctx(), ino, attr.OpenRead))
		a.Release(ino, attr.OpenRead|attr.Unwritten|attr.Accessed)
	}
	metatest.OK(t, a.backlog.Flush(c.Ctx()))
	read := look(a, "f1").Atime
	if n := c.proposals() - before; n > 0 || read <= made {
		t.Errorf("%d commands; the reader sees the access time %d after %d", n, read, made)
	}
	time.Sleep(time.Microsecond) // a bubble's clock stands still between two calls
	metatest.Must[attr.Attr](t)(b.Setattr(c.Ctx(), look(b, "f2").Inode, attr.SetAttr{Atime: new(int64(7))}))
	metatest.OK(t, a.CloseSession(c.Ctx()))
	later := c.session(attr.Events{})
	if one, two := look(later, "f1").Atime, look(later, "f2").Atime; one != read || two != 7 {
		t.Errorf("access times %d and %d, want %d and 7", one, two, read)
	}
}

// Ranks that read a file each do not keep the next writer waiting. Names that they ask for again are kept longer.
func TestANameThatIsReadOnceIsKeptBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := began(t, 1, nil)
		dir := c.tree()
		cl, _ := c.reader(attr.Events{})
		pass := func() (longest time.Duration) {
			for i := range lentFiles {
				name := fmt.Sprint("f", i)
				a := metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), dir, name))
				longest = max(longest, cl.KeepName(dir, name, &a), cl.KeepAttr(&a))
			}
			return longest
		}
		if first, second := pass(), pass(); first != attr.KernelTime || second < lentFiles*dircache.KernelStep {
			t.Errorf("names are kept for up to %v the first time, and %v the second", first, second)
		}
	})
}

// A change waits for the lag of a timeout only if the thread that got it has not been heard of since.
func TestAThreadThatGoesOnShortensARecall(t *testing.T) {
	for _, goesOn := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			j := uncrowded(t, 2)
			boot := time.Now()
			threads := expiry.New(expiry.Clock{Tick: time.Millisecond, Now: func() time.Duration { return time.Since(boot) }})
			var a attr.Attr
			for range 3 {
				a = metatest.Must[attr.Attr](t)(j.clients[0].Lookup(expiry.With(t.Context(), threads), j.dir, "f1"))
			}
			threads.Mark(7)
			began, life := time.Now(), j.clients[0].KeepName(j.dir, "f1", &a)
			if goesOn {
				threads.Clear(7)
			}
			metatest.Must[attr.Attr](t)(j.clients[1].Unlink(t.Context(), j.dir, "f1"))
			if took := time.Since(began); life == 0 || took <= life || goesOn && took > 2*life || !goesOn && took < life+expiry.Lag {
				t.Errorf("in simulated time, the change took %v for a timeout of %v; the thread went on: %v", took, life, goesOn)
			}
		})
	}
}

// In a directory of its own a kernel keeps subdirectories while it makes files, and after that also missing names.
// A pause only makes the timeouts short again.
func TestWhatTheKernelKeepsOfItsOwnDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := uncrowded(t, 1)
		cl := j.clients[0]
		j.makeFiles(3)
		sub := metatest.Must[attr.Attr](t)(cl.Mkdir(t.Context(), j.dir, "sub", 0o755, 0, 0))
		var path, missing time.Duration
		for range 20 {
			j.makeFiles(1)
			path, missing = cl.KeepName(j.dir, "sub", &sub), cl.KeepName(j.dir, "none", nil)
		}
		if path != attr.KernelTime || missing != 0 {
			t.Errorf("between changes, a subdirectory is kept for %v, and a missing name for %v", path, missing)
		}
		for range 20 {
			time.Sleep(200 * time.Millisecond)
			missing = cl.KeepName(j.dir, "none", nil)
		}
		if missing != attr.KernelTime {
			t.Errorf("without changes, a missing name is kept for %v", missing)
		}
	})
}

// Between two joint delegations, a writer's paths need no query for the directory. Other clients' paths do.
func TestTheKernelKeepsTheNameOfACrowdedDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		j := crowded(t, 2)
		writer, other := j.clients[0], j.session(attr.Events{})
		root, _, err := other.Readdir(t.Context(), rfs.RootInode, 0, 0, false)
		metatest.OK(t, err)
		kept := func(cl *Client) (life time.Duration) {
			for range 4 {
				a := metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), rfs.RootInode, root[0].Name))
				life = cl.KeepName(rfs.RootInode, root[0].Name, &a)
			}
			return life
		}
		_, _, err = other.Readdir(t.Context(), j.dir, 0, 0, false)
		metatest.OK(t, err)
		metatest.Must[attr.Attr](t)(j.make(writer, "new"))
		busy, others := kept(writer), kept(other)
		time.Sleep(time.Second)
		if idle := kept(writer); busy != attr.KernelTime || others != 0 || idle != 0 {
			t.Errorf("the name is kept for %v, by another client for %v, and after the changes for %v", busy, others, idle)
		}
	})
}
