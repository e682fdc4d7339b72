package session

import (
	"context"
	"fmt"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The namespace as a client sees it. The service trusts the uid and gid that
// an authenticated client gives, and does not check permissions: the kernel of
// the client does (mount option default_permissions).
//
// A command may wait in the backlog after its call has returned. So it shares no memory with the arguments of the call.

func name(op, n string) error {
	if len(n) > rfs.MaxName {
		return fmt.Errorf("%s %.40q...: %w", op, n, rfs.ErrNameTooLong)
	}
	return nil
}

func entry(op string, dir rfs.InodeID, n string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %q in %v: %w", op, n, dir, err)
}

func inode(op string, ino rfs.InodeID, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s %v: %w", op, ino, err)
}

// Lookup returns the attributes of what name stands for in dir. "." and ".." are allowed.
func (c *Client) Lookup(ctx context.Context, dir rfs.InodeID, n string) (attr.Attr, error) {
	if err := name("lookup", n); err != nil {
		return attr.Attr{}, err
	}
	if n == "." || n == ".." { // no entries
		a, err := c.Getattr(ctx, dir)
		if err == nil && !a.IsDir() {
			err = metapb.Error(wire.OpMeta, wire.StatusNotDir, nil)
		}
		if err == nil && n == ".." {
			a, err = c.Getattr(ctx, a.Parent)
		}
		return a, entry("lookup", dir, n, err)
	}
	here, known, after := c.lookupHere(dir, n)
	if here == nil && !known && c.lookedUp(ctx, dir) {
		here, known, after = c.lookupHere(dir, n)
	}
	if here == nil && after != dir && c.names.keepsAttr(after) { // the client would not keep the answer to a Lookup
		_, _ = c.GetattrLazy(ctx, after)
		here, known, after = c.lookupHere(dir, n)
	}
	switch {
	case here != nil:
		return *here, nil
	case known:
		return attr.Attr{}, entry("lookup", dir, n, metapb.Error(wire.OpMeta, wire.StatusNotFound, nil))
	}
	q := c.names.beginQuestion(spot{dir, n})
	rep, err := c.queryInode(ctx, after, &metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: uint64(dir), Name: []byte(n)}}})
	a := attr.FromPB(rep.GetAttr())
	c.names.addRead(&a)
	c.recordAnswer(q, &a, err)
	c.sawLinked(ctx, &a)
	if q.d != nil && err == nil {
		if here, _, _ = c.lookupHere(dir, n); here != nil { // the kernel may keep it
			return *here, nil
		}
	}
	if err == nil && a.IsDir() {
		if own, known := c.getattrHere(a.Inode); known { // it is delegated, and the service may lack the last changes of its names
			return own, nil
		}
	}
	return a, entry("lookup", dir, n, err)
}

// Getattr returns the attributes of an inode. If other sessions have the file
// open for writing they are asked for its size first.
func (c *Client) Getattr(ctx context.Context, ino rfs.InodeID) (attr.Attr, error) {
	return c.getattr(ctx, ino, true)
}

// GetattrLazy is Getattr that asks no writers: Size and Mtime lag if Attr.Writers is set.
func (c *Client) GetattrLazy(ctx context.Context, ino rfs.InodeID) (attr.Attr, error) {
	return c.getattr(ctx, ino, false)
}

func (c *Client) getattr(ctx context.Context, ino rfs.InodeID, fresh bool) (attr.Attr, error) {
	if a, known := c.getattrHere(ino); known {
		return a, nil
	}
	q := c.names.beginQuestion(spot{inode: ino})
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(ino), Fresh: fresh}}})
	a := attr.FromPB(rep.GetAttr())
	c.names.addRead(&a)
	c.recordAnswer(q, &a, err)
	a.Regain = rep.GetOpen() != nil
	return a, inode("getattr", ino, err)
}

