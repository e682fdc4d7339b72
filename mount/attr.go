package mount

import (
	"cmp"
	"errors"
	"math"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/raftmeta/attr"
)

// These are the values of st_blksize. blockSize is a compromise: Python reads that much to get one byte, but the
// released preload library takes a smaller value to mean that the file is not on rfs. An empty file is probably about
// to be written, so it reports the size of the largest request.
const (
	blockSize      = 64 << 10
	emptyBlockSize = MaxIO
)

// tellAttr is fillAttr for a live inode. It first warns the page watch that the kernel, on learning a new size, zeroes
// the rest of the last page.
func (fs *fileSystem) tellAttr(out *fuse.Attr, a *attr.Attr) {
	fs.pins.Clears(a.Inode, a.Size, math.MaxInt64)
	fillAttr(out, a)
	if out.Blocks == 0 && a.Size > 0 && fs.kept.mayBeDirty(a.Inode) { // tar takes a file without blocks for one hole
		out.Blocks = 1
	}
}

// fillAttr converts a to the kernel's format.
func fillAttr(out *fuse.Attr, a *attr.Attr) {
	out.Ino = uint64(a.Inode)
	out.Size = uint64(a.Size)
	out.Blocks = (uint64(a.Size-a.Holes) + 511) / 512
	out.Atime, out.Atimensec = seconds(a.Atime)
	out.Mtime, out.Mtimensec = seconds(a.Mtime)
	out.Ctime, out.Ctimensec = seconds(a.Ctime)
	out.Mode, out.Nlink = a.Mode, a.Nlink
	out.Uid, out.Gid = a.UID, a.GID
	out.Rdev, out.Blksize = a.Rdev, blockSize
	if a.IsRegular() && a.Size == 0 {
		out.Blksize = emptyBlockSize
	}
}

// seconds splits a time in nanoseconds since 1970 into seconds and nanoseconds. Before 1970 the seconds are negative,
// but the nanoseconds never are.
func seconds(ns int64) (uint64, uint32) {
	t := time.Unix(0, ns)
	return uint64(t.Unix()), uint32(t.Nanosecond())
}

// nanoseconds returns t in nanoseconds since 1970. Before 1677 and after 2262 it returns the nearest time that an
// int64 can hold, as other file systems do at their limits.
func nanoseconds(t time.Time) int64 {
	switch {
	case t.Before(time.Unix(0, math.MinInt64)):
		return math.MinInt64
	case t.After(time.Unix(0, math.MaxInt64)):
		return math.MaxInt64
	}
	return t.UnixNano()
}

// keepNothing is a client.KernelTimes that lets the kernel cache nothing. It is used, for example, when the mount
// shares its client with other code.
type keepNothing struct{}

func (keepNothing) KeepName(rfs.InodeID, string, *attr.Attr) time.Duration    { return 0 }
func (keepNothing) KeepAttr(*attr.Attr) time.Duration                         { return 0 }
func (keepNothing) KeepNew(*attr.Attr) func()                                 { return nil }
func (keepNothing) LookupKept(rfs.InodeID, string) (attr.Attr, time.Duration) { return attr.Attr{}, 0 }

// attrTimeout returns how long the kernel may cache attributes that no delegation covers. Directories always get a
// short time, because the kernel needs their permissions for every path component and every change of a name.
func (fs *fileSystem) attrTimeout(a *attr.Attr) time.Duration {
	switch {
	case a.Writers:
		return 0
	case a.IsDir():
		return max(fs.opts.AttrTimeout, attr.KernelTime)
	}
	return fs.opts.AttrTimeout
}

// fillEntry writes the reply to a LOOKUP, or to a request that creates a name. kept is how long a delegation allows
// the kernel to cache the entry. The result is that of hideTail.
func (fs *fileSystem) fillEntry(out *fuse.EntryOut, dir uint64, name string, a *attr.Attr, kept time.Duration) (ignored bool) {
	fs.spaces.enter(node(dir), name, a)
	out.NodeId, out.Generation = uint64(a.Inode), 1
	out.SetEntryTimeout(max(fs.opts.EntryTimeout, kept))
	out.SetAttrTimeout(max(fs.attrTimeout(a), kept))
	ignored = fs.hideTail(a)
	fs.tellAttr(&out.Attr, a)
	fs.noACL.note(a)
	return ignored
}

