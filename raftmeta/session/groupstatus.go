package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// BordersInto asks the leader of c's group for the names that lead from there into other groups. The result has an
// element for each of these, in their order.
func (c *Client) BordersInto(ctx context.Context, groups []uint32) ([]attr.Borders, error) {
	rep, err := c.admin(ctx, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{Leader: true, BordersInto: groups}}})
	if err == nil && len(rep.GetReplica().GetBorders()) != len(groups) {
		err = rfs.ErrUnsupported
	}
	if err != nil {
		return nil, failed(err, "list the borders of metadata group %d", c.number)
	}
	all := make([]attr.Borders, len(groups))
	for i, b := range rep.GetReplica().GetBorders() {
		all[i].Count = int(b.GetCount())
		for _, x := range b.GetNamed() {
			all[i].Named = append(all[i].Named, attr.Border{Dir: rfs.InodeID(x.GetDir()), Name: string(x.GetName())})
		}
	}
	return all, nil
}
