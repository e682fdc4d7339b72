package session

import (
	"context"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

func openResult(rep *metapb.Response) attr.OpenResult {
	o := rep.GetOpen()
	return attr.OpenResult{Attr: attr.FromPB(rep.GetAttr()), Cache: attr.CacheMode(o.GetCache()), Grant: o.GetGrant(), Created: o.GetCreated()}
}

// Open records that the session has the file open, and says what it may cache.
// It returns when the sessions that must cache less have flushed.
func (c *Client) Open(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode) (attr.OpenResult, error) {
	cmd := &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(ino), Mode: uint32(mode)}}}
	if res, ok := c.openHere(cmd); ok {
		return res, nil
	}
	c.names.beginOpen(ino)
	rep, err := c.sessionCommand(ctx, cmd)
	c.names.endOpen(ino, rep, err)
	res := openResult(rep)
	if mode == attr.OpenRead {
		c.sawLinked(ctx, &res.Attr)
	}
	return res, inode("open", ino, err)
}

// CloseFile commits spec, which only writers have, and undoes one Open or Create with the same mode. The caller writes its cached bytes before:
// afterwards other sessions may cache the file, or it may be deleted. The close shares a command with others, and waits
// a moment for them. Of the attributes, CloseFile returns Size and Change.
func (c *Client) CloseFile(ctx context.Context, ino rfs.InodeID, mode attr.OpenMode, spec attr.CommitSpec) (attr.Attr, error) {
	s := c.session()
	if c.Session() == 0 {
		return attr.Attr{}, inode("close", ino, rfs.ErrSessionLost)
	}
	done := make(chan closeAnswer, 1)
	c.closeLater(&metapb.CloseOne{Inode: uint64(ino), Mode: uint32(mode), Commit: c.commitOf(ino, &spec)}, done)
	select {
	case r := <-done:
		return r.attr, inode("close", ino, r.err)
	case <-s.backlogDone:
		return attr.Attr{}, inode("close", ino, rfs.ErrSessionLost)
	case <-ctx.Done():
		return attr.Attr{}, inode("close", ino, context.Cause(ctx))
	}
}

// Release is CloseFile without a commit. It does not wait for the service.
func (c *Client) Release(ino rfs.InodeID, mode attr.OpenMode) {
	if c.Session() != 0 {
		c.closeLater(&metapb.CloseOne{Inode: uint64(ino), Mode: uint32(mode)}, nil)
	}
}

// Commit reports a writer's size and times, and returns the attributes. If no other session can know the file yet, the
// service hears of the size together with the name; Settle waits for that.
func (c *Client) Commit(ctx context.Context, ino rfs.InodeID, spec attr.CommitSpec) (attr.Attr, error) {
	if spec.Place != nil && spec.Place.Pack == 0 {
		unpackedFiles.Inc()
	}
	op := c.commitOf(ino, &spec)
	if a, ok := c.commitHere(op); ok {
		return a, nil
	}
	rep, err := c.sessionCommand(ctx, &metapb.Command{Op: &metapb.Command_Commit{Commit: op}})
	a := attr.FromPB(rep.GetAttr())
	a.Regain = rep.GetOpen() != nil
	return a, inode("commit", ino, err)
}

// UseRange asks for the use of a range of a file that other sessions use, too. It returns when none of them keeps bytes there, with the attributes
// that a reader of the range must see.
func (c *Client) UseRange(ctx context.Context, ino rfs.InodeID, use attr.RangeUse) (attr.Attr, attr.RangeLease, error) {
	op := &metapb.UseRange{
		Inode: uint64(ino), Range: rangeToPB(use.Range), Write: use.Write, Returned: use.Returned, Through: use.Through, Pages: use.Pages,
	}
	for _, x := range use.More {
		op.More = append(op.More, rangeToPB(x))
	}
	q := c.names.beginQuestion(spot{inode: ino})
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_UseRange{UseRange: op}})
	a := attr.FromPB(rep.GetAttr())
	c.recordAnswer(q, &a, err)
	a.Regain = rep.GetOpen() != nil
	lease := attr.RangeLease{Number: rep.GetRanges().GetNumber(), Through: time.Duration(rep.GetRanges().GetThrough())}
	for _, x := range rep.GetRanges().GetHeld() {
		lease.Held = append(lease.Held, attr.Range{From: x.GetFrom(), To: x.GetTo()})
	}
	return a, lease, inode("use", ino, err)
}

func rangeToPB(x attr.Range) *metapb.Range { return &metapb.Range{From: x.From, To: x.To} }

// ReserveAppend makes the file n bytes longer and returns where they begin.
func (c *Client) ReserveAppend(ctx context.Context, ino rfs.InodeID, n int64) (int64, error) {
	rep, err := c.sessionCommand(ctx, &metapb.Command{Op: &metapb.Command_ReserveAppend{ReserveAppend: &metapb.ReserveAppend{Inode: uint64(ino), N: n}}})
	return rep.GetOffset(), inode("append to", ino, err)
}

// TrimDone says that the truncation recorded with the tag was carried out on the targets.
func (c *Client) TrimDone(ctx context.Context, ino rfs.InodeID, tag rfs.Tag) error {
	_, err := c.sessionCommand(ctx, &metapb.Command{Op: &metapb.Command_TrimDone{TrimDone: &metapb.TrimDone{Inode: uint64(ino), Tag: attr.TagToPB(tag)}}})
	return inode("trim of", ino, err)
}

// Openers returns the sessions that have a file open.
func (c *Client) Openers(ctx context.Context, ino rfs.InodeID) ([]attr.Opener, error) {
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_Openers{Openers: &metapb.Openers{Inode: uint64(ino)}}})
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
	if p != nil && !c.countsHoles() {
		p.Written, p.Stripes = nil, nil
	}
	if m := c.CachedMap(); p != nil && (m == nil || !m.Has(placement.Version3)) {
		p.Run, p.Gaps, p.Unsent = nil, false, 0
	}
	return p
}

func (c *Client) countsHoles() bool {
	m := c.CachedMap()
	return m != nil && m.Has(placement.Version2)
}
