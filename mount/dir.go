package mount

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/raftmeta/attr"
)

func (fs *fileSystem) OpenDir(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	fs.recent.dropAttr(in.Pid)
	fs.nodes.noteListed(in.NodeId)
	out.Fh = fs.dirs.add(&dir{ino: node(in.NodeId)})
	return fuse.OK
}

func (fs *fileSystem) ReleaseDir(in *fuse.ReleaseIn) { fs.dirs.remove(in.Fh) }

func (fs *fileSystem) FsyncDir(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	c := fs.begin("fsyncdir", cancel, &in.InHeader)
	defer c.end()
	return c.status(fs.c.SyncWholeDir(c, node(in.NodeId)))
}

func (fs *fileSystem) ReadDir(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return fs.list("readdir", cancel, in, false, func(e fuse.DirEntry, _ *attr.Attr) bool { return out.AddDirEntry(e) })
}

func (fs *fileSystem) ReadDirPlus(cancel <-chan struct{}, in *fuse.ReadIn, out *fuse.DirEntryList) fuse.Status {
	return fs.list("readdirplus", cancel, in, fs.opts.EntryTimeout > 0, func(e fuse.DirEntry, a *attr.Attr) bool {
		entry := out.AddDirLookupEntry(e)
		if entry == nil {
			return false
		}
		known, kept := fs.timesFor(in.Pid, in.NodeId).lookup(node(in.NodeId), e.Name)
		if kept > 0 {
			a = &known
		}
		// An entry without attributes is fine: the kernel sends a LOOKUP when it needs them.
		if a != nil && !(a.IsDir() && fs.nodes.isElsewhere(a.Inode, in.NodeId)) {
			fs.fillEntry(entry, in.NodeId, e.Name, a, kept)
			fs.enterDir(&in.InHeader, entry, a)
		}
		return true
	})
}

// list passes the directory's entries from in.Offset on to add, until add reports that the reply is full.
func (fs *fileSystem) list(op string, cancel <-chan struct{}, in *fuse.ReadIn, plus bool, add func(fuse.DirEntry, *attr.Attr) bool) fuse.Status {
	c := fs.begin(op, cancel, &in.InHeader)
	defer c.end()
	d, ok := fs.dirs.get(in.Fh)
	if !ok { // a predecessor has opened it, and its offsets are still valid
		d = &dir{ino: node(in.NodeId)}
		fs.dirs.put(in.Fh, d)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	off := in.Offset
	if off <= dotdot {
		d.rewind()
	}
	dots := [dotdot]fuse.DirEntry{{Name: ".", Mode: attr.TypeDir, Ino: uint64(d.ino), Off: 1}, {Name: "..", Mode: attr.TypeDir, Off: dotdot}}
	for ; off < dotdot; off++ {
		if !add(dots[off], nil) {
			return fuse.OK
		}
	}
	for {
		e, err := d.after(c, fs.c, off, plus)
		if isGone(err) {
			err = rfs.ErrNotFound // as on a local file system; readdir(3) then sees an empty directory
		}
		if err != nil && off == in.Offset {
			return c.status(err)
		}
		// After the first entry, an error only ends this reply. The next request will report it.
		if err != nil || e == nil || !add(fuse.DirEntry{Name: e.Name, Mode: e.Type, Ino: uint64(e.Inode), Off: e.Cookie}, e.Attr) {
			return fuse.OK
		}
		off = e.Cookie
	}
}
