package dircache

import (
	"context"
	"errors"
	"maps"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The calls of a client. Each is answered here if it can be. Else the cache asks for what it lacks if that is worth it, and tries once more.
// Else the service answers.

// Lookup returns the attributes of what a name stands for. The name is neither "." nor "..".
func (c *Cache) Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	here, known, after := c.lookupHere(dir, name)
	if here == nil && !known && c.lookedUp(ctx, dir) {
		here, known, after = c.lookupHere(dir, name)
	}
	if here == nil && !known && c.enter(ctx, dir, name) {
		here, known, after = c.lookupHere(dir, name)
	}
	if here == nil && after != dir && c.keepsAttr(after) { // the client would not keep the answer to a Lookup
		_, _ = c.Getattr(ctx, after, false)
		here, known, after = c.lookupHere(dir, name)
	}
	switch {
	case here != nil:
		return *here, nil
	case known:
		return attr.Attr{}, metapb.Error(wire.OpMeta, wire.StatusNotFound, nil)
	}
	q := c.beginQuestion(spot{dir, name})
	var err error
	q.rep, err = c.Query(ctx, after, c.lookupOf(q))
	a := attr.FromPB(q.rep.GetAttr())
	c.addRead(&a)
	c.recordAnswer(q, &a, err)
	c.sawLinked(ctx, &a)
	if q.d != nil && err == nil {
		if here, _, _ = c.lookupHere(dir, name); here != nil { // the kernel may keep it
			return *here, nil
		}
	}
	if err == nil && a.IsDir() {
		if own, known := c.getattrHere(a.Inode); known { // it is delegated, and the service may lack the last changes of its names
			return own, nil
		}
	}
	return a, err
}

// Getattr returns the attributes of an inode. With fresh, the service asks the writers of a file for its size.
func (c *Cache) Getattr(ctx context.Context, ino rfs.InodeID, fresh bool) (attr.Attr, error) {
	if a, known := c.getattrHere(ino); known {
		return a, nil
	}
	a, _, err := c.askAttr(ctx, ino, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(ino), Fresh: fresh}}})
	return a, err
}

// UseRange asks for a range of a file, and keeps the attributes that come with the answer.
func (c *Cache) UseRange(ctx context.Context, op *metapb.UseRange) (attr.Attr, *metapb.Response, error) {
	return c.askAttr(ctx, rfs.InodeID(op.GetInode()), &metapb.Query{Op: &metapb.Query_UseRange{UseRange: op}})
}

func (c *Cache) askAttr(ctx context.Context, ino rfs.InodeID, query *metapb.Query) (attr.Attr, *metapb.Response, error) {
	q := c.beginQuestion(spot{inode: ino})
	rep, err := c.Query(ctx, ino, query)
	a := attr.FromPB(rep.GetAttr())
	if query.GetGetattr() != nil {
		c.addRead(&a)
	}
	c.recordAnswer(q, &a, err)
	a.Regain = rep.GetOpen() != nil
	return a, rep, err
}

// Readdir returns up to limit entries after a cookie, and whether these are the last.
func (c *Cache) Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	c.leaveJoint(ctx, dir)
	if list, last, ok := c.readdirHere(ctx, dir, cookie, limit, plus); ok {
		return list, last, nil
	}
	c.listed(dir)
	if err := c.backlog.Flush(ctx, dir, anyGroup); err != nil {
		return nil, false, err
	}
	return c.readdir(ctx, dir, cookie, limit, plus)
}

const (
	readdirBytes = 256 << 10             // bounds the entries of an answer to Readdir
	readdirRoom  = readdirBytes + 64<<10 // is the memory for that answer
)

func readdirQuery(dir rfs.InodeID, cookie uint64, limit int, plus bool) *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_Readdir{Readdir: &metapb.Readdir{
		Inode: uint64(dir), Cookie: cookie, Limit: uint32(max(limit, 0)), Plus: plus, Bytes: readdirBytes, Xattrs: plus,
	}}}
}

// readdir is Readdir without the session's unreported changes.
func (c *Cache) readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	rep, err := c.service.Query(ctx, readdirQuery(dir, cookie, limit, plus), readdirRoom)
	if err != nil {
		return nil, false, err
	}
	return c.entriesOf(rep), rep.GetEof(), nil
}

// entriesOf returns the entries of an answer to Readdir.
func (c *Cache) entriesOf(rep *metapb.Response) []attr.DirEntry {
	out := make([]attr.DirEntry, len(rep.GetEntries()))
	for i, e := range rep.GetEntries() {
		out[i] = attr.DirEntry{Name: string(e.GetName()), Inode: rfs.InodeID(e.GetInode()), Type: e.GetType(), Cookie: e.GetCookie()}
		if e.GetAttr() != nil {
			a := attr.FromPB(e.GetAttr())
			c.addRead(&a)
			out[i].Attr = &a
		}
		if all := XattrsOf(e.GetXattrs()); all != nil {
			out[i].Xattrs = &all
		}
	}
	return out
}

