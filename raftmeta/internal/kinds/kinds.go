// Package kinds sorts requests for the queues of replicas and clients, which must agree on what may wait behind what.
package kinds

import (
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// IsListing reports whether a query reads many names or inodes.
func IsListing(q *metapb.Query) bool {
	return q.GetReaddir() != nil || q.GetSubtree() != nil || q.GetQueries() != nil || q.GetListTree() != nil
}

// IsOnName reports whether a request looks up, lists or changes names. A client may answer a recall while such a
// request waits. It has to await its calls on the recalled file.
func IsOnName(m *metapb.Request) bool {
	q := m.GetQuery()
	return q.GetLookup() != nil || IsListing(q) || len(attr.Subjects(m.GetCommand())[0].Name) > 0
}

// CountsAsOp reports whether `rfs job limit` applies to a request. Those that finish a call or manage grants are free,
// because other users may wait for them.
func CountsAsOp(m *metapb.Request) bool {
	switch op := m.GetCommand().GetOp().(type) {
	case nil:
		q := m.GetQuery()
		return q.GetLookup() != nil || attr.IsPlainRead(q) && q.GetGetExtents() == nil
	case *metapb.Command_Lock:
		return attr.LockType(op.Lock.GetSpec().GetType()) != attr.Unlock
	case *metapb.Command_Batch, *metapb.Command_Close, *metapb.Command_Commit, *metapb.Command_Settle,
		*metapb.Command_RecallDone, *metapb.Command_TrimDone, *metapb.Command_Reserve, *metapb.Command_Unshare,
		*metapb.Command_Delegate, *metapb.Command_Adopt:
		return false
	}
	return m.GetCommand().GetSession() != 0
}