// Setattr changes attributes and returns them all.
func (c *Client) Setattr(ctx context.Context, ino rfs.InodeID, set attr.SetAttr) (attr.Attr, error) {
	cmd := &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{
		Inode: uint64(ino), Mode: copyOf(set.Mode), Uid: copyOf(set.UID), Gid: copyOf(set.GID), Size: copyOf(set.Size),
		Atime: copyOf(set.Atime), Mtime: copyOf(set.Mtime), Ctime: copyOf(set.Ctime), Tag: attr.TagToPB(set.Tag),
		Commit: c.commitOf(ino, set.Commit), Sparse: set.Size != nil && c.countsHoles(),
	}}}
	a, ok := c.setattrHere(cmd)
	if !ok && set.Size == nil && set.Commit == nil { // chmod -R lists a directory, and then changes each file
		if at, lent := c.names.lentName(ino); lent && c.prepareHere(ctx, at.inode, at.name) {
			a, ok = c.setattrHere(cmd)
		}
	}
	if ok {
		return a, nil
	}
	rep, err := c.sessionCommand(ctx, cmd)
	return attr.FromPB(rep.GetAttr()), inode("setattr", ino, err)
}

// copyOf returns a copy of an optional value.
func copyOf[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

// Create makes a file and opens it, in one command. Without spec.Excl it opens an existing file. An empty name makes a
// file without a name (O_TMPFILE): Link can name it; else its last close deletes it.
func (c *Client) Create(ctx context.Context, dir rfs.InodeID, n string, spec attr.CreateSpec) (attr.OpenResult, error) {
	if err := name("create", n); err != nil {
		return attr.OpenResult{}, err
	}
	op := &metapb.Create{Parent: uint64(dir), Name: []byte(n), Uid: spec.UID, Gid: spec.GID, Excl: spec.Excl, Open: uint32(spec.Open)}
	op.Mode, op.Umask = c.masked(spec.Mode, spec.Umask)
	cmd := &metapb.Command{Op: &metapb.Command_Create{Create: op}}
	if a, grant, ok := c.make(ctx, dir, cmd, op); ok {
		res := attr.OpenResult{Attr: a, Cache: attr.CacheRead, Grant: grant, Created: true}
		if spec.Open&attr.OpenWrite != 0 {
			res.Cache = attr.CacheReadWrite
		}
		return res, nil
	}
	rep, err := c.sessionCommand(ctx, cmd)
	if err == nil && spec.Open != 0 {
		c.names.beginOpen(rfs.InodeID(rep.GetAttr().GetInode()))
		c.names.endOpen(0, rep, nil)
	}
	return openResult(rep), entry("create", dir, n, err)
}

// masked returns the mode and the umask to ask for: replicas of the first release know no umask.
func (c *Client) masked(mode, umask uint32) (uint32, uint32) {
	if m := c.maps.get(); m == nil || !m.Has(placement.Version2) {
		return mode &^ (umask & attr.Permissions), 0
	}
	return mode, umask
}

// make carries a Create or Mknod out here, if the directory is delegated or worth a delegation.
func (c *Client) make(ctx context.Context, dir rfs.InodeID, cmd *metapb.Command, op attr.Creation) (a attr.Attr, grant uint64, ok bool) {
	c.names.awaitCount(ctx, dir)
	if a, grant, ok = c.makeHere(cmd, op); !ok && (c.prepareHere(ctx, dir, string(attr.Subjects(cmd)[0].Name)) || c.allowFiles(ctx, dir, op)) {
		a, grant, ok = c.makeHere(cmd, op)
	}
	return a, grant, ok
}

// Mknod makes a file, directory, symbolic link, device node, FIFO or socket.
func (c *Client) Mknod(ctx context.Context, dir rfs.InodeID, n string, spec attr.MknodSpec) (attr.Attr, error) {
	if err := name("mknod", n); err != nil {
		return attr.Attr{}, err
	}
	op := &metapb.Mknod{Parent: uint64(dir), Name: []byte(n), Uid: spec.UID, Gid: spec.GID, Rdev: spec.Rdev, Target: []byte(spec.Target)}
	op.Mode, op.Umask = c.masked(spec.Mode, spec.Umask)
	cmd := &metapb.Command{Op: &metapb.Command_Mknod{Mknod: op}}
	if a, _, ok := c.make(ctx, dir, cmd, op); ok {
		return a, nil
	}
	rep, err := c.sessionCommand(ctx, cmd)
	return attr.FromPB(rep.GetAttr()), entry("mknod", dir, n, err)
}

// Mkdir makes a directory.
func (c *Client) Mkdir(ctx context.Context, dir rfs.InodeID, n string, mode, uid, gid uint32) (attr.Attr, error) {
	return c.Mknod(ctx, dir, n, attr.MknodSpec{Mode: attr.TypeDir | mode&^attr.TypeMask, UID: uid, GID: gid})
}

// Symlink makes a symbolic link to target.
func (c *Client) Symlink(ctx context.Context, dir rfs.InodeID, n, target string, uid, gid uint32) (attr.Attr, error) {
	return c.Mknod(ctx, dir, n, attr.MknodSpec{Mode: attr.TypeLink | 0o777, UID: uid, GID: gid, Target: target})
}

// Readlink returns the target of a symbolic link.
func (c *Client) Readlink(ctx context.Context, ino rfs.InodeID) (string, error) {
	if target := c.readlinkHere(ino); target != "" {
		return target, nil
	}
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_Readlink{Readlink: &metapb.Readlink{Inode: uint64(ino)}}})
	if err == nil {
		c.names.recordTarget(ino, string(rep.GetValue()))
	}
	return string(rep.GetValue()), inode("readlink", ino, err)
}

