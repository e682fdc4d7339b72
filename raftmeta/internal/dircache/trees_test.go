package dircache_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
)

// forest makes /top with so many levels of so many subdirectories each, and a file f in every directory. It returns
// the top and the directories of the last level.
func (c *cluster) forest(levels, width int) (top rfs.InodeID, leaves []rfs.InodeID) {
	c.T.Helper()
	w, ctx := c.session(attr.Events{}), c.T.Context()
	mkdir := func(in rfs.InodeID, name string) rfs.InodeID {
		dir := metatest.Must[attr.Attr](c.T)(w.Mkdir(ctx, in, name, 0o755, 0, 0)).Inode
		metatest.Must[attr.Attr](c.T)(w.Mknod(ctx, dir, "f", plainFile))
		return dir
	}
	top = mkdir(rfs.RootInode, "top")
	leaves = []rfs.InodeID{top}
	for range levels {
		var next []rfs.InodeID
		for _, dir := range leaves {
			for i := range width {
				next = append(next, mkdir(dir, fmt.Sprint("d", i)))
			}
		}
		leaves = next
	}
	metatest.OK(c.T, w.CloseSession(ctx))
	return top, leaves
}

// walk lists a tree, and looks each name up, as ls -lR does.
func walk(ctx context.Context, cl *Client, dir rfs.InodeID) error {
	list, _, err := cl.Readdir(ctx, dir, 0, 0, false)
	for i := 0; i < len(list) && err == nil; i++ {
		var a attr.Attr
		if a, err = cl.Lookup(ctx, dir, list[i].Name); err == nil && a.IsDir() {
			err = walk(ctx, cl, a.Inode)
		}
	}
	return err
}

// treeReader returns a client that has read a tree, and knows its last directory by a delegation of a tree.
func (c *cluster) treeReader(top, last rfs.InodeID) *Client {
	c.T.Helper()
	cl, _ := c.reader(attr.Events{})
	metatest.OK(c.T, walk(c.T.Context(), cl, top))
	time.Sleep(time.Second)
	if !cl.names.HasTree(top) || !cl.names.IsCovered(last) {
		c.T.Fatal("no tree covers the directory")
	}
	return cl
}

// lastWalked returns the directory of the last level that walk reaches last, and its parent.
func (c *cluster) lastWalked(dir rfs.InodeID) (last, parent rfs.InodeID) {
	cl := c.client()
	for last = dir; ; {
		list, _, err := cl.Readdir(c.T.Context(), last, 0, 0, false)
		metatest.OK(c.T, err)
		in := last
		for _, e := range list {
			if e.Type == attr.TypeDir {
				last, parent = e.Inode, in
			}
		}
		if last == in {
			return last, parent
		}
	}
}

func TestATreeTakesFewCommands(t *testing.T) { synctest.Test(t, testATreeTakesFewCommands) }

func testATreeTakesFewCommands(t *testing.T) {
	c := began(t, 3, nil)
	top, leaves := c.forest(3, 8)
	cl, asked := c.reader(attr.Events{})
	commands, requests := c.proposals(), asked.Load()
	metatest.OK(t, walk(t.Context(), cl, top))
	time.Sleep(time.Second)
	if c, r := c.proposals()-commands, asked.Load()-requests; c > 50 || r > int64(3*len(leaves)) {
		t.Errorf("%d commands and %d requests for %d directories in the last level", c, r, len(leaves))
	}
	requests = asked.Load()
	if metatest.OK(t, walk(t.Context(), cl, top)); asked.Load() > requests {
		t.Errorf("%d requests to read all again", asked.Load()-requests)
	}
}

