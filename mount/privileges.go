package mount

import (
	"errors"
	"slices"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/raftmeta/attr"
)

const (
	setUID    = syscall.S_ISUID
	setGID    = syscall.S_ISGID
	groupExec = 0o010
	capName   = "security.capability"
)

// beforeWrite calls dropPrivileges, unless the handle already knows that the file has none. ids is false for writes by
// root, which keep the set-ID bits.
func (fs *fileSystem) beforeWrite(c *call, f *file, ids bool) error {
	err := fs.ensureUnprivileged(f, ids, func() error { return fs.dropPrivileges(c, ids) })
	if !isGone(err) {
		return err
	}
	if _, failed := f.Describe(); failed { // the write reports the loss
		return nil
	}
	return err
}

// killsIDs reports whether a write or a truncation takes the set-ID bits away. From Linux 5.11 on a flag of the request
// says so.
func (c *call) killsIDs(flag uint32) bool {
	return flag != 0 || c.fs.pins.dev.caps&fuse.CAP_HANDLE_KILLPRIV_V2 == 0 && c.uid != 0
}

// ensureUnprivileged calls check, unless the handle already knows that the file has no capabilities and, if ids is
// set, no set-ID bits. A successful check is cached in the handle.
func (fs *fileSystem) ensureUnprivileged(f *file, ids bool, check func() error) error {
	now := fs.privileged.Load() + 1
	if f.noCaps.Load() == now && (!ids || f.noIDs.Load() == now) {
		return nil
	}
	if err := check(); err != nil {
		return err
	}
	f.noCaps.Store(now)
	f.kept.noCaps.Store(now)
	if ids {
		f.noIDs.Store(now)
	}
	return nil
}

// writesWithoutCaps reports whether a file may get buffered writes, and one of its handles knows that it has no
// capabilities. The kernel asks for their length before such writes, which must not wait for the service each time.
func (fs *fileSystem) writesWithoutCaps(ino rfs.InodeID) bool {
	f := fs.buffering(ino)
	return f != nil && f.noCaps.Load() == fs.privileged.Load()+1
}

// dropPrivileges removes the capabilities of a file that is about to be modified. If ids is set, it also clears the
// set-ID bits.
func (fs *fileSystem) dropPrivileges(c *call, ids bool) error {
	mode, err := fs.dropCaps(c, ids)
	if err == nil && mode != nil {
		_, err = fs.c.Setattr(c, node(c.node), attr.SetAttr{Mode: mode})
	}
	return err
}

// dropCaps removes the capabilities of the call's file. If ids is set and set-ID bits must be cleared, it returns the
// new mode for the caller to apply.
func (fs *fileSystem) dropCaps(c *call, ids bool) (mode *uint32, err error) {
	ino := node(c.node)
	// Most files have no capabilities: a query costs less than a command that finds nothing to remove.
	if _, err = fs.c.Getxattr(c, ino, capName); err == nil {
		err = fs.c.Removexattr(c, ino, capName)
	}
	if err != nil && !errors.Is(err, rfs.ErrNoAttr) {
		return nil, err
	}
	if !ids {
		return nil, nil
	}
	a, err := fs.c.Getattr(c, ino)
	if err != nil || a.IsDir() {
		return nil, err
	}
	m, had := withoutSetID(a.Mode)
	if m&setGID != 0 && !keepsSetGID(c, a.GID) {
		m, had = m&^setGID, true
	}
	if had {
		mode = &m
	}
	return mode, nil
}

// keepsSetGID reports whether the caller is root or a member of the group. A change by anyone else clears set-group-ID
// even if the file is not group-executable, as on local file systems since Linux 6.2.
func keepsSetGID(c *call, gid uint32) bool {
	if c.uid == 0 || isRoot(c.pid) || slices.Contains(threadIDs(c.pid, "Groups"), gid) {
		return true
	}
	ids := threadIDs(c.pid, "Gid") // real, effective, saved and file system id
	return len(ids) == 4 && ids[3] == gid
}

// withoutSetID returns the mode without the bits that writing and chown take away, and whether it had any. Without
// the group's execute bit, set-group-ID is no privilege.
func withoutSetID(mode uint32) (uint32, bool) {
	had := mode
	mode &^= setUID
	if mode&groupExec != 0 {
		mode &^= setGID
	}
	return mode & 0o7777, mode != had
}