// Link gives an inode, not a directory, one more name.
func (c *Client) Link(ctx context.Context, ino, dir rfs.InodeID, n string) (attr.Attr, error) {
	if err := name("link", n); err != nil {
		return attr.Attr{}, err
	}
	cmd := &metapb.Command{Op: &metapb.Command_Link{Link: &metapb.Link{Inode: uint64(ino), Parent: uint64(dir), Name: []byte(n)}}}
	a, ok := c.linkHere(cmd)
	if !ok && c.prepareHere(ctx, dir, n) {
		a, ok = c.linkHere(cmd)
	}
	if !ok && c.prepareLinked(ctx, ino) {
		a, ok = c.linkHere(cmd)
	}
	if ok {
		return a, nil
	}
	rep, err := c.sessionCommand(ctx, cmd)
	return attr.FromPB(rep.GetAttr()), entry("link", dir, n, err)
}

// Unlink removes a name that is not a directory's, and returns the inode as it
// is afterwards. A file that is open lives on without name until its last close.
func (c *Client) Unlink(ctx context.Context, dir rfs.InodeID, n string) (attr.Attr, error) {
	a, err := c.remove(ctx, dir, &metapb.Unlink{Parent: uint64(dir), Name: []byte(n)})
	return a, entry("unlink", dir, n, err)
}

// Rmdir removes an empty directory, and returns its last attributes.
func (c *Client) Rmdir(ctx context.Context, dir rfs.InodeID, n string) (attr.Attr, error) {
	a, err := c.remove(ctx, dir, &metapb.Unlink{Parent: uint64(dir), Name: []byte(n), Dir: true})
	return a, entry("rmdir", dir, n, err)
}

func (c *Client) remove(ctx context.Context, dir rfs.InodeID, op *metapb.Unlink) (attr.Attr, error) {
	op.Inode = uint64(c.checked(ctx).Inode)
	cmd := &metapb.Command{Op: &metapb.Command_Unlink{Unlink: op}}
	a, ok := c.removeHere(cmd)
	if !ok && c.prepareHere(ctx, dir, string(op.GetName())) {
		a, ok = c.removeHere(cmd)
	}
	if !ok && c.prepareLinked(ctx, c.names.inodeOf(dir, string(op.GetName()))) {
		a, ok = c.removeHere(cmd)
	}
	if ok {
		return a, nil
	}
	rep, err := c.sessionCommand(ctx, cmd)
	if err == nil && op.GetDir() {
		c.moved(rfs.InodeID(rep.GetAttr().GetInode()))
	}
	return attr.FromPB(rep.GetAttr()), err
}

// Rename moves a name, replacing what has the new one unless flags say otherwise.
func (c *Client) Rename(ctx context.Context, dir rfs.InodeID, n string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) error {
	_, err := c.rename(ctx, dir, n, newDir, newName, flags)
	return err
}