// Each kind of change deep in a tree is seen at once by a client that has the tree.
func TestAChangeRecallsTheTree(t *testing.T) {
	for name, change := range map[string]func(ctx context.Context, w *Client, dir, file rfs.InodeID) error{
		"unlink": func(ctx context.Context, w *Client, dir, _ rfs.InodeID) error {
			_, err := w.Unlink(ctx, dir, "f")
			return err
		},
		"chmod": func(ctx context.Context, w *Client, _, file rfs.InodeID) error {
			_, err := w.Setattr(ctx, file, attr.SetAttr{Mode: new(uint32(0o600))})
			return err
		},
		"write": func(ctx context.Context, w *Client, _, file rfs.InodeID) error {
			_, err := w.Open(ctx, file, attr.OpenWrite)
			if err == nil {
				_, err = w.CloseFile(ctx, file, attr.OpenWrite, attr.CommitSpec{Size: 5})
			}
			return err
		},
		"rename in a delegation": func(ctx context.Context, w *Client, dir, _ rfs.InodeID) error {
			for range 3 {
				if _, err := w.Unlink(ctx, dir, "none"); !errors.Is(err, rfs.ErrNotFound) {
					return err
				}
			}
			return w.Rename(ctx, dir, "f", dir, "g", 0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := began(t, 3, nil)
				top, _ := c.forest(2, 6)
				dir, _ := c.lastWalked(top)
				cl := c.treeReader(top, dir)
				was := metatest.Must[attr.Attr](t)(cl.Lookup(t.Context(), dir, "f"))
				metatest.OK(t, change(t.Context(), c.session(attr.Events{}), dir, was.Inode))
				if a, err := cl.Lookup(t.Context(), dir, "f"); err == nil && a.Mode == was.Mode && a.Size == was.Size {
					t.Error("the reader finds the file as it was")
				}
				if metatest.OK(t, walk(t.Context(), cl, top)); cl.names.HasTree(top) {
					t.Error("the reader has got a tree again in which others write")
				}
			})
		})
	}
}

// A directory that was delegated for changes before the tree is recalled when the tree's client reads it, and no other
// one is.
func TestATreeAboveAWriter(t *testing.T) { synctest.Test(t, testATreeAboveAWriter) }

func testATreeAboveAWriter(t *testing.T) {
	c := began(t, 3, nil)
	_, leaves := c.forest(1, 8)
	ctx, w, cl := t.Context(), c.session(attr.Events{}), c.session(attr.Events{})
	metatest.Must[any](t)(cl.Map(ctx, 0))
	for i := range 3 {
		metatest.Must[attr.Attr](t)(w.Mknod(ctx, leaves[0], fmt.Sprint("n", i), plainFile))
	}
	for _, dir := range leaves[1:] {
		metatest.OK(t, walk(ctx, cl, dir))
		time.Sleep(time.Second)
	}
	metatest.Must[attr.Attr](t)(w.Mknod(ctx, leaves[0], "reported", plainFile))
	metatest.OK(t, w.Settle(ctx, leaves[0]))
	metatest.Must[attr.Attr](t)(w.Mknod(ctx, leaves[0], "last", plainFile))
	if !cl.names.IsCovered(leaves[7]) || !w.names.Has(leaves[0]) {
		t.Fatal("the tree and the writer's directory are not both delegated")
	}
	metatest.OK(t, cl.names.GetSharedNow(ctx, leaves[0]))
	if _, err := cl.Lookup(ctx, leaves[0], "last"); err != nil || !cl.names.IsCovered(leaves[0]) {
		t.Errorf("the writer's last name: %v, or no tree covers its directory", err)
	}
}

// A client that moves a directory out of its own tree does not rely on the tree for what lies below that.
func TestADirectoryLeavesTheTree(t *testing.T) { synctest.Test(t, testADirectoryLeavesTheTree) }

func testADirectoryLeavesTheTree(t *testing.T) {
	c := began(t, 3, nil)
	top, _ := c.forest(2, 6)
	dir, parent := c.lastWalked(top)
	ctx, cl := t.Context(), c.treeReader(top, dir)
	list, _, err := cl.Readdir(ctx, top, 0, 0, false)
	metatest.OK(t, err)
	for _, e := range list {
		if e.Inode == parent {
			metatest.OK(t, cl.Rename(ctx, top, e.Name, rfs.RootInode, "out", 0))
		}
	}
	metatest.Must[attr.Attr](t)(c.session(attr.Events{}).Unlink(ctx, dir, "f"))
	if _, err := cl.Lookup(ctx, dir, "f"); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("a name that another client has removed: %v", err)
	}
}

