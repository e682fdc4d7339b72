package mount

import (
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/raftmeta/attr"
)

// xattrSpace rejects extended attributes in namespaces that rfs does not store. The kernel has already checked
// permissions.
func (fs *fileSystem) xattrSpace(name string) error {
	if isACL(name) && fs.c.Map().Has(withACLs) {
		return nil
	}
	for _, space := range []string{"user.", "trusted.", "security."} {
		if strings.HasPrefix(name, space) && len(name) > len(space) {
			return nil
		}
	}
	return rfs.ErrUnsupported
}

// isACL says whether name is that of a POSIX ACL. The kernel reads ACLs as extended attributes and obeys them; the
// metadata service keeps them in step with the mode.
func isACL(name string) bool { return strings.HasPrefix(name, "system.posix_acl_") }

// withoutACL remembers the inodes that had no ACL when their attributes were last sent to the kernel. That saves many
// queries: the kernel forgets ACLs along with attributes, and asks again for each path component that the user does
// not own.
type withoutACL [4096]atomic.Uint64

func (b *withoutACL) slot(ino uint64) *atomic.Uint64 { return &b[ino%uint64(len(b))] }

func (b *withoutACL) note(a *attr.Attr) {
	if ino := uint64(a.Inode); !a.ACL {
		b.slot(ino).Store(ino)
	} else {
		b.forget(ino)
	}
}

func (b *withoutACL) forget(ino uint64)   { b.slot(ino).CompareAndSwap(ino, 0) }
func (b *withoutACL) has(ino uint64) bool { return b.slot(ino).Load() == ino }

func (fs *fileSystem) GetXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string, dest []byte) (uint32, fuse.Status) {
	c := fs.begin("getxattr", cancel, h)
	defer c.end()
	if isACL(name) && (fs.noACL.has(uint64(node(h.NodeId))) || !fs.c.Map().Has(withACLs)) {
		return 0, c.status(rfs.ErrNoAttr)
	}
	if name == capName && len(dest) == 0 && fs.writesWithoutCaps(node(h.NodeId)) {
		return 0, c.status(rfs.ErrNoAttr)
	}
	if err := fs.xattrSpace(name); err != nil {
		return 0, c.status(err)
	}
	v, err := fs.c.Getxattr(c, node(h.NodeId), name)
	if err != nil {
		return 0, c.inodeStatus(err)
	}
	return put(dest, v)
}

// put copies v to dest if it fits, and returns the length of v in any case. A caller that wants only the length passes
// an empty dest.
func put(dest, v []byte) (uint32, fuse.Status) {
	if len(dest) < len(v) {
		return uint32(len(v)), fuse.ERANGE
	}
	return uint32(copy(dest, v)), fuse.OK
}

func (fs *fileSystem) ListXAttr(cancel <-chan struct{}, h *fuse.InHeader, dest []byte) (uint32, fuse.Status) {
	c := fs.begin("listxattr", cancel, h)
	defer c.end()
	names, err := fs.c.Listxattr(c, node(h.NodeId))
	if err != nil {
		return 0, c.inodeStatus(err)
	}
	var list []byte
	for _, n := range names {
		if n == capName && fs.writesWithoutCaps(node(h.NodeId)) { // another client has set them
			fs.privileged.Add(1)
		}
		if !strings.HasPrefix(n, "trusted.") || isRoot(h.Pid) { // xattr(7): other users do not see them
			list = append(append(list, n...), 0)
		}
	}
	return put(dest, list)
}

func (fs *fileSystem) SetXAttr(cancel <-chan struct{}, in *fuse.SetXAttrIn, name string, data []byte) fuse.Status {
	c := fs.begin("setxattr", cancel, &in.InHeader)
	defer c.end()
	defer fs.recent.noteChange(in.NodeId)
	if err := fs.xattrSpace(name); err != nil {
		return c.status(err)
	}
	if len(data) > attr.MaxXattr {
		return fuse.Status(syscall.E2BIG)
	}
	if isACL(name) {
		fs.noACL.forget(uint64(node(in.NodeId)))
	}
	err := fs.c.Setxattr(c, node(in.NodeId), name, data, attr.XattrFlags(in.Flags))
	if err == nil && in.SetXAttrFlags&fuse.SETXATTR_ACL_KILL_SGID != 0 { // the caller is not in the file's group
		var a attr.Attr
		if a, err = fs.c.Getattr(c, node(in.NodeId)); err == nil && a.Mode&setGID != 0 {
			_, err = fs.c.Setattr(c, node(in.NodeId), attr.SetAttr{Mode: new(a.Mode & 0o7777 &^ setGID)})
		}
	}
	if name == capName && err == nil {
		fs.privileged.Add(1)
	}
	return c.inodeStatus(err)
}

func (fs *fileSystem) RemoveXAttr(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	c := fs.begin("removexattr", cancel, h)
	defer c.end()
	defer fs.recent.noteChange(h.NodeId)
	if err := fs.xattrSpace(name); err != nil {
		return c.status(err)
	}
	return c.inodeStatus(fs.c.Removexattr(c, node(h.NodeId), name))
}