// RenameHold is Rename that keeps the replaced file open for the session if it lost its last name and nobody has it
// open. So concurrent opens of the new name always find a file: a client that has just looked the name up can still open
// the old one. RenameHold returns the inode of that file, or 0. The session has it open for reading until Release(inode,
// OpenRead).
func (c *Client) RenameHold(ctx context.Context, dir rfs.InodeID, n string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) (rfs.InodeID, error) {
	rep, err := c.rename(ctx, dir, n, newDir, newName, flags|attr.RenameHold)
	if err != nil || rep.GetOpen() == nil {
		return 0, err
	}
	return rfs.InodeID(rep.GetAttr().GetInode()), nil
}

func (c *Client) rename(ctx context.Context, dir rfs.InodeID, n string, newDir rfs.InodeID, newName string, flags attr.RenameFlags) (*metapb.Response, error) {
	if err := name("rename to", newName); err != nil {
		return nil, err
	}
	if dir != newDir {
		err := c.beforeMove(ctx, dir, newDir)
		if err == nil && flags&attr.RenameExchange != 0 {
			err = c.beforeMove(ctx, newDir, dir)
		}
		if err != nil {
			return nil, entry("rename", dir, n, err)
		}
	}
	is := c.checked(ctx)
	cmd := &metapb.Command{Op: &metapb.Command_Rename{Rename: &metapb.Rename{
		Parent: uint64(dir), Name: []byte(n), NewParent: uint64(newDir), NewName: []byte(newName), Flags: uint32(flags),
		Inode: uint64(is.Inode), NewInode: uint64(is.New),
	}}}
	moved := c.moveHere(cmd)
	if !moved {
		from, to := c.prepareHere(ctx, dir, n), c.prepareHere(ctx, newDir, newName)
		moved = (from || to) && c.moveHere(cmd)
	}
	if moved {
		return nil, nil
	}
	rep, err := c.sessionCommand(ctx, cmd)
	for _, e := range rep.GetEntries() {
		c.moved(rfs.InodeID(e.GetInode()))
	}
	return rep, entry("rename", dir, n, err)
}

// readdirBytes bounds the bytes of an answer to Readdir.
const readdirBytes = 256 << 10

// Readdir returns the entries of a directory after the one with the cookie (0: from the start), at most limit (0: as
// many as fit a message), with their attributes if plus is set, and whether these are the last. "." and ".." are not
// among them; cookies below 16 are free for the caller's use for them.
//
// An entry that exists all the while is returned exactly once, whatever else changes.
func (c *Client) Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	if list, last, ok := c.readdirHere(ctx, dir, cookie, limit, plus); ok {
		return list, last, nil
	}
	c.listed(dir)
	if err := c.backlog.flush(ctx, dir, anyGroup); err != nil {
		return nil, false, inode("readdir", dir, err)
	}
	return c.readdir(ctx, dir, cookie, limit, plus)
}

// readdir is Readdir without the session's unreported changes.
func (c *Client) readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	rep, err := c.query(ctx, &metapb.Query{Op: &metapb.Query_Readdir{Readdir: &metapb.Readdir{
		Inode: uint64(dir), Cookie: cookie, Limit: uint32(max(limit, 0)), Plus: plus, Bytes: readdirBytes, Xattrs: plus,
	}}}, readdirBytes+64<<10)
	if err != nil {
		return nil, false, inode("readdir", dir, err)
	}
	out := make([]attr.DirEntry, len(rep.GetEntries()))
	for i, e := range rep.GetEntries() {
		out[i] = attr.DirEntry{Name: string(e.GetName()), Inode: rfs.InodeID(e.GetInode()), Type: e.GetType(), Cookie: e.GetCookie()}
		if e.GetAttr() != nil {
			a := attr.FromPB(e.GetAttr())
			c.names.addRead(&a)
			out[i].Attr = &a
		}
		if x := e.GetXattrs(); x != nil && len(x.GetNames()) == len(x.GetValues()) {
			all := make(attr.Xattrs, len(x.GetNames()))
			for j, name := range x.GetNames() {
				all[string(name)] = x.GetValues()[j]
			}
			out[i].Xattrs = &all
		}
	}
	return out, rep.GetEof(), nil
}

