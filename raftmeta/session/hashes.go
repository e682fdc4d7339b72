package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/metapb"
)

// StampHashes returns the attributes and stamps of files or directories that are about to be hashed
// (metapb.StampHashes).
func (c *Client) StampHashes(ctx context.Context, op *metapb.StampHashes) ([]*metapb.Response, error) {
	var all []*metapb.Response
	err := eachRun(ctx, c, op.GetInodes(), func(ino uint64) uint64 { return ino }, func(g *Client, some []uint64) error {
		rep, err := g.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_StampHashes{StampHashes: &metapb.StampHashes{Inodes: some}}})
		all = append(all, rep.GetBatch()...)
		return err
	})
	return all, failed(err, "stamp %d inodes", len(op.GetInodes()))
}

// RecordHashes records the hashes whose stamps still hold.
func (c *Client) RecordHashes(ctx context.Context, op *metapb.RecordHashes) error {
	err := eachRun(ctx, c, op.GetAll(), (*metapb.Recorded).GetInode, func(g *Client, some []*metapb.Recorded) error {
		_, err := g.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_RecordHashes{RecordHashes: &metapb.RecordHashes{All: some}}})
		return err
	})
	return failed(err, "record %d hashes", len(op.GetAll()))
}

// eachRun calls do, in order, for each run of items whose inodes lie in one Raft group.
func eachRun[T any](ctx context.Context, c *Client, all []T, inodeOf func(T) uint64, do func(*Client, []T) error) error {
	run, first := c, 0
	for i, x := range all {
		g, err := c.in(ctx, rfs.InodeID(inodeOf(x)))
		if err == nil && g != run && i > 0 {
			err, first = do(run, all[first:i]), i
		}
		if run = g; err != nil {
			return err
		}
	}
	return do(run, all[first:])
}

// afterBacklog flushes the backlog and then sends a command, so that the service knows all files that this session has
// created or overwritten locally.
func (c *Client) afterBacklog(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	if err := c.backlog.Flush(ctx); err != nil {
		return nil, err
	}
	return c.service.Command(ctx, cmd)
}

// Leaves returns the leaves that were last recorded for a span of a file, if any, and their stamp.
func (c *Client) Leaves(ctx context.Context, ino rfs.InodeID, span int) (leaves []byte, stamp uint64, err error) {
	if c, err = c.in(ctx, ino); err != nil {
		return nil, 0, inode("get the leaves of", ino, err)
	}
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_GetLeaves{GetLeaves: &metapb.GetLeaves{Inode: uint64(ino), Span: uint32(span)}}}, 32<<10)
	return rep.GetValue(), uint64(rep.GetOffset()), inode("get the leaves of", ino, err)
}
