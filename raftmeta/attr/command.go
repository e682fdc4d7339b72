package attr

import (
	"slices"

	"rfs/raftmeta/metapb"
)

// Subject is an inode that a command reads or changes or, with a name, that name in a directory.
type Subject struct {
	Inode uint64 // 0: none
	Name  []byte
}

// Subjects returns the inodes and names that a client's command reads or changes.
func Subjects(cmd *metapb.Command) (p [2]Subject) {
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Create:
		p[0] = Subject{op.Create.GetParent(), op.Create.GetName()}
	case *metapb.Command_Mknod:
		p[0] = Subject{op.Mknod.GetParent(), op.Mknod.GetName()}
	case *metapb.Command_Link:
		p = [...]Subject{{op.Link.GetParent(), op.Link.GetName()}, {op.Link.GetInode(), nil}}
	case *metapb.Command_Unlink:
		p[0] = Subject{op.Unlink.GetParent(), op.Unlink.GetName()}
	case *metapb.Command_Rename:
		p = [...]Subject{{op.Rename.GetParent(), op.Rename.GetName()}, {op.Rename.GetNewParent(), op.Rename.GetNewName()}}
	case *metapb.Command_Setattr:
		p[0].Inode = op.Setattr.GetInode()
	case *metapb.Command_Setxattr:
		p[0].Inode = op.Setxattr.GetInode()
	case *metapb.Command_Removexattr:
		p[0].Inode = op.Removexattr.GetInode()
	case *metapb.Command_SetLayout:
		p[0].Inode = op.SetLayout.GetInode()
	case *metapb.Command_SetQuota:
		p[0].Inode = op.SetQuota.GetInode()
	case *metapb.Command_Open:
		p[0].Inode = op.Open.GetInode()
	case *metapb.Command_Commit:
		p[0].Inode = op.Commit.GetInode()
	case *metapb.Command_ReserveAppend:
		p[0].Inode = op.ReserveAppend.GetInode()
	case *metapb.Command_TrimDone:
		p[0].Inode = op.TrimDone.GetInode()
	case *metapb.Command_NoteLoss:
		if op.NoteLoss.GetResend() == 0 {
			p[0].Inode = op.NoteLoss.GetInode()
		}
	case *metapb.Command_Unshare:
		p[0].Inode = op.Unshare.GetInode()
	case *metapb.Command_Clone:
		if p[0].Inode = op.Clone.GetInode(); op.Clone.GetSnapshot() == 0 {
			p[1].Inode = op.Clone.GetSource()
		}
	case *metapb.Command_Publish:
		p[0].Inode = op.Publish.GetDir()
	case *metapb.Command_Lock:
		p[0].Inode = op.Lock.GetInode()
	case *metapb.Command_Repair:
		p = [...]Subject{{op.Repair.GetDir(), op.Repair.GetName()}, {op.Repair.GetInode(), nil}}
	case *metapb.Command_Delegate:
		p[0].Inode = op.Delegate.GetInode()
	}
	return p
}

// IsPlainRead reports whether a query needs nothing but the replicated state, so that a follower can answer it.
func IsPlainRead(q *metapb.Query) bool {
	switch op := q.GetOp().(type) {
	case *metapb.Query_Lookup:
		return !op.Lookup.GetClaim()
	case *metapb.Query_Queries:
		return !slices.ContainsFunc(op.Queries.GetAll(), func(q *metapb.Query) bool {
			return q.GetQueries() != nil || q.GetListTree() != nil || !IsPlainRead(q)
		})
	case *metapb.Query_ListTree:
		return true
	case *metapb.Query_Subtree:
		return op.Subtree.GetScan() != nil || op.Subtree.GetDiff() != nil
	case *metapb.Query_Getattr, *metapb.Query_Readdir, *metapb.Query_Readlink, *metapb.Query_Getxattr, *metapb.Query_Listxattr, *metapb.Query_GetExtents:
		return true
	}
	return false
}
