package dircache_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// delegateJobs returns a session to which the directory of all spaces is delegated, and that directory.
func (c *cluster) delegateJobs() (*Client, rfs.InodeID) {
	cl := c.session(attr.Events{})
	dir := metatest.Must[attr.Attr](c.T)(cl.Lookup(c.Ctx(), rfs.RootInode, "jobs")).Inode
	for i := 0; !cl.names.Has(dir); i++ {
		metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), dir, fmt.Sprint("file", i), attr.MknodSpec{Mode: attr.TypeFile}))
	}
	return cl, dir
}

// The leader takes the directory back from an idle client, and does not fill the log with commands that are refused.
func TestASpaceExpiresUnderADelegation(t *testing.T) {
	synctest.Test(t, testASpaceExpiresUnderADelegation)
}

func testASpaceExpiresUnderADelegation(t *testing.T) {
	c := began(t, 1, nil)
	admin := c.session(attr.Events{})
	j := metatest.Must[attr.JobSpace](t)(admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "1"}))
	cl, dir := c.delegateJobs()
	before := c.proposals()
	metatest.Must[attr.JobSpace](t)(admin.ExtendJob(c.Ctx(), j.Name, time.Nanosecond, false))
	c.Eventually("recall", func() bool { return !cl.names.Has(dir) })
	c.Eventually("end of the space", func() bool { return len(metatest.Must[[]attr.JobSpace](t)(admin.Jobs(c.Ctx(), ""))) == 0 })
	if n := c.proposals() - before; n > 50 {
		t.Errorf("%d commands to end a space", n)
	}
}

func TestASpaceThatIsRemovedUnderADelegationIsNotListed(t *testing.T) {
	synctest.Test(t, testASpaceThatIsRemovedUnderADelegationIsNotListed)
}

func testASpaceThatIsRemovedUnderADelegationIsNotListed(t *testing.T) {
	c := began(t, 1, nil)
	admin := c.session(attr.Events{})
	metatest.Must[attr.JobSpace](t)(admin.CreateJob(c.Ctx(), attr.JobSpec{Name: "1"}))
	cl, dir := c.delegateJobs()
	metatest.Must[attr.Attr](t)(cl.Rmdir(c.Ctx(), dir, "1"))
	if all := metatest.Must[[]attr.JobSpace](t)(admin.Jobs(c.Ctx(), "")); len(all) > 0 {
		t.Errorf("listed without a directory: %+v", all)
	}
}

// A client goes on making names in a space until it hears of the end. The service accepts them, and removes them with
// the rest.
func TestASpaceEndsWhileItIsWritten(t *testing.T) { synctest.Test(t, testASpaceEndsWhileItIsWritten) }

func testASpaceEndsWhileItIsWritten(t *testing.T) {
	c := began(t, 1, nil)
	ctx, admin, cl := c.Ctx(), c.session(attr.Events{}), c.session(attr.Events{})
	j := metatest.Must[attr.JobSpace](t)(admin.CreateJob(ctx, attr.JobSpec{Name: "1"}))
	dirs := []rfs.InodeID{j.Inode, metatest.Must[attr.Attr](t)(cl.Mkdir(ctx, j.Inode, "below", 0o755, 0, 0)).Inode}
	for _, dir := range dirs {
		for i := 0; !cl.names.Has(dir); i++ {
			metatest.Must[attr.Attr](t)(cl.Mknod(ctx, dir, fmt.Sprint("first", i), plainFile))
		}
	}
	var writers sync.WaitGroup
	for _, dir := range dirs {
		writers.Go(func() {
			for i := 0; pause.For(ctx, time.Millisecond); i++ {
				if _, err := cl.Mknod(ctx, dir, fmt.Sprint(i), plainFile); err != nil {
					return // the space has ended
				}
			}
		})
	}
	metatest.Must[attr.JobSpace](t)(admin.EndJob(ctx, j.Name, 0))
	writers.Wait()
	c.Eventually("end of the space", func() bool { return len(metatest.Must[[]attr.JobSpace](t)(admin.Jobs(ctx, ""))) == 0 })
	metatest.OK(t, cl.names.Backlog().Flush(ctx))
	if lost := cl.names.Backlog().Lost(); len(lost) > 0 {
		t.Errorf("the service refused changes of inodes %v", lost)
	}
}
