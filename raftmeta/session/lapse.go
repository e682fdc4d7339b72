package session

import (
	"context"
	"maps"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Untouched returns the uses that no other client has made of a file since an earlier session of this client expired, which wrote
// or locked it. There are none if the service does not know: the session was evicted, the leader has restarted since, or
// the cluster is below version 3.
func (c *Client) Untouched(ctx context.Context, ino rfs.InodeID, since rfs.SessionID) (attr.Uses, error) {
	m, err := c.Map(ctx, 0)
	if err != nil || !m.Has(placement.Version3) {
		return 0, err
	}
	rep, err := c.queryInode(ctx, ino, &metapb.Query{Op: &metapb.Query_Untouched{Untouched: &metapb.Untouched{Inode: uint64(ino), Session: uint32(since)}}})
	return attr.Uses(rep.GetUntouched()), inode("ask for the uses of", ino, err)
}

// Unreported returns the directories and files with changes that the last session had made, and the service may lack. The list is
// whole between CloseSession and the next OpenSession.
func (c *Client) Unreported() []rfs.InodeID {
	c.backlog.mu.Lock()
	defer c.backlog.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(c.backlog.lost)), func(ino rfs.InodeID) bool { return ino == 0 })
}