// SetPool makes a pool the one where new files of a directory go, and those of directories made in it.
func (c *Client) SetPool(ctx context.Context, dir rfs.InodeID, pool rfs.PoolID) error {
	_, err := c.sessionCommand(ctx, &metapb.Command{Op: &metapb.Command_SetLayout{SetLayout: &metapb.SetLayout{Inode: uint64(dir), Pool: uint32(pool)}}})
	return inode("set the pool of", dir, err)
}

// Getxattr returns an extended attribute.
func (c *Client) Getxattr(ctx context.Context, ino rfs.InodeID, n string) ([]byte, error) {
	switch v, known := c.xattrHere(ino, n); {
	case known && v == nil:
		return nil, inode("getxattr "+n+" of", ino, metapb.Error(wire.OpMeta, wire.StatusNoAttr, nil))
	case known:
		return slices.Clone(v), nil
	}
	q := c.names.beginQuestion(spot{inode: ino})
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_Getxattr{Getxattr: &metapb.Getxattr{Inode: uint64(ino), Name: []byte(n)}}})
	c.names.recordXattr(q, n, err)
	return rep.GetValue(), inode("getxattr "+n+" of", ino, err)
}

// Setxattr sets an extended attribute.
func (c *Client) Setxattr(ctx context.Context, ino rfs.InodeID, n string, value []byte, flags attr.XattrFlags) error {
	if err := name("setxattr", n); err != nil {
		return err
	}
	if len(value) > attr.MaxXattr {
		return fmt.Errorf("setxattr %s of %v: %d bytes: at most %d: %w", n, ino, len(value), attr.MaxXattr, rfs.ErrNoSpace)
	}
	cmd := &metapb.Command{Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Inode: uint64(ino), Name: []byte(n), Value: slices.Clone(value), Flags: uint32(flags)}}}
	if c.setxattrHere(cmd) || flags == 0 && n == attr.ACLAccess && c.setModeHere(ino, value) {
		return nil
	}
	_, err := c.sessionCommand(ctx, cmd)
	return inode("setxattr "+n+" of", ino, err)
}

// Listxattr returns the names of the extended attributes, in order.
func (c *Client) Listxattr(ctx context.Context, ino rfs.InodeID) ([]string, error) {
	if names, known := c.xattrsHere(ino); known {
		return names, nil
	}
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_Listxattr{Listxattr: &metapb.Listxattr{Inode: uint64(ino)}}})
	var names []string
	for _, n := range rep.GetNames() {
		names = append(names, string(n))
	}
	return names, inode("listxattr", ino, err)
}

// Removexattr removes an extended attribute.
func (c *Client) Removexattr(ctx context.Context, ino rfs.InodeID, n string) error {
	if v, known := c.xattrHere(ino, n); known && v == nil && n == attr.ACLDefault && c.lends() { // cp -p does that to each directory
		return nil
	}
	_, err := c.sessionCommand(ctx, &metapb.Command{Op: &metapb.Command_Removexattr{Removexattr: &metapb.Removexattr{Inode: uint64(ino), Name: []byte(n)}}})
	return inode("removexattr "+n+" of", ino, err)
}

// Statfs returns the space of the cluster.
func (c *Client) Statfs(ctx context.Context) (attr.Statfs, error) {
	rep, err := c.query(ctx, &metapb.Query{Op: &metapb.Query_Statfs{Statfs: &metapb.StatfsQuery{}}}, 0)
	if err != nil {
		return attr.Statfs{}, fmt.Errorf("statfs: %w", err)
	}
	s := rep.GetStatfs()
	f := attr.Statfs{Capacity: s.GetCapacity(), Used: s.GetUsed(), Usable: s.GetUsable(), Free: s.GetFree(), Avail: s.GetAvail(), Inodes: s.GetInodes()}
	if s.Avail == nil { // the first release does not say
		f.Avail = f.Free
	}
	return f, nil
}
