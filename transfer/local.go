package transfer

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// trees has the open trees of a copy by their paths, so that thousands of files in one directory share one.
type trees map[string]*access.Root

func (ts trees) open(dir string) (*access.Root, error) {
	if t, ok := ts[dir]; ok {
		return t, nil
	}
	t, err := access.OpenRoot(dir)
	if err == nil {
		ts[dir] = t
	}
	return t, err
}

func (ts trees) close() {
	for _, t := range ts {
		t.Close()
	}
}

// destination returns the tree, and the path in it, for a copy to the local path to. If that is a directory, the copy is
// name in it; else the copy is the path itself.
func (ts trees) destination(to, name string) (*access.Root, string, error) {
	if isLocalDir(to) {
		t, err := ts.open(to)
		return t, name, err
	}
	dir := filepath.Dir(to)
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return nil, "", err
	}
	t, err := ts.open(dir)
	return t, filepath.Base(to), err
}

// ownership is the owner and the permissions that a copy of a local file gets in rfs.
type ownership struct{ mode, uid, gid uint32 }

// ownershipOf returns the ownership for a copy of the local file.
func ownershipOf(info fs.FileInfo) ownership {
	o := ownership{uint32(info.Mode().Perm()), uint32(os.Geteuid()), uint32(os.Getegid())}
	if st, ok := info.Sys().(*syscall.Stat_t); ok && access.KeepsOwners() {
		o = ownership{st.Mode & 0o7777, st.Uid, st.Gid}
	}
	return o
}

func (o ownership) setAttr(mtime int64) attr.SetAttr {
	return attr.SetAttr{Mode: &o.mode, UID: &o.uid, GID: &o.gid, Mtime: &mtime}
}

func (o ownership) matches(a *attr.Attr) bool {
	return o == ownership{a.Mode &^ attr.TypeMask, a.UID, a.GID}
}

// FileMode turns st_mode into Go's.
func FileMode(mode uint32) fs.FileMode { return access.FileMode(mode) }
