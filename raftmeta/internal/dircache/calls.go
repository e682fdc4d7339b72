package dircache

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache/backlog"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Most calls of a client take up to three steps. They try locally. If that fails, they fetch what was missing where
// that is worthwhile (prepare.go), and try again. If that fails too, they go to the service.

// Lookup returns the attributes of the inode that a name refers to. The name is neither "." nor "..".
func (c *Cache) Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	here, known, after := c.reader.lookupHere(dir, name)
	if here == nil && !known {
		if c.Kernel.meet(ctx); c.acquirer.lookedUp(ctx, dir) {
			here, known, after = c.reader.lookupHere(dir, name)
		}
	}
	if here == nil && !known && c.walker.enter(ctx, dir, name) {
		here, known, after = c.reader.lookupHere(dir, name)
	}
	if here == nil && after != 0 && after != dir && c.reader.cachesAttr(after) {
		// The attributes of a subdirectory or linked file belong to another delegation, and only a Getattr caches them
		// there.
		_, _ = c.Getattr(ctx, after, false)
		here, known, after = c.reader.lookupHere(dir, name)
	}
	switch {
	case here != nil:
		return *here, nil
	case known:
		return attr.Attr{}, metapb.Error(wire.OpMeta, wire.StatusNotFound, nil)
	}
	q := c.fetcher.beginQuestion(spot{dir, name})
	rep, sent, err := c.Sender.lookUp(ctx, after, c.fetcher.lookupOf(q))
	q.rep = rep
	a := attr.FromPB(q.rep.GetAttr())
	c.Atimes.correct(&a)
	c.fetcher.recordAnswer(q, &a, err)
	c.acquirer.sawLinked(ctx, &a)
	if q.d != nil && err == nil {
		c.joints.found(q.d, &a)
		if here, _, _ = c.reader.lookupHere(dir, name); here != nil {
			// Prefer the cached attributes, which the kernel may cache, too.
			return *here, nil
		}
	}
	if err == nil && a.IsDir() {
		c.addOwnChanges(ctx, &a, c.backlog.ChangedSince(sent, a.Inode))
	}
	return a, err
}

// addOwnChanges updates the attributes of a subdirectory that came with an answer about its parent. The session changes
// them under another delegation, so the query has not waited for those changes. unreported says that the service may
// have lacked some. If the subdirectory has gone meanwhile, the attributes stay as they are.
func (c *Cache) addOwnChanges(ctx context.Context, sub *attr.Attr, unreported bool) {
	if cached, known := c.reader.getattrHere(sub.Inode); known {
		*sub = cached
	} else if unreported {
		if asked, err := c.Getattr(ctx, sub.Inode, false); err == nil {
			*sub = asked
		}
	}
}

// updateList is addOwnChanges for a listing. unreported is the result of Backlog.Unanswered before the query.
func (c *Cache) updateList(ctx context.Context, list []attr.DirEntry, unreported func(rfs.InodeID) bool) {
	for _, e := range list {
		if e.Attr != nil && e.Attr.IsDir() && unreported(e.Inode) {
			c.addOwnChanges(ctx, e.Attr, true)
		}
	}
}

// Subdirectory returns the directory that a name refers to, if the cache knows that, or else 0.
func (c *Cache) Subdirectory(dir rfs.InodeID, name string) rfs.InodeID {
	v := c.mu.visit(c.table)
	defer v.end()
	if _, f, _ := v.find(dir, name); f != nil && f.attr.IsDir() && c.service.LeaseHolds() {
		return f.attr.Inode
	}
	return 0
}

// Getattr returns the attributes of an inode. With fresh, the service asks the writers of a file for its size.
func (c *Cache) Getattr(ctx context.Context, ino rfs.InodeID, fresh bool) (attr.Attr, error) {
	if a, known := c.reader.getattrHere(ino); known {
		return a, nil
	}
	a, _, err := c.fetcher.askAttr(ctx, ino, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(ino), Fresh: fresh}}})
	return a, err
}

