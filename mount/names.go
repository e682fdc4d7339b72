package mount

import (
	"cmp"
	"context"
	"errors"
	"math"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/mount/internal/controlserver"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

func (fs *fileSystem) Mkdir(cancel <-chan struct{}, in *fuse.MkdirIn, name string, out *fuse.EntryOut) fuse.Status {
	spec := attr.MknodSpec{Mode: attr.TypeDir | in.Mode&0o7777, Umask: in.Umask, Birth: fs.control.BirthOf(in.Pid, node(in.NodeId), name)}
	return fs.mknod("mkdir", cancel, &in.InHeader, name, spec, out)
}

func (fs *fileSystem) Symlink(cancel <-chan struct{}, h *fuse.InHeader, target, name string, out *fuse.EntryOut) fuse.Status {
	return fs.mknod("symlink", cancel, h, name, attr.MknodSpec{Mode: attr.TypeLink | 0o777, Target: target}, out)
}

func (fs *fileSystem) Mknod(cancel <-chan struct{}, in *fuse.MknodIn, name string, out *fuse.EntryOut) fuse.Status {
	return fs.mknod("mknod", cancel, &in.InHeader, name, attr.MknodSpec{Mode: in.Mode, Umask: in.Umask, Rdev: in.Rdev}, out)
}

func (fs *fileSystem) mknod(op string, cancel <-chan struct{}, h *fuse.InHeader, name string, spec attr.MknodSpec, out *fuse.EntryOut) fuse.Status {
	c := fs.begin(op, cancel, h)
	defer c.end()
	spec.UID, spec.GID = h.Uid, h.Gid
	a, err := fs.c.Mknod(c, node(h.NodeId), name, spec)
	if err != nil {
		return c.pathStatus(err)
	}
	fs.writers.note(c, a.Inode)
	fs.fillEntry(out, h.NodeId, name, &a, 0)
	fs.enterDir(h, out, &a)
	return fuse.OK
}

func (fs *fileSystem) Link(cancel <-chan struct{}, in *fuse.LinkIn, name string, out *fuse.EntryOut) fuse.Status {
	c := fs.begin("link", cancel, &in.InHeader)
	defer c.end()
	defer fs.recent.noteChange(in.Oldnodeid)
	a, err := fs.c.Link(c, node(in.Oldnodeid), node(in.NodeId), name)
	if err != nil {
		return c.pathStatus(err)
	}
	isOld := fs.holdSize(c, &a)
	fs.guardAttr(c, &a)() // the kernel never ignores this reply
	if fs.fillEntry(out, in.NodeId, name, &a, 0); isOld {
		out.SetAttrTimeout(0)
	}
	fs.sizes.noteLinked(&a)
	return fuse.OK
}

func (fs *fileSystem) Unlink(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return fs.remove("unlink", cancel, h, name, fs.c.Unlink)
}

func (fs *fileSystem) Rmdir(cancel <-chan struct{}, h *fuse.InHeader, name string) fuse.Status {
	return fs.remove("rmdir", cancel, h, name, fs.c.Rmdir)
}

// remove removes a name only if it still refers to the inode whose permissions the kernel has just checked. Another
// client may have replaced it with another user's file, which matters in a sticky directory.
func (fs *fileSystem) remove(op string, cancel <-chan struct{}, h *fuse.InHeader, name string,
	remove func(context.Context, rfs.InodeID, string) (attr.Attr, error)) fuse.Status {
	c := fs.begin(op, cancel, h)
	defer c.end()
	found, err := fs.found(c, name)
	if err == nil {
		err = fs.moves.BeforeRemoval(c, h.Pid, fs.syncCopy)
	}
	if err != nil {
		return c.status(err)
	}
	try := func(ino rfs.InodeID) (attr.Attr, error) {
		is := session.Checked{Inode: ino}
		is.Process, is.Own = fs.writers.remover(c, ino)
		return remove(session.WithChecked(c, is), node(h.NodeId), name)
	}
	a, err := try(found)
	for errors.Is(err, rfs.ErrStale) {
		if !fs.retries.has(h.Pid) {
			return c.inodeStatus(err) // the kernel repeats the lookup, but only once
		}
		var now rfs.InodeID
		if now, err = fs.removable(c, h.NodeId, name); err == nil {
			a, err = try(now)
		}
	}
	fs.retries.end(h.Pid)
	if err == nil && a.IsDir() {
		fs.nodes.removed(cmp.Or(found, a.Inode))
	}
	fs.recent.noteChange(uint64(a.Inode))
	// A process may still have it as its working directory, or open with O_PATH, and ask for its attributes.
	if err == nil && a.Nlink == 0 {
		fs.removed.Store(uint64(a.Inode), kernelAttr(&a))
	}
	return c.status(err)
}

// Forget drops the mount's state for an inode that the kernel has evicted. That happens soon after a removal, unless
// the inode is still in use.
func (fs *fileSystem) Forget(id, lookups uint64) {
	fs.removed.Delete(id)
	fs.nodes.forget(id, lookups)
	fs.spaces.forget(node(id), lookups)
	fs.kept.forget(node(id))
}

func (fs *fileSystem) Rename(cancel <-chan struct{}, in *fuse.RenameIn, name, newName string) fuse.Status {
	c := fs.begin("rename", cancel, &in.InHeader)
	defer c.end()
	defer fs.recent.noteChangeOfAny()
	if in.Flags&^(unix.RENAME_NOREPLACE|unix.RENAME_EXCHANGE|unix.RENAME_WHITEOUT) != 0 {
		return c.status(rfs.ErrInvalid)
	}
	// As in remove, the inodes must be those that the kernel has found. If it found nothing at the new name, nothing
	// is replaced.
	moved, err := fs.found(c, name)
	if err != nil {
		return c.status(err)
	}
	old, looked := fs.recent.found(in.Pid, in.Newdir, newName)
	rename := func(is session.Checked, vacant bool) error {
		flags := attr.RenameFlags(in.Flags)
		if vacant && flags&attr.RenameExchange == 0 {
			flags |= attr.RenameNoReplace
		}
		return fs.c.Rename(session.WithChecked(c, is), node(in.NodeId), name, node(in.Newdir), newName, flags)
	}
	is := session.Checked{Inode: moved, New: old.Inode, UID: in.Uid, GID: in.Gid}
	dentries := is // the kernel moves the dentries that it found, even if a retry renames other inodes
	if in.NodeId != in.Newdir && moved == 0 {
		dentries.Inode = fs.inodeAt(c, in.NodeId, name)
	}
	if in.NodeId != in.Newdir && !looked && in.Flags&unix.RENAME_EXCHANGE != 0 {
		dentries.New = fs.inodeAt(c, in.Newdir, newName)
	}
	err = rename(is, looked && old.Inode == 0)
	for errors.Is(err, rfs.ErrStale) || errors.Is(err, rfs.ErrExist) && in.Flags&unix.RENAME_NOREPLACE == 0 {
		if !fs.retries.has(in.Pid) {
			return c.inodeStatus(rfs.ErrStale)
		}
		if is.Inode, err = fs.removable(c, in.NodeId, name); err != nil {
			break
		}
		is.New, err = fs.removable(c, in.Newdir, newName)
		vacant := errors.Is(err, rfs.ErrNotFound)
		if vacant {
			if _, err = fs.c.Getattr(c, node(in.Newdir)); isGone(err) { // otherwise the loop would retry for ever
				err = rfs.ErrNotFound
			}
		}
		if err == nil {
			err = rename(is, vacant)
		}
	}
	fs.retries.end(in.Pid)
	if errors.Is(err, rfs.ErrCrossDevice) {
		fs.moves.Begin(in.Pid)
	}
	if err == nil {
		fs.nodes.renamed(dentries.Inode, in.NodeId, in.Newdir)
		if in.Flags&unix.RENAME_EXCHANGE != 0 {
			fs.nodes.renamed(dentries.New, in.Newdir, in.NodeId)
		} else if old.IsDir() {
			fs.nodes.removed(old.Inode)
		}
	}
	if err == nil && in.Flags&unix.RENAME_EXCHANGE == 0 && (old.IsDir() || old.Nlink == 1) {
		old.Nlink = 0
		fs.removed.Store(uint64(old.Inode), kernelAttr(&old))
	}
	return c.status(err)
}

// syncCopy makes a file durable, unless it has been removed.
func (fs *fileSystem) syncCopy(ctx context.Context, file rfs.InodeID) error {
	f, err := fs.c.Open(ctx, file, client.OpenRead)
	if err == nil {
		return cmp.Or(f.Sync(ctx), f.Close(ctx))
	}
	if isGone(err) { // this fails if its creation was lost
		return fs.c.SyncDir(ctx, file)
	}
	return err
}

// inodeAt returns the inode that a name refers to, or 0. The rename itself reports any error.
func (fs *fileSystem) inodeAt(c *call, dir uint64, name string) rfs.InodeID {
	a, _ := fs.c.Lookup(c, node(dir), name)
	return a.Inode
}

// found returns the inode that the kernel saw under the name that c renames or removes, or 0 if that is unknown. If
// the kernel used a cached name and sent no LOOKUP, found looks it up.
func (fs *fileSystem) found(c *call, name string) (rfs.InodeID, error) {
	if a, looked := fs.recent.found(c.pid, c.node, name); looked && a.Inode != 0 || c.pid == 0 {
		return a.Inode, nil
	}
	ino, err := fs.removable(c, c.node, name)
	// Let the kernel decide on a retry, since it knows the caller's capabilities and id mapping.
	if errors.Is(err, rfs.ErrPermission) && !fs.retries.has(c.pid) {
		fs.retries.add(c.pid, 0)
		err = rfs.ErrStale
	}
	return ino, err
}

// removable looks a name up, and repeats the kernel's sticky-directory check on the result. It is needed when the name
// may have changed since the kernel checked it.
func (fs *fileSystem) removable(c *call, in uint64, name string) (rfs.InodeID, error) {
	dir, err := fs.c.Getattr(c, node(in))
	var a attr.Attr
	if err == nil {
		a, err = fs.c.Lookup(c, node(in), name)
	}
	if isGone(err) {
		err = rfs.ErrNotFound
	}
	if err != nil {
		return 0, err
	}
	if dir.Mode&syscall.S_ISVTX == 0 {
		return a.Inode, nil
	}
	if caller, ok := controlserver.Identify(c.pid); !ok || !caller.PassesSticky(&dir, &a) {
		return 0, rfs.ErrPermission
	}
	return a.Inode, nil
}

func (fs *fileSystem) Readlink(cancel <-chan struct{}, h *fuse.InHeader) ([]byte, fuse.Status) {
	c := fs.begin("readlink", cancel, h)
	defer c.end()
	target, err := fs.c.Readlink(c, node(h.NodeId))
	if last, ok := fs.retries.found.Load(node(h.NodeId)); ok && isGone(err) {
		target, err = last.(*foundInode).target, nil
	}
	return []byte(target), c.inodeStatus(err)
}

// statBlock is the unit of statfs. Programs multiply by either of its two block sizes, so they are equal.
const statBlock = 4096

func (fs *fileSystem) StatFs(cancel <-chan struct{}, h *fuse.InHeader, out *fuse.StatfsOut) fuse.Status {
	c := fs.begin("statfs", cancel, h)
	defer c.end()
	s, quota, err := fs.c.StatfsAt(c, node(h.NodeId))
	if err != nil {
		return c.pathStatus(err)
	}
	quotas, err := fs.control.Limits(c, h.Pid, node(h.NodeId), quota)
	if err != nil {
		return c.pathStatus(err)
	}
	const inodes = 1 << 48 // the range of inode numbers of one metadata shard
	*out = fuse.StatfsOut{
		Blocks: uint64(s.Usable) / statBlock, Bfree: uint64(s.Free) / statBlock, Bavail: uint64(s.Avail) / statBlock,
		Files: inodes, Ffree: inodes - min(s.Inodes, inodes),
		Bsize: statBlock, Frsize: statBlock, NameLen: rfs.MaxName,
	}
	showQuotas(out, quotas)
	return fuse.OK
}

// showQuotas makes statfs report the quota with the least headroom as the size of the file system. Bytes and files may
// come from different quotas.
func showQuotas(out *fuse.StatfsOut, quotas []attr.Account) {
	least := attr.Quota{Bytes: math.MaxInt64, Files: math.MaxInt64}
	for _, a := range quotas {
		left := a.Limit.Sub(a.Used)
		if a.Limit.Bytes > 0 && left.Bytes <= least.Bytes {
			least.Bytes = left.Bytes
			free := uint64(max(left.Bytes, 0)) / statBlock
			out.Blocks, out.Bfree, out.Bavail = uint64(a.Limit.Bytes)/statBlock, free, min(free, out.Bavail)
		}
		if a.Limit.Files > 0 && left.Files <= least.Files {
			least.Files = left.Files
			out.Files, out.Ffree = uint64(a.Limit.Files), uint64(max(left.Files, 0))
		}
	}
}
