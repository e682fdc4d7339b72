package dircache

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// These methods run after the Editor could not make a change locally. Each fetches something that may have been
// missing, and reports whether another try is worthwhile.

// prepareName fetches what a change of a name needs: the directory's delegation, its attributes, or the name's entry.
func (c *Cache) prepareName(ctx context.Context, dir rfs.InodeID, name string) bool {
	c.mu.Lock()
	if d := c.table.dir(dir); d != nil && !d.shared {
		known := d.known
		c.mu.Unlock()
		if !known { // a command changed it
			if _, err := c.Getattr(ctx, dir, true); err != nil {
				return false
			}
		}
		return c.prepareEntry(ctx, dir, d, name) || !known
	}
	commands := 1
	if c.histories.Peek(dir).WasListed() && c.table.dir(dir) != nil {
		// More changes are likely, since rm -r and chmod -R change all that they have listed.
		commands++
	}
	c.mu.Unlock()
	if !c.walker.changeAhead(ctx, dir) && !c.acquirer.wantChanges(ctx, dir, commands, ofNames) {
		return false
	}
	c.mu.Lock()
	d := c.table.dir(dir)
	c.mu.Unlock()
	if d != nil && d.joint != nil { // the look-up before this change has claimed nothing
		_, _ = c.Lookup(ctx, dir, name) // claims a new name; the service reports an error again
		c.prepareEntry(ctx, dir, d, name)
	}
	return true
}

// prepareEntry fetches the entry of a name in d unless the table has it, and reports whether it has done so.
func (c *Cache) prepareEntry(ctx context.Context, dir rfs.InodeID, d *localDir, name string) bool {
	if _, found, _ := c.reader.lookupHere(dir, name); found || attr.CheckName([]byte(name)) != wire.StatusOK {
		return false
	}
	c.joints.claimExisting(d)
	_, err := c.Lookup(ctx, dir, name)
	return err == nil || errors.Is(err, rfs.ErrNotFound)
}

// prepareLinked fetches what a change of a file in a delegated link group needs: the right to change the group, and
// the file's attributes.
func (c *Cache) prepareLinked(ctx context.Context, ino rfs.InodeID) bool {
	c.mu.Lock()
	f := c.table.file(ino)
	if f == nil || !f.dir.isGroup() {
		c.mu.Unlock()
		return false
	}
	group, shared, known := f.dir.attr.Inode, f.dir.shared, f.known
	c.mu.Unlock()
	if shared && !c.acquirer.wantChanges(ctx, group, 1, ofNames) {
		return false
	}
	if !known {
		_, _ = c.Getattr(ctx, ino, false)
	}
	return shared || !known
}

// prepareAllowance asks for the allowances that a new file in a delegated directory needs.
func (c *Cache) prepareAllowance(ctx context.Context, dir rfs.InodeID, op attr.Creation) bool {
	c.mu.Lock()
	var of attr.Accounts
	if d := c.table.dir(dir); d != nil {
		of = c.Quota.Limited(attr.AccountsOfNew(&d.attr, op))
	}
	c.mu.Unlock()
	return c.Quota.askFiles(ctx, of)
}

// prepareReplace asks for the reservations that a rename needs to replace the named file (Quota.mayFree).
func (c *Cache) prepareReplace(ctx context.Context, dir rfs.InodeID, name string) bool {
	old, known := c.reader.getattrHere(c.reader.inodeOf(dir, name))
	return known && c.Quota.prepareFree(ctx, &old)
}

// PrepareOverwrite fetches what Editor.Overwrite and Editor.Empty need: the directory's delegation, and whether the
// file is overwritable. It reports whether another try is worthwhile.
func (c *Cache) PrepareOverwrite(ctx context.Context, ino rfs.InodeID) bool {
	if c.syncNames || !c.service.Has(overwriting) {
		return false
	}
	a, err := c.Getattr(ctx, ino, false)
	if err != nil || !a.IsRegular() || a.Nlink == 0 || a.IsLinked() || a.Writers || !c.Quota.prepareFree(ctx, &a) {
		return false
	}
	c.mu.Lock()
	d := c.table.dir(a.Parent)
	mine := d != nil && !d.shared
	c.mu.Unlock()
	if !mine && !c.acquirer.wantChanges(ctx, a.Parent, overwriteCost, ofBytes) {
		return false
	}
	c.mu.Lock()
	d, f := c.table.dir(a.Parent), c.table.file(ino)
	switch {
	case d != nil && d.joint != nil: // the next look-ups say which files are overwritable
		c.mu.Unlock()
		c.joints.claimExisting(d)
	case d == nil || f.isOverwritable():
		c.mu.Unlock()
	case !d.fetch.showsOverwritable() && d.attr.Size <= maxListed:
		c.mu.Unlock()
		c.lister.fetchList(ctx, a.Parent, d)
	default:
		if !d.fetch.showsOverwritable() && d.attr.Size <= maxListKept {
			c.lister.missed(d)
		}
		c.mu.Unlock()
		_, _, _ = c.fetcher.askAttr(ctx, ino, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(ino)}}})
	}
	return true
}