func (c *Cache) Readlink(ctx context.Context, ino rfs.InodeID) (string, error) {
	if target := c.readlinkHere(ino); target != "" {
		return target, nil
	}
	rep, err := c.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_Readlink{Readlink: &metapb.Readlink{Inode: uint64(ino)}}})
	if err == nil {
		c.recordTarget(ino, string(rep.GetValue()))
	}
	return string(rep.GetValue()), err
}

func (c *Cache) Getxattr(ctx context.Context, ino rfs.InodeID, name string) ([]byte, error) {
	switch v, known := c.xattrHere(ino, name); {
	case known && v == nil:
		return nil, metapb.Error(wire.OpMeta, wire.StatusNoAttr, nil)
	case known:
		return slices.Clone(v), nil
	}
	q := c.beginQuestion(spot{inode: ino})
	rep, err := c.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_Getxattr{Getxattr: &metapb.Getxattr{Inode: uint64(ino), Name: []byte(name)}}})
	c.recordOfFile(q, func(f *localFile) {
		if errors.Is(err, rfs.ErrNoAttr) && len(f.lacks) < maxLacks {
			f.lacks = append(f.lacks, name)
		}
	})
	return rep.GetValue(), err
}

// Listxattr returns the names of the extended attributes, in order.
func (c *Cache) Listxattr(ctx context.Context, ino rfs.InodeID) ([]string, error) {
	if all, known := c.xattrsHere(ino); known {
		return slices.Sorted(maps.Keys(all)), nil
	}
	rep, err := c.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_Listxattr{Listxattr: &metapb.Listxattr{Inode: uint64(ino)}}})
	var names []string
	for _, n := range rep.GetNames() {
		names = append(names, string(n))
	}
	return names, err
}

// Make carries out a Create or a Mknod. op is the operation of cmd.
func (c *Cache) Make(ctx context.Context, cmd *metapb.Command, op attr.Creation) (attr.OpenResult, error) {
	at := attr.Subjects(cmd)[0]
	dir := rfs.InodeID(at.Inode)
	c.awaitCount(ctx, dir)
	res, ok := c.makeHere(cmd, op)
	if !ok && len(at.Name) > 0 && c.prepareHere(ctx, dir, string(at.Name)) {
		res, ok = c.makeHere(cmd, op)
	}
	if !ok && len(at.Name) > 0 && c.allowFiles(ctx, dir, op) {
		res, ok = c.makeHere(cmd, op)
	}
	if ok {
		return res, nil
	}
	rep, err := c.Command(ctx, cmd)
	if err == nil && cmd.GetCreate().GetOpen() != 0 {
		c.beginOpen(rfs.InodeID(rep.GetAttr().GetInode()), attr.OpenMode(cmd.GetCreate().GetOpen()))
		c.endOpen(0, 0, rep, nil)
	}
	return openResult(rep), err
}

func openResult(rep *metapb.Response) attr.OpenResult {
	o := rep.GetOpen()
	return attr.OpenResult{Attr: attr.FromPB(rep.GetAttr()), Cache: attr.CacheMode(o.GetCache()), Grant: o.GetGrant(), Created: o.GetCreated()}
}

func (c *Cache) Link(ctx context.Context, op *metapb.Link) (attr.Attr, error) {
	cmd := &metapb.Command{Op: &metapb.Command_Link{Link: op}}
	a, ok := c.linkHere(cmd)
	if !ok && c.prepareHere(ctx, rfs.InodeID(op.GetParent()), string(op.GetName())) {
		a, ok = c.linkHere(cmd)
	}
	if !ok && c.prepareLinked(ctx, rfs.InodeID(op.GetInode())) {
		a, ok = c.linkHere(cmd)
	}
	if ok {
		return a, nil
	}
	rep, err := c.Command(ctx, cmd)
	return attr.FromPB(rep.GetAttr()), err
}

// Unlink removes a name, and returns the inode as it is afterwards.
func (c *Cache) Unlink(ctx context.Context, op *metapb.Unlink) (attr.Attr, error) {
	cmd, dir := &metapb.Command{Op: &metapb.Command_Unlink{Unlink: op}}, rfs.InodeID(op.GetParent())
	c.awaitCount(ctx, dir)
	a, ok := c.removeHere(cmd)
	if !ok && c.prepareHere(ctx, dir, string(op.GetName())) {
		a, ok = c.removeHere(cmd)
	}
	if !ok && c.prepareLinked(ctx, c.inodeOf(dir, string(op.GetName()))) {
		a, ok = c.removeHere(cmd)
	}
	if ok {
		return a, nil
	}
	rep, err := c.Command(ctx, cmd)
	if err == nil && op.GetDir() {
		c.moved(rfs.InodeID(rep.GetAttr().GetInode()))
	}
	return attr.FromPB(rep.GetAttr()), err
}

