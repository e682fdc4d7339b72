package dircache

import (
	"context"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A small file that a program opens with O_TRUNC takes the way of a new one (pack.go), if the targets have no shards under its own number and nobody has
// it open (attr.Attr.Overwritable). Its Create names the old file, and a reserved inode number stands for its pack.
//
// One thing differs. The service deletes the shards of a new file that it never heard of, but those of an old one would stay, and appear in it later.
// So such shards follow the Create (AwaitOverwrite). If the file was closed, the changes after the Create wait for these shards.

// overwriteCost is how many commands the service needs to overwrite a file.
const overwriteCost = 3

// Overwrite empties and opens a file without the service, and returns the number for its pack. That is 0 if the file has to be opened like others.
func (c *Cache) Overwrite(ino rfs.InodeID, mode attr.OpenMode) (res attr.OpenResult, number rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at, d := c.attr(ino)
	if at == nil || !at.Overwritable || d.shared || d.isGroup() || c.opens.has(ino) || c.backlog.concerns(ino) || !c.mayWorkAlone() ||
		c.numbers.next() == 0 || !c.mayFree(at) || !c.service.Has(placement.Version3) {
		return res, 0
	}
	op := &metapb.Create{Parent: uint64(d.attr.Inode), Over: uint64(ino), Open: uint32(mode), Made: &metapb.Made{Inode: c.useNumber()}}
	cmd := &metapb.Command{Time: time.Now().UnixNano(), Op: &metapb.Command_Create{Create: op}}
	c.postpone(cmd, d, d, ino)
	overwrittenFiles.Inc()
	empty := &metapb.Setattr{Size: new(int64(0))}
	at.Resize(empty, cmd.Time)
	at.Set(empty, cmd.Time)
	f := c.files[ino]
	f.private, f.writers = true, 1
	c.opens.told[ino]++
	return attr.OpenResult{Attr: *at, Cache: attr.CacheReadWrite, Grant: c.opens.newest}, rfs.InodeID(op.Made.Inode)
}

// PrepareOverwrite asks the service for what Overwrite lacks, if the file is in a pack: the directory's delegation, and whether the file is
// overwritable. It reports whether another try is worthwhile.
func (c *Cache) PrepareOverwrite(ctx context.Context, ino rfs.InodeID) bool {
	if c.cfg.SyncNames || !c.service.Has(placement.Version3) {
		return false
	}
	a, err := c.Getattr(ctx, ino, false)
	if err != nil || a.Place.Pack == 0 || a.IsLinked() || a.Writers || !c.prepareFree(ctx, &a) {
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
	case d == nil || f != nil && (f.attr.Overwritable || f.changed) || c.opens.has(ino):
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

// concerns reports whether the service may lack a change of an inode.
func (q *Backlog) concerns(ino rfs.InodeID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.last[ino] != 0
}

// AwaitOverwrite returns when the service knows of a file's last Overwrite. The file will not go into a pack.
func (q *Backlog) AwaitOverwrite(ctx context.Context, ino rfs.InodeID) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if m := q.made[ino]; m != nil {
		m.awaited = true
	}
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