func (fs *fileSystem) Lookup(cancel <-chan struct{}, h *fuse.InHeader, name string, out *fuse.EntryOut) fuse.Status {
	c := fs.begin("lookup", cancel, h)
	defer c.end()
	fs.retries.moved(h.Pid, 0)
	asked := fs.recent.now()
	lookup := fs.c.Lookup
	if fs.retries.has(h.Pid) {
		lookup = fs.lookupAndKeep
	}
	a, err := lookup(c, node(h.NodeId), name)
	// The directory may be gone, too. Answer ENOENT, because mkdir(2) and link(2) would pass an ESTALE on to the
	// program.
	if isGone(err) {
		err = rfs.ErrNotFound
	}
	if err == nil || errors.Is(err, rfs.ErrNotFound) {
		fs.recent.noteLookup(h.Pid, h.NodeId, name, &a, asked)
	}
	if errors.Is(err, rfs.ErrNotFound) {
		if kept := fs.timesFor(h.Pid, h.NodeId).name(node(h.NodeId), name, nil); kept > 0 {
			out.SetEntryTimeout(kept) // without a node id, the entry says that the name does not exist
			return fuse.OK
		}
	}
	if err != nil {
		return c.status(err)
	}
	fs.fillFound(out, h, name, &a, fs.timesFor(h.Pid, h.NodeId).name(node(h.NodeId), name, &a))
	if fs.enterDir(h, out, &a); c.owes {
		fs.foundInDebt(c, out)
	}
	return fuse.OK
}

// fillFound is fillEntry for a LOOKUP. It records only a size that the kernel can take. Otherwise the kernel keeps its
// old one until a GETATTR, which rename(2) and others do not send.
func (fs *fileSystem) fillFound(out *fuse.EntryOut, h *fuse.InHeader, name string, a *attr.Attr, kept time.Duration) {
	if ignored := fs.fillEntry(out, h.NodeId, name, a, kept); ignored {
		fs.recent.dropAttr(h.Pid) // a GETATTR has to do more than repeat this reply
	} else {
		fs.sizes.tell(a, h.Pid)
	}
}

func (fs *fileSystem) GetAttr(cancel <-chan struct{}, in *fuse.GetAttrIn, out *fuse.AttrOut) fuse.Status {
	if fs.retries.moved(in.Pid, in.NodeId) {
		fs.nodes.arrived(in.NodeId)
	}
	a, ok := fs.recent.useAttr(in.Pid, node(in.NodeId))
	owes := false
	// A GETATTR with a handle comes from lseek(2) or read(2), so it cannot reuse the result of a LOOKUP.
	if handle := in.Flags()&fuse.FUSE_GETATTR_FH != 0; !ok || handle || fs.endangersWrite(&a) || fs.mayMiss(&a, in.Pid) {
		c := fs.begin("getattr", cancel, &in.InHeader)
		defer c.end()
		owes = c.owes
		fs.sizes.ask(node(in.NodeId), in.Pid)
		var err error
		if a, err = fs.c.Getattr(c, node(in.NodeId)); isGone(err) && fs.lastAttr(&in.InHeader, &out.Attr) {
			return fuse.OK
		}
		if err != nil {
			return c.inodeStatus(err)
		}
		defer fs.guardAttr(c, &a)()
		ignored, endangers, unsure := fs.dropTail(&a), fs.endangersWrite(&a), fs.sizes.tell(&a, in.Pid)
		if endangers && fs.catchUp(c, &a, in) {
			ignored = true
			fs.pages.drop(in.NodeId, -1, 0) // only the attributes
		}
		if fs.sizes.isHeld(&a) {
			fs.voidReplies(a.Inode)
			unsure = a.Size > 0
		}
		if ignored || unsure && handle {
			_ = fs.raiseSize(c, &a) // if the file cannot be opened, a read will report it
		}
		if fs.mayMiss(&a, in.Pid) && fs.buffering(a.Inode) == nil {
			fs.repeatAttr(c, &a, time.Now().Add(crowdTime))
		}
	} else {
		fs.hideTail(&a)
	}
	fs.tellAttr(&out.Attr, &a)
	if !a.IsDir() {
		out.SetTimeout(max(fs.attrTimeout(&a), fs.keepAttr(in.Pid, &a)))
	} else if !fs.nodes.noteAttr(in.NodeId, &out.Attr) || owes {
		out.SetTimeout(0) // the next thread that finds the directory has to send a GETATTR, too
	} else if old, root := fs.mtimeMayAge(in.Pid, &a); old && root { // no LOOKUP refreshes the root's attributes
		out.SetTimeout(fs.opts.AttrTimeout)
	} else {
		out.SetTimeout(fs.attrTimeout(&a))
	}
	fs.noACL.note(&a)
	return fuse.OK
}