// Rename moves a name. The answer may be nil if the service was not asked.
func (c *Cache) Rename(ctx context.Context, op *metapb.Rename) (*metapb.Response, error) {
	cmd, dir, newDir := &metapb.Command{Op: &metapb.Command_Rename{Rename: op}}, rfs.InodeID(op.GetParent()), rfs.InodeID(op.GetNewParent())
	if dir != newDir {
		err := c.beforeMove(ctx, dir, newDir)
		if err == nil && attr.RenameFlags(op.GetFlags())&attr.RenameExchange != 0 {
			err = c.beforeMove(ctx, newDir, dir)
		}
		if err != nil {
			return nil, err
		}
	}
	c.awaitCount(ctx, dir)
	rep, ok := c.moveHere(cmd)
	if !ok {
		from, to := c.prepareHere(ctx, dir, string(op.GetName())), c.prepareHere(ctx, newDir, string(op.GetNewName()))
		if c.prepareReplace(ctx, newDir, string(op.GetNewName())) || from || to {
			rep, ok = c.moveHere(cmd)
		}
	}
	if ok {
		return rep, nil
	}
	rep, err := c.Command(ctx, cmd)
	for _, e := range rep.GetEntries() {
		c.moved(rfs.InodeID(e.GetInode()))
	}
	return rep, err
}

// Setattr changes attributes, and returns them all.
func (c *Cache) Setattr(ctx context.Context, cmd *metapb.Command) (attr.Attr, error) {
	a, ok := c.setattrHere(cmd)
	if op := cmd.GetSetattr(); !ok && op.Size == nil && op.GetCommit() == nil { // chmod -R lists a directory, and then changes each file
		ino := rfs.InodeID(op.GetInode())
		if at, lent := c.lentName(ino); lent && c.prepareHere(ctx, at.inode, at.name) || c.changeAhead(ctx, ino) {
			a, ok = c.setattrHere(cmd)
		}
	}
	if ok {
		return a, nil
	}
	rep, err := c.Command(ctx, cmd)
	return attr.FromPB(rep.GetAttr()), err
}

// Setxattr sets an extended attribute. The caller has checked the lengths of its name and value.
func (c *Cache) Setxattr(ctx context.Context, op *metapb.Setxattr) error {
	cmd := &metapb.Command{Op: &metapb.Command_Setxattr{Setxattr: op}}
	if c.setxattrHere(cmd) || op.GetFlags() == 0 && string(op.GetName()) == attr.ACLAccess && c.setModeHere(rfs.InodeID(op.GetInode()), op.GetValue()) {
		return nil
	}
	_, err := c.Command(ctx, cmd)
	return err
}

func (c *Cache) Removexattr(ctx context.Context, ino rfs.InodeID, name string) error {
	if v, known := c.xattrHere(ino, name); known && v == nil && name == attr.ACLDefault && c.isVersion2() { // cp -p does that to each directory
		return nil
	}
	_, err := c.Command(ctx, &metapb.Command{Op: &metapb.Command_Removexattr{Removexattr: &metapb.Removexattr{Inode: uint64(ino), Name: []byte(name)}}})
	return err
}

// Open opens a file, and says what the session may cache of it.
func (c *Cache) Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	cmd := &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(ino), Mode: uint32(mode)}}}
	if res, ok := c.openHere(cmd); ok {
		return res, nil
	}
	c.beginOpen(ino, mode)
	rep, err := c.Command(ctx, cmd)
	c.endOpen(ino, mode, rep, err)
	res := openResult(rep)
	if mode == attr.OpenRead {
		c.sawLinked(ctx, &res.Attr)
	}
	return res, err
}

// Commit reports a writer's size and times, and returns the attributes.
func (c *Cache) Commit(ctx context.Context, op *metapb.Commit) (attr.Attr, error) {
	if op.GetPlace() != nil && op.GetPlace().GetPack() == 0 {
		unpackedFiles.Inc()
	}
	if a, ok := c.commitHere(op); ok {
		return a, nil
	}
	rep, err := c.Command(ctx, &metapb.Command{Op: &metapb.Command_Commit{Commit: op}})
	a := attr.FromPB(rep.GetAttr())
	a.Regain = rep.GetOpen() != nil
	return a, err
}
