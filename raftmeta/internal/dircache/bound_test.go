package dircache_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
)

const maxGrants = 200

func bounded(o *replica.Options) { o.MaxGrants = maxGrants }

// A client that opens file after file is refused, also in a directory of its own. Other clients are not.
func TestOpenFilesHaveABound(t *testing.T) { synctest.Test(t, testOpenFilesHaveABound) }

func testOpenFilesHaveABound(t *testing.T) {
	c := began(t, 1, bounded)
	ctx, greedy, other := t.Context(), c.session(attr.Events{}), c.session(attr.Events{})
	dir := metatest.Must[attr.Attr](t)(other.Mkdir(ctx, rfs.RootInode, "other", 0o755, 0, 0)).Inode
	var open []rfs.InodeID
	create := func(name string) error {
		res, err := greedy.Create(ctx, rfs.RootInode, name, attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite})
		if err == nil {
			open = append(open, res.Attr.Inode)
		}
		return err
	}
	var err error
	for err == nil && len(open) < maxGrants+2*attr.MaxNumbers {
		if err = create(fmt.Sprint(len(open))); len(open)%50 == 0 {
			metatest.OK(t, greedy.backlog.Flush(ctx))
		}
	}
	if !errors.Is(err, rfs.ErrTooManyOpen) || len(open) < maxGrants/2 {
		t.Fatalf("after %d files: %v", len(open), err)
	}
	metatest.Must[attr.OpenResult](t)(other.Create(ctx, dir, "f", attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite}))
	metatest.Must[attr.OpenResult](t)(greedy.Open(ctx, open[0], attr.OpenRead))
	for _, ino := range open {
		_, err := greedy.CloseFile(ctx, ino, attr.OpenWrite, attr.CommitSpec{})
		metatest.OK(t, err)
	}
	metatest.OK(t, create("again"))
	before := c.proposals()
	for i := range 50 {
		metatest.OK(t, create(fmt.Sprint("again", i)))
		synctest.Wait()
	}
	if n := c.proposals() - before; n > 25 {
		t.Errorf("%d commands for 50 files, after the client has closed the others", n)
	}
}

// A client opens the existing files of a directory that is delegated to it.
func TestLocalOpensHaveABound(t *testing.T) { synctest.Test(t, testLocalOpensHaveABound) }

func testLocalOpensHaveABound(t *testing.T) {
	c := began(t, 1, bounded)
	ctx, greedy := t.Context(), c.session(attr.Events{})
	metatest.Must[any](t)(greedy.Map(ctx, 0))
	files, open := make([]rfs.InodeID, dircache.MaxUnchecked+maxGrants), 0
	for i := range files {
		spec := attr.MknodSpec{Mode: attr.TypeFile | 0o644}
		files[i] = metatest.Must[attr.Attr](t)(greedy.Mknod(ctx, rfs.RootInode, fmt.Sprint(i), spec)).Inode
	}
	for _, ino := range files {
		if _, err := greedy.Open(ctx, ino, attr.OpenRead); err == nil {
			open++
		} else if !errors.Is(err, rfs.ErrTooManyOpen) {
			t.Fatal(err)
		}
	}
	if open < maxGrants/2 || open == len(files) {
		t.Fatalf("%d of %d files are open", open, len(files))
	}
	metatest.Must[attr.OpenResult](t)(greedy.Open(ctx, files[open-1], attr.OpenRead)) // it is open already
	for _, ino := range files[:open] {
		greedy.Release(ino, attr.OpenRead)
	}
	last := files[len(files)-1]
	if metatest.Must[attr.OpenResult](t)(greedy.Open(ctx, last, attr.OpenRead)); !greedy.names.IsUnknown(last) {
		t.Error("opens go to the service, after the client has closed its files")
	}
}

// A walk does not outrun the recalls, and still gets new directories at its end.
func TestDelegationsHaveABound(t *testing.T) { synctest.Test(t, testDelegationsHaveABound) }

func testDelegationsHaveABound(t *testing.T) {
	c := began(t, 1, bounded)
	ctx, w := t.Context(), c.session(attr.Events{})
	for i := range 2 * maxGrants { // no tree covers the root
		metatest.Must[attr.Attr](t)(w.Mkdir(ctx, rfs.RootInode, fmt.Sprint(i), 0o755, 0, 0))
	}
	metatest.OK(t, w.CloseSession(ctx))
	cl, _ := c.reader(attr.Events{})
	metatest.OK(t, walk(ctx, cl, rfs.RootInode))
	time.Sleep(time.Second)
	if n := metatest.Must[[]attr.SessionInfo](t)(cl.Sessions(ctx))[0].Dirs; n == 0 || n >= maxGrants {
		t.Errorf("the client has %d directories", n)
	}
	metatest.OK(t, cl.names.GetSharedNow(ctx, c.tree()))
}
