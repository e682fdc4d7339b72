package session

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metapb"
)

// Open records that the session has the file open, and returns its cache mode. It waits until the sessions with
// conflicting caches have flushed them.
func (c *Client) Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	c, err := c.in(ctx, ino)
	if err == nil && mode&attr.OpenWrite != 0 {
		err = c.afterOthers(ctx)
	}
	if err != nil {
		return attr.OpenResult{}, inode("open", ino, err)
	}
	res, err := c.readerOf(ino).Open(ctx, ino, mode)
	if c.number != 0 && (mode&attr.OpenWrite != 0 || fair.Of(ctx).User != 0) { // the client itself opens to regain a lease
		err = c.used(ctx, err)
	}
	return res, inode("open", ino, err)
}

// CloseFile undoes one Open or Create with the same mode and, for a writer, commits spec. The caller must flush its
// cached bytes first, because afterwards other sessions may cache the file, or it may be deleted. The close is batched
// with others, and waits for that batch. The returned attributes are incomplete, but include Size and Change. If mode
// has neither OpenRead nor OpenWrite, CloseFile only commits, and sends the batch at once.
func (c *Client) CloseFile(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode, spec attr.CommitSpec) (attr.Attr, error) {
	c = c.For(ino)
	s := c.sess.Load()
	if c.Session() == 0 || s == nil {
		return attr.Attr{}, inode("close", ino, rfs.ErrSessionLost)
	}
	done := make(chan dircache.Closed, 1)
	c.names.Editor.Close(&metapb.CloseOne{Inode: uint64(ino), Mode: uint32(mode), Commit: c.commitOf(ino, &spec)}, done)
	stays := mode&(attr.OpenRead|attr.OpenWrite) == 0
	if stays {
		c.backlog.Hurry()
	}
	defer trace.WaitFor(ctx, &c.trace.Names).End()
	select {
	case r := <-done:
		if stays {
			c.names.Editor.Committed(ino, r.Attr.Change)
		}
		return r.Attr, inode("close", ino, r.Err)
	case <-s.backlogDone:
		return attr.Attr{}, inode("close", ino, rfs.ErrSessionLost)
	case <-ctx.Done():
		return attr.Attr{}, inode("close", ino, context.Cause(ctx))
	}
}

// Release is CloseFile without a commit. It does not wait for the service.
func (c *Client) Release(ino rfs.InodeID, mode attr.OpenMode) {
	if c.Session() != 0 && !attr.IsSnapshot(ino) {
		c.For(ino).names.Editor.Close(&metapb.CloseOne{Inode: uint64(ino), Mode: uint32(mode)}, nil)
	}
}

// ReleaseWith is CloseFile that does not wait for the service. A recall of the file does.
func (c *Client) ReleaseWith(ino rfs.InodeID, mode attr.OpenMode, spec attr.CommitSpec) {
	if c = c.For(ino); c.Session() != 0 {
		c.names.Editor.Close(&metapb.CloseOne{Inode: uint64(ino), Mode: uint32(mode), Commit: c.commitOf(ino, &spec)}, nil)
	}
}

// Commit reports a writer's size and times, and returns the attributes. If no other session can know the file yet, the
// service hears of the size together with the name; Settle waits for that.
func (c *Client) Commit(ctx context.Context, ino rfs.InodeID, spec attr.CommitSpec) (attr.Attr, error) {
	a, err := c.For(ino).names.Commit(ctx, c.commitOf(ino, &spec))
	if err == nil {
		c.NoteUse(ctx, ino)
	}
	return a, inode("commit", ino, err)
}