// UseRange asks for a range of a file, and caches the attributes that come with the answer.
func (c *Cache) UseRange(ctx context.Context, op *metapb.UseRange) (attr.Attr, *metapb.Response, error) {
	return c.fetcher.askAttr(ctx, rfs.InodeID(op.GetInode()), &metapb.Query{Op: &metapb.Query_UseRange{UseRange: op}})
}

// Readdir returns up to limit entries after a cookie, and whether these are the last.
func (c *Cache) Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error) {
	c.joints.leave(ctx, dir)
	if list, last, ok := c.lister.readdirHere(ctx, dir, cookie, limit, plus); ok {
		return list, last, nil
	}
	c.acquirer.listed(dir)
	if err := c.backlog.Flush(ctx, dir, backlog.AnyGroup); err != nil {
		return nil, false, err
	}
	unreported := c.backlog.Unanswered()
	list, last, err := c.lister.readdir(ctx, dir, cookie, limit, plus)
	c.updateList(ctx, list, unreported)
	return list, last, err
}

// SettleOthers makes other sessions report their changes of a directory's names. A listing does that. There are none
// while this session has a delegation that is not joint, or once the directory is removed.
func (c *Cache) SettleOthers(ctx context.Context, dir rfs.InodeID) error {
	if c.reader.excludesWriters(dir) {
		return nil
	}
	_, _, err := c.lister.readdir(ctx, dir, 0, 1, false)
	if errors.Is(err, rfs.ErrStale) || errors.Is(err, rfs.ErrNotFound) {
		return nil
	}
	return err
}

// Entries returns the entries of the given names in a directory, with their attributes. It always asks the service.
func (c *Cache) Entries(ctx context.Context, dir rfs.InodeID, names []string) ([]attr.DirEntry, bool, error) {
	if err := c.backlog.Flush(ctx, dir, backlog.AnyGroup); err != nil {
		return nil, false, err
	}
	q := readdirQuery(dir, 0, 0, true)
	q.GetReaddir().Names = Bytes(names)
	unreported := c.backlog.Unanswered()
	rep, err := c.service.Query(ctx, q, readdirBuffer)
	list := c.lister.entriesOf(rep)
	c.updateList(ctx, list, unreported)
	return list, rep.GetEof(), err
}

// Bytes converts names to the type that messages use.
func Bytes(names []string) [][]byte {
	all := make([][]byte, len(names))
	for i, name := range names {
		all[i] = []byte(name)
	}
	return all
}

// Readlink returns the target of a symbolic link.
func (c *Cache) Readlink(ctx context.Context, ino rfs.InodeID) (string, error) {
	if target := c.reader.readlinkHere(ino); target != "" {
		return target, nil
	}
	rep, err := c.Sender.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_Readlink{Readlink: &metapb.Readlink{Inode: uint64(ino)}}})
	if err == nil {
		c.fetcher.recordTarget(ino, string(rep.GetValue()))
	}
	return string(rep.GetValue()), err
}

// Make carries out a Create or a Mknod. op is the operation of cmd.
func (c *Cache) Make(ctx context.Context, cmd *metapb.Command, op attr.Creation) (attr.OpenResult, error) {
	if !c.backlog.Admit(ctx) || cmd.GetMknod().GetBirth() != nil {
		return c.makeThere(ctx, cmd)
	}
	at := attr.Subjects(cmd)[0]
	dir := rfs.InodeID(at.Inode)
	c.fetcher.awaitCount(ctx, dir)
	res, ok := c.Editor.makeHere(cmd, op)
	if !ok && len(at.Name) > 0 && c.prepareName(ctx, dir, string(at.Name)) {
		res, ok = c.Editor.makeHere(cmd, op)
	}
	if !ok && len(at.Name) > 0 && c.prepareAllowance(ctx, dir, op) {
		res, ok = c.Editor.makeHere(cmd, op)
	}
	if ok {
		return res, nil
	}
	return c.makeThere(ctx, cmd)
}