// BenchmarkJobStart has many clients read a tree of 1 111 directories at once.
// They walk it, or look up a path in each directory of the last level, in any order.
func BenchmarkJobStart(b *testing.B) {
	for _, version := range []placement.Version{placement.Version7, placement.Version8} {
		b.Run(fmt.Sprint("walk/version=", version), func(b *testing.B) { jobStart(b, version, walk) })
		b.Run(fmt.Sprint("paths/version=", version), func(b *testing.B) { jobStart(b, version, lookUpPaths) })
	}
}

func lookUpPaths(ctx context.Context, cl *Client, top rfs.InodeID) (err error) {
	for _, n := range rand.New(rand.NewPCG(1, 1)).Perm(1000) {
		a := attr.Attr{Inode: top}
		for _, name := range []string{fmt.Sprint("d", n/100), fmt.Sprint("d", n/10%10), fmt.Sprint("d", n%10), "f"} {
			if a, err = cl.Lookup(ctx, a.Inode, name); err != nil {
				return err
			}
		}
	}
	return nil
}

func jobStart(b *testing.B, version placement.Version, read func(context.Context, *Client, rfs.InodeID) error) {
	const clients = 100
	c := newCluster(b, 3, func(o *replica.Options) { o.Tick, o.SessionLease = 200*time.Millisecond, 5*time.Minute })
	c.Found(founder{c.client(), version})
	top, _ := c.forest(3, 10)
	cpu := func() time.Duration {
		var u syscall.Rusage
		metatest.OK(b, syscall.Getrusage(syscall.RUSAGE_SELF, &u))
		return time.Duration(u.Utime.Nano() + u.Stime.Nano())
	}
	for b.Loop() {
		all := crowd(b, c, clients, attr.Events{})
		each(b, all, func(_ int, cl *Client) error {
			_, err := cl.Map(b.Context(), 0)
			return err
		})
		leader := c.Replicas[c.Leader()].R
		commands, reads, ofLeader, took := c.proposals(), c.reads(), leader.Stats().Reads, cpu()
		each(b, all, func(_ int, cl *Client) error { return read(b.Context(), cl, top) })
		reads = c.reads() - reads
		b.ReportMetric(float64(c.proposals()-commands)/clients, "commands/client")
		b.ReportMetric(float64(reads)/clients, "queries/client")
		b.ReportMetric(100*float64(leader.Stats().Reads-ofLeader)/float64(reads), "%-on-leader")
		b.ReportMetric(float64((cpu()-took).Milliseconds())/clients, "cpu-ms/client")
		each(b, all, func(_ int, cl *Client) error { return cl.CloseSession(b.Context()) })
	}
}

// Two clients remove empty directories that the other one has for reading. Neither report waits for the other.
func TestReadersRemoveDirectories(t *testing.T) { synctest.Test(t, testReadersRemoveDirectories) }

func testReadersRemoveDirectories(t *testing.T) {
	c := began(t, 3, nil)
	ctx, all := c.Ctx(), [2]*Client{c.session(attr.Events{}), c.session(attr.Events{})}
	var own, empty [2]rfs.InodeID
	for i, cl := range all {
		metatest.Must[any](t)(cl.Map(ctx, 0))
		own[i] = metatest.Must[attr.Attr](t)(cl.Mkdir(ctx, rfs.RootInode, fmt.Sprint(i), 0o755, 0, 0)).Inode
		empty[i] = metatest.Must[attr.Attr](t)(cl.Mkdir(ctx, own[i], "empty", 0o755, 0, 0)).Inode
		metatest.Must[attr.Attr](t)(cl.Mknod(ctx, own[i], "f", plainFile))
	}
	for _, cl := range all {
		for _, dir := range empty {
			metatest.OK(t, cl.names.GetSharedNow(ctx, dir))
		}
	}
	var g errgroup.Group
	for i, cl := range all {
		g.Go(func() error {
			_, err := cl.Rmdir(ctx, own[i], "empty")
			return errors.Join(err, cl.Settle(ctx, own[i]))
		})
	}
	metatest.OK(t, g.Wait())
}
