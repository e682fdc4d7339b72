package dircache

import (
	"context"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// The session empties a file by itself if no other one has it open (attr.Attr.Overwritable). The file then takes the way
// of a new one (pack.go). Its Create names the old file, and gives it a reserved inode number as its new object.
//
// So the new bytes need not wait for the report, and never mix with the old ones. The service deletes the old object when
// it hears of the change. If the session dies before, it deletes the new one, and the file is as it was.

// overwriteCost is how many commands the service needs to overwrite a file.
const overwriteCost = 3

// Overwrite empties and opens a file that the session does not have open, and returns its new object. That is 0 if the
// file has to be opened like others.
func (c *Cache) Overwrite(ino rfs.InodeID, mode attr.OpenMode) (res attr.OpenResult, object rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.opens.has(ino) || c.backlog.isMade(ino) || !c.empty(ino, mode, 0) {
		return res, 0
	}
	f := c.files[ino]
	f.private, f.writers = true, 1
	c.opens.begin(ino, mode)
	return attr.OpenResult{Attr: f.attr, Cache: attr.CacheReadWrite, Grant: c.opens.newest}, f.attr.Object()
}

// Empty is Overwrite for a file that the session has open for writing, and of which it may have sent so many stripes.
func (c *Cache) Empty(ino rfs.InodeID, stripes uint32) (a attr.Attr, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.empty(ino, 0, stripes) {
		return a, false
	}
	return c.files[ino].attr, true
}

// empty gives a file a new object, and reports whether the session may do that. mu is held.
func (c *Cache) empty(ino rfs.InodeID, open attr.OpenMode, stripes uint32) bool {
	at, d := c.attr(ino)
	if at == nil || !c.files[ino].isOverwritable() || d.shared || d.isGroup() || !c.mayWorkAlone() ||
		c.numbers.next() == 0 || !c.mayFree(at) || !c.service.Has(placement.Version7) {
		return false
	}
	made := &metapb.Made{Inode: c.useNumber()}
	op := &metapb.Create{Parent: uint64(d.attr.Inode), Over: uint64(ino), Open: uint32(open), Made: made, OldStripes: &stripes}
	cmd := &metapb.Command{Time: time.Now().UnixNano(), Op: &metapb.Command_Create{Create: op}}
	c.postpone(cmd, d, d, ino)
	overwrittenFiles.Inc()
	empty := &metapb.Setattr{Size: new(int64(0))}
	at.Resize(empty, cmd.Time)
	at.Set(empty, cmd.Time)
	at.Shared = attr.Shared{Object: rfs.InodeID(made.Inode), Version: (at.Shared.Version + 1) | attr.VersionBytewise}
	at.Filled = attr.Filled{}
	return true
}

// isOverwritable reports whether f is a regular file that no other session has open. None opens it without a recall.
func (f *localFile) isOverwritable() bool {
	return f != nil && f.known && (f.attr.Overwritable || f.private && f.attr.IsRegular())
}

// PrepareOverwrite asks the service for what Overwrite and Empty lack: the directory's delegation, and whether the file is
// overwritable. It reports whether another try is worthwhile.
func (c *Cache) PrepareOverwrite(ctx context.Context, ino rfs.InodeID) bool {
	if c.cfg.SyncNames || !c.service.Has(placement.Version7) {
		return false
	}
	a, err := c.Getattr(ctx, ino, false)
	if err != nil || !a.IsRegular() || a.Nlink == 0 || a.IsLinked() || a.Writers || !c.prepareFree(ctx, &a) {
		return false
	}
	c.mu.Lock()
	d := c.dirs[a.Parent]
	mine := d != nil && !d.shared
	c.mu.Unlock()
	if !mine && !c.wantChanges(ctx, a.Parent, overwriteCost) {
		return false
	}
	c.mu.Lock()
	d, f := c.dirs[a.Parent], c.files[ino]
	switch {
	case d != nil && d.joint != nil: // the next look-ups say which files are overwritable
		c.mu.Unlock()
		c.claimExisting(d)
	case d == nil || f.isOverwritable():
		c.mu.Unlock()
	case !d.listedAlone && d.attr.Size <= maxListed:
		c.mu.Unlock()
		c.listHere(ctx, a.Parent, d)
	default:
		if !d.listedAlone && d.attr.Size <= maxKept {
			c.missed(d)
		}
		c.mu.Unlock()
		_, _, _ = c.askAttr(ctx, ino, &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(ino)}}})
	}
	return true
}

// isMade reports whether a change that makes or empties a file waits for the next report.
func (q *Backlog) isMade(ino rfs.InodeID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.made[ino] != nil
}

// AwaitOverwrite returns when the service knows of a file's last Overwrite or Empty.
func (q *Backlog) AwaitOverwrite(ctx context.Context, ino rfs.InodeID) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.overwrites[ino] != 0 {
		switch {
		case !q.open:
			return rfs.ErrSessionLost
		case q.overwrites[ino] <= q.told:
			return fmt.Errorf("the metadata service refused to overwrite %v: %w", ino, rfs.ErrStale)
		}
		pause.Signal(q.hurry)
		if err := q.awaitNews(ctx); err != nil {
			return err
		}
	}
	return nil
}
