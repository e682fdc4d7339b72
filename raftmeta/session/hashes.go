package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/metapb"
)

// StampHashes returns the attributes and stamps of files or directories that are about to be hashed
// (metapb.StampHashes).
func (c *Client) StampHashes(ctx context.Context, op *metapb.StampHashes) ([]*metapb.Response, error) {
	rep, err := c.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_StampHashes{StampHashes: op}})
	return rep.GetBatch(), failed(err, "stamp %d inodes", len(op.GetInodes()))
}

// RecordHashes records the hashes whose stamps still hold.
func (c *Client) RecordHashes(ctx context.Context, op *metapb.RecordHashes) error {
	_, err := c.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_RecordHashes{RecordHashes: op}})
	return failed(err, "record %d hashes", len(op.GetAll()))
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