// UseRange requests access to a range of a file that other sessions also use. It waits until none of them caches bytes
// in that range, and returns the attributes that a reader of the range must see.
func (c *Client) UseRange(ctx context.Context, ino rfs.InodeID, use attr.RangeUse) (attr.Attr, attr.RangeLease, error) {
	op := &metapb.UseRange{
		Inode: uint64(ino), Range: rangeToPB(use.Range), Write: use.Write, Returned: use.Returned, Through: use.Through, Pages: use.Pages,
		Keep: use.Keep, Change: use.Change, Append: use.Append,
	}
	for _, x := range use.More {
		op.More = append(op.More, rangeToPB(x))
	}
	a, rep, err := c.For(ino).names.UseRange(ctx, op)
	lease := attr.RangeLease{Number: rep.GetRanges().GetNumber(), Through: time.Duration(rep.GetRanges().GetThrough())}
	lease.Keep = rep.GetRanges().GetKeep()
	for _, x := range rep.GetRanges().GetHeld() {
		lease.Held = append(lease.Held, attr.Range{From: x.GetFrom(), To: x.GetTo()})
	}
	return a, lease, inode("use", ino, err)
}

func rangeToPB(x attr.Range) *metapb.Range { return &metapb.Range{From: x.From, To: x.To} }

// ReserveAppend makes the file n bytes longer and returns where they begin.
func (c *Client) ReserveAppend(ctx context.Context, ino rfs.InodeID, n int64) (int64, error) {
	c, err := c.toChange(ctx, ino)
	if err != nil {
		return 0, inode("append to", ino, err)
	}
	rep, err := c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_ReserveAppend{ReserveAppend: &metapb.ReserveAppend{Inode: uint64(ino), N: n}}})
	return rep.GetOffset(), inode("append to", ino, err)
}

// TrimDone says that the truncation recorded with the tag was carried out on the targets.
func (c *Client) TrimDone(ctx context.Context, ino rfs.InodeID, tag rfs.Tag) error {
	c, err := c.in(ctx, ino)
	if err != nil {
		return inode("trim of", ino, err)
	}
	_, err = c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_TrimDone{TrimDone: &metapb.TrimDone{Inode: uint64(ino), Tag: attr.TagToPB(tag)}}})
	return inode("trim of", ino, err)
}

// Openers returns the sessions that have a file open.
func (c *Client) Openers(ctx context.Context, ino rfs.InodeID) ([]attr.Opener, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return nil, inode("openers of", ino, err)
	}
	rep, err := c.names.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_Openers{Openers: &metapb.Openers{Inode: uint64(ino)}}})
	var out []attr.Opener
	for _, o := range rep.GetOpeners() {
		out = append(out, attr.Opener{
			Session: rfs.SessionID(o.GetSession()), Readers: o.GetReaders(), Writers: o.GetWriters(),
			Cache: attr.CacheMode(o.GetCache()), Grant: o.GetGrant(),
		})
	}
	return out, inode("openers of", ino, err)
}

// commitOf returns a Commit without the fields that the cluster's version does not have.
func (c *Client) commitOf(ino rfs.InodeID, spec *attr.CommitSpec) *metapb.Commit {
	p := attr.CommitToPB(ino, spec)
	if p != nil && !c.service.Has(withWrittenCounts) {
		p.Written, p.Stripes = nil, nil
	}
	if p != nil && !c.service.Has(withRuns) {
		p.Run, p.Gaps, p.Unsent, p.Forward = nil, false, 0, false
	}
	if p != nil && !c.service.Has(withUnsynced) {
		p.Unsynced = 0
	}
	return p
}

// Untouched returns the ways in which no other client has used a file after the expiry of since, an earlier session of
// this client that wrote or locked the file. The result is empty if the service cannot tell: the session was evicted,
// the leader has restarted, or the cluster is below version 3.
func (c *Client) Untouched(ctx context.Context, ino rfs.InodeID, since rfs.SessionID) (attr.Uses, error) {
	if attr.IsSnapshot(ino) {
		return attr.AllUses, nil
	}
	m, err := c.Map(ctx, 0)
	if err != nil || !m.Has(withUntouched) {
		return 0, err
	}
	c = c.For(ino) // the earlier session had it open
	rep, err := c.names.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_Untouched{Untouched: &metapb.Untouched{Inode: uint64(ino), Session: uint32(since)}}})
	return attr.Uses(rep.GetUntouched()), inode("ask for the uses of", ino, err)
}