func (fs *fileSystem) SetAttr(cancel <-chan struct{}, in *fuse.SetAttrIn, out *fuse.AttrOut) fuse.Status {
	c := fs.begin("setattr", cancel, &in.InHeader)
	defer c.end()
	defer fs.recent.noteChange(in.NodeId)
	set, err := fs.setAttr(c, in)
	if err != nil {
		return c.inodeStatus(err)
	}
	if set.Size != nil {
		end := fs.sizes.beginTruncate(node(in.NodeId), *set.Size)
		defer func() { end(err == nil) }()
		if f := fs.kept.find(node(in.NodeId)); f != nil {
			defer f.changed.note(f.changed.begin(in.Pid))
			finish := fs.guardTruncation(c, f, in)
			defer func() { finish(err == nil) }()
		}
	}
	a, err := fs.c.Setattr(c, node(in.NodeId), set)
	if err != nil {
		return c.inodeStatus(err)
	}
	out.SetTimeout(fs.attrTimeout(&a))
	if set.Size == nil {
		if fs.holdSize(c, &a) {
			out.SetTimeout(0)
		}
		fs.guardChange(c, &a)
	}
	if _, chmod := in.GetMode(); chmod && a.Mode&(setUID|setGID) != 0 {
		fs.privileged.Add(1)
	}
	fs.sizes.noteAccess(&a)
	fs.tellAttr(&out.Attr, &a)
	fs.noACL.note(&a)
	return fuse.OK
}

// setAttr translates the request. It drops the privileges that chown and truncate take away.
func (fs *fileSystem) setAttr(c *call, in *fuse.SetAttrIn) (set attr.SetAttr, err error) {
	if m, ok := in.GetMode(); ok {
		set.Mode = &m
	}
	if uid, ok := in.GetUID(); ok {
		set.UID = &uid
	}
	if gid, ok := in.GetGID(); ok {
		set.GID = &gid
	}
	if size, ok := in.GetSize(); ok {
		if size > math.MaxInt64 {
			return set, rfs.ErrFileTooBig
		}
		if fs.isRollback(in) {
			return set, syscall.EBUSY
		}
		set.Size = new(int64(size))
		if err := fs.pins.BeforeChange(c, node(in.NodeId), *set.Size, math.MaxInt64); err != nil {
			return set, err
		}
	}
	if t, ok := in.GetATime(); ok {
		set.Atime = new(nanoseconds(t))
	}
	if t, ok := in.GetMTime(); ok {
		set.Mtime = new(nanoseconds(t))
	}
	chown := set.UID != nil || set.GID != nil
	if set.Size == nil && (set.Mode != nil || !chown) {
		return set, nil
	}
	mode, err := fs.dropCaps(c, chown || c.killsIDs(in.Valid&fuse.FATTR_KILL_SUIDGID))
	set.Mode = cmp.Or(mode, set.Mode) // before Linux 5.11 a truncation brings the kernel's choice
	return set, err
}
