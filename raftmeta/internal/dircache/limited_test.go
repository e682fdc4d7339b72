package dircache_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// Listings in the background count for the owner of the session's job. The owner has a limit and a long queue, and
// another user of the mount reads a directory.
func TestLimitDelaysNoOtherUserOfTheCache(t *testing.T) {
	synctest.Test(t, testLimitDelaysNoOtherUserOfTheCache)
}

func testLimitDelaysNoOtherUserOfTheCache(t *testing.T) {
	c := began(t, 1, nil)
	c.sync = true
	ctx, maker, cl := t.Context(), c.session(attr.Events{}), c.client()
	space := metatest.Must[attr.JobSpace](t)(maker.CreateJob(ctx, attr.JobSpec{Name: "j", UID: 7}))
	dir := metatest.Must[attr.Attr](t)(maker.Mkdir(ctx, space.Inode, "d", 0o755, 0, 0)).Inode
	const names = 6
	for i := range names {
		metatest.Must[attr.Attr](t)(maker.Mknod(ctx, dir, fmt.Sprint(i), attr.MknodSpec{Mode: attr.TypeFile | 0o644}))
	}
	metatest.Must[attr.RateLimit](t)(maker.LimitUser(ctx, 7, new(int64(1)), nil))
	_, _, err := cl.OpenJobSession(ctx, "test", "j", attr.Events{})
	metatest.OK(t, err)
	time.Sleep(time.Second)

	storm, stop := context.WithCancel(fair.With(ctx, fair.Key{User: fair.User(7)}))
	var callers sync.WaitGroup
	defer callers.Wait()
	defer stop()
	for range 20 {
		callers.Go(func() { _, _ = cl.Lookup(storm, rfs.RootInode, "none") })
	}
	synctest.Wait()
	other, cancel := context.WithTimeout(fair.With(ctx, fair.Key{User: fair.User(8)}), time.Second/2)
	defer cancel()
	for i := range names {
		metatest.Must[attr.Attr](t)(cl.Lookup(other, dir, fmt.Sprint(i)))
	}
	if list, _, err := cl.Readdir(other, dir, 0, 0, true); err != nil || len(list) != names {
		t.Errorf("%d entries, %v", len(list), err)
	}
}
