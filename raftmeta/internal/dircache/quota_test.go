package dircache_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A directory with files gets a quota while a client has it delegated. The files are counted, and so is what the
// client makes there afterwards.
func TestQuotaOfADirectoryInUse(t *testing.T) { synctest.Test(t, testQuotaOfADirectoryInUse) }

func testQuotaOfADirectoryInUse(t *testing.T) {
	c := began(t, 1, nil)
	cl, admin := c.session(attr.Events{}), c.client()
	dir := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0)).Inode
	sub := metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), dir, "sub", 0o755, 0, 0)).Inode
	touch := func(in rfs.InodeID, name string) error {
		_, err := cl.Mknod(c.Ctx(), in, name, attr.MknodSpec{Mode: attr.TypeFile | 0o644})
		return err
	}
	for i := range 10 {
		metatest.OK(t, touch(sub, fmt.Sprint("f", i)))
	}
	if _, err := admin.Usage(c.Ctx(), dir); !errors.Is(err, rfs.ErrNotFound) {
		t.Errorf("usage without a quota: %v", err)
	}
	metatest.OK(t, admin.SetQuota(c.Ctx(), dir, attr.Quota{Bytes: 1 << 30, Files: 100}))
	c.Eventually("the files are counted", func() bool {
		return !metatest.Must[attr.Account](t)(admin.Usage(c.Ctx(), dir)).Counting
	})
	metatest.OK(t, touch(sub, "more"))
	a := metatest.Must[attr.Account](t)(cl.Usage(c.Ctx(), dir))
	if a.Used.Files != 13 || a.Limit != (attr.Quota{Bytes: 1 << 30, Files: 100}) {
		t.Errorf("%+v", a)
	}
	if a := metatest.Must[attr.Attr](t)(cl.Getattr(c.Ctx(), sub)); a.Account != dir {
		t.Errorf("the client has %v in account %v", sub, a.Account)
	}
	metatest.OK(t, admin.RemoveQuota(c.Ctx(), dir))
	if all := metatest.Must[[]attr.Account](t)(admin.Accounts(c.Ctx())); len(all) > 0 {
		t.Errorf("after its removal: %+v", all)
	}
}