func (c *Cache) makeThere(ctx context.Context, cmd *metapb.Command) (attr.OpenResult, error) {
	placed := isPlaced(cmd.GetMknod())
	if placed && c.service.Has(spreading) {
		c.births.remind(cmd.GetMknod())
	}
	rep, err := c.Sender.Command(ctx, cmd)
	if err == nil && placed {
		c.births.note(cmd.GetMknod().GetParent(), rep.GetAttr())
	}
	if err == nil && cmd.GetCreate().GetOpen() != 0 {
		c.Sender.beginOpen(rfs.InodeID(rep.GetAttr().GetInode()), attr.OpenMode(cmd.GetCreate().GetOpen()))
		c.Sender.endOpen(0, 0, rep, nil)
	}
	return openResult(rep), err
}

func openResult(rep *metapb.Response) attr.OpenResult {
	o := rep.GetOpen()
	return attr.OpenResult{Attr: attr.FromPB(rep.GetAttr()), Cache: attr.CacheMode(o.GetCache()), Grant: o.GetGrant(), Created: o.GetCreated()}
}

// Link gives a file another name, and returns its attributes.
func (c *Cache) Link(ctx context.Context, op *metapb.Link) (attr.Attr, error) {
	cmd := &metapb.Command{Op: &metapb.Command_Link{Link: op}}
	if !c.backlog.Admit(ctx) {
		return c.changeThere(ctx, cmd)
	}
	a, ok := c.Editor.linkHere(cmd)
	if !ok && c.prepareName(ctx, rfs.InodeID(op.GetParent()), string(op.GetName())) {
		a, ok = c.Editor.linkHere(cmd)
	}
	if !ok && c.prepareLinked(ctx, rfs.InodeID(op.GetInode())) {
		a, ok = c.Editor.linkHere(cmd)
	}
	if ok {
		return a, nil
	}
	return c.changeThere(ctx, cmd)
}

// Unlink removes a name, and returns the inode as it is afterwards.
func (c *Cache) Unlink(ctx context.Context, op *metapb.Unlink) (attr.Attr, error) {
	cmd, dir := &metapb.Command{Op: &metapb.Command_Unlink{Unlink: op}}, rfs.InodeID(op.GetParent())
	if !c.backlog.Admit(ctx) {
		return c.changeThere(ctx, cmd)
	}
	c.fetcher.awaitCount(ctx, dir)
	a, ok := c.Editor.removeHere(cmd)
	if !ok && c.prepareName(ctx, dir, string(op.GetName())) {
		a, ok = c.Editor.removeHere(cmd)
	}
	if !ok && c.prepareLinked(ctx, c.reader.inodeOf(dir, string(op.GetName()))) {
		a, ok = c.Editor.removeHere(cmd)
	}
	if ok {
		return a, nil
	}
	return c.changeThere(ctx, cmd)
}

// changeThere has the service carry out a Link, an Unlink or a Setattr.
func (c *Cache) changeThere(ctx context.Context, cmd *metapb.Command) (attr.Attr, error) {
	rep, err := c.Sender.Command(ctx, cmd)
	if err == nil && cmd.GetUnlink().GetDir() {
		c.releaser.moved(rfs.InodeID(rep.GetAttr().GetInode()))
	}
	return attr.FromPB(rep.GetAttr()), err
}

