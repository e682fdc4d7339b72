package session

import (
	"testing"
	"testing/synctest"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A change that is told later has the values that its arguments had during the call.
func TestCallersMayReuseTheirArguments(t *testing.T) {
	synctest.Test(t, testCallersMayReuseTheirArguments)
}

func testCallersMayReuseTheirArguments(t *testing.T) {
	c := began(t, 1, nil)
	a, dir := c.delegated()
	metatest.Must[*placement.Map](t)(a.RefreshMap(c.Ctx()))
	f := metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, "f", attr.MknodSpec{Mode: attr.TypeFile})).Inode

	value := []byte("first")
	metatest.OK(t, a.Setxattr(c.Ctx(), f, "user.run", value, 0))
	copy(value, "other")
	mode, id, size, when := uint32(0o640), uint32(7), int64(10), int64(1e18)
	set := attr.SetAttr{Mode: &mode, UID: &id, GID: &id, Size: &size, Atime: &when, Mtime: &when}
	metatest.Must[attr.Attr](t)(a.Setattr(c.Ctx(), f, set))
	mode, id, size, when = 0o777, 0, 0, 0

	b := c.session(attr.Events{})
	got := metatest.Must[attr.Attr](t)(b.Lookup(c.Ctx(), dir, "f"))
	if v, err := b.Getxattr(c.Ctx(), f, "user.run"); string(v) != "first" || err != nil {
		t.Errorf("the attribute is %q, %v", v, err)
	}
	if got.Mode != attr.TypeFile|0o640 || got.UID != 7 || got.GID != 7 || got.Size != 10 || got.Atime != 1e18 || got.Mtime != 1e18 {
		t.Errorf("the file has %+v", got)
	}
}
