package resume_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
)

func TestAnOldFileStaysWhenTheNewOneInAnotherDirectoryIsLost(t *testing.T) {
	synctest.Test(t, testAnOldFileStaysWhenTheNewOneInAnotherDirectoryIsLost)
}

func testAnOldFileStaysWhenTheNewOneInAnotherDirectoryIsLost(t *testing.T) {
	s := newScene(t)
	file := attr.MknodSpec{Mode: attr.TypeFile | 0o600}
	_, err := s.here.Mknod(s.ctx, rfs.RootInode, "old", file)
	s.ok(err)
	dir, err := s.here.Mknod(s.ctx, rfs.RootInode, "d", attr.MknodSpec{Mode: attr.TypeDir | 0o700})
	s.ok(err)
	for i := range 20 { // the directory is delegated then
		_, err := s.here.Mknod(s.ctx, dir.Inode, fmt.Sprint(i), file)
		s.ok(errors.Join(err, s.here.SyncDir(s.ctx, dir.Inode)))
	}
	h := s.cable.cut(all)
	_, err = s.here.Mknod(s.ctx, dir.Inode, "new", file)
	s.ok(err)
	s.expire()
	close(h.over)
	_, err = s.here.Lookup(s.ctx, dir.Inode, "new")
	if !errors.Is(err, rfs.ErrNotFound) {
		t.Fatalf("the new file is not lost: %v", err)
	}
	_, err = s.here.Unlink(s.ctx, rfs.RootInode, "old")
	s.lost("the first change", err)
	_, err = s.here.Unlink(s.ctx, rfs.RootInode, "old")
	s.ok(err)
}