// Rename moves a name. The answer may be nil if the service was not asked.
func (c *Cache) Rename(ctx context.Context, op *metapb.Rename) (*metapb.Response, error) {
	cmd, dir, newDir := &metapb.Command{Op: &metapb.Command_Rename{Rename: op}}, rfs.InodeID(op.GetParent()), rfs.InodeID(op.GetNewParent())
	if dir != newDir {
		err := c.acquirer.beforeMove(ctx, dir, newDir)
		if err == nil && attr.RenameFlags(op.GetFlags())&attr.RenameExchange != 0 {
			err = c.acquirer.beforeMove(ctx, newDir, dir)
		}
		if err != nil {
			return nil, err
		}
	}
	if c.service.Has(owedBytes) && c.backlog.IsWithheld(c.reader.inodeOf(dir, string(op.GetName()))) {
		op.Flags |= uint32(replaced.Owed)
	}
	if !c.backlog.Admit(ctx) {
		return c.moveThere(ctx, cmd)
	}
	c.fetcher.awaitCount(ctx, dir)
	rep, ok := c.Editor.moveHere(cmd)
	if !ok {
		from, to := c.prepareName(ctx, dir, string(op.GetName())), c.prepareName(ctx, newDir, string(op.GetNewName()))
		if c.prepareReplace(ctx, newDir, string(op.GetNewName())) || from || to {
			rep, ok = c.Editor.moveHere(cmd)
		}
	}
	if ok {
		return rep, nil
	}
	return c.moveThere(ctx, cmd)
}

func (c *Cache) moveThere(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	rep, err := c.Sender.Command(ctx, cmd)
	for _, e := range rep.GetEntries() {
		c.releaser.moved(rfs.InodeID(e.GetInode()))
	}
	return rep, err
}

// Setattr changes attributes, and returns them all.
func (c *Cache) Setattr(ctx context.Context, cmd *metapb.Command) (attr.Attr, error) {
	if !c.backlog.Admit(ctx) {
		return c.changeThere(ctx, cmd)
	}
	a, ok := c.Editor.setattrHere(cmd)
	if op := cmd.GetSetattr(); !ok && op.Size == nil && op.GetCommit() == nil {
		// This is for chmod -R, which lists a directory and then changes each file.
		ino := rfs.InodeID(op.GetInode())
		if at, shared := c.reader.sharedName(ino); shared && c.prepareName(ctx, at.inode, at.name) || c.walker.changeAhead(ctx, ino) {
			a, ok = c.Editor.setattrHere(cmd)
		}
	}
	if ok {
		return a, nil
	}
	return c.changeThere(ctx, cmd)
}

// Open opens a file, and says what the session may cache of it.
func (c *Cache) Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	cmd := &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(ino), Mode: uint32(mode)}}}
	check := mode == attr.OpenRead && c.Sender.beginCheck(ino)
	if check {
		if err := c.backlog.Flush(ctx); err != nil {
			return attr.OpenResult{}, err
		}
	} else if res, ok := c.Editor.openHere(cmd); ok {
		return res, nil
	}
	c.Sender.beginOpen(ino, mode)
	rep, err := c.Sender.Command(ctx, cmd)
	if c.Sender.endOpen(ino, mode, rep, err); check && err == nil {
		c.opens.PassCheck()
	}
	res := openResult(rep)
	if mode == attr.OpenRead {
		c.acquirer.sawLinked(ctx, &res.Attr)
		c.acquirer.opened(&res.Attr)
	}
	return res, err
}

// Commit reports a writer's size and times, and returns the attributes.
func (c *Cache) Commit(ctx context.Context, op *metapb.Commit) (attr.Attr, error) {
	if op.GetPlace() != nil && op.GetPlace().GetPack() == 0 {
		unpackedFiles.Inc()
	}
	if a, ok := c.Editor.commitHere(op); ok {
		return a, nil
	}
	rep, err := c.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_Commit{Commit: op}})
	a := attr.FromPB(rep.GetAttr())
	a.Regain, a.NoPages = rep.GetOpen() != nil, rep.GetNoPages()
	return a, err
}

// Query sends any other query about an inode to the service, after the session's earlier changes of that inode.
func (c *Cache) Query(ctx context.Context, ino rfs.InodeID, q *metapb.Query) (*metapb.Response, error) {
	return c.Sender.Query(ctx, ino, q)
}
