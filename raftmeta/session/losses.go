package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/metapb"
)

// Loss returns what the service knows about the lost writes of a file. It first sends note, unless that is nil. It
// needs cluster version 9.
func (c *Client) Loss(ctx context.Context, ino rfs.InodeID, note *metapb.NoteLoss) (*metapb.Loss, error) {
	c, err := c.in(ctx, ino)
	var rep *metapb.Response
	switch {
	case err != nil:
	case note == nil:
		op := &metapb.Query_GetLoss{GetLoss: &metapb.GetLoss{Inode: uint64(ino)}}
		rep, err = c.names.Query(ctx, ino, &metapb.Query{Op: op})
	default:
		note.Inode = uint64(ino)
		if err = c.backlog.Flush(ctx, ino); err == nil {
			rep, err = c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_NoteLoss{NoteLoss: note}})
		}
	}
	return rep.GetLoss(), inode("lost writes of", ino, err)
}
