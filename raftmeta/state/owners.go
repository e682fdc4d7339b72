package state

import (
	"math"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Users and groups. Each has an account that counts its inodes anywhere in the file system. This accounting starts
// when the first quota is set for any user or group. Existing inodes are then counted in the order of their numbers,
// in steps that the leader proposes:
//
//	inode   1 ........ counted | counted+1 .........
//	        in its accounts    | not yet, whatever happens to it
//
// So an inode's number tells whether it has been counted, and a single pass covers all users and groups.

// owners records how far the inodes have been counted for their users and groups.
type owners struct {
	limited uint64      // Raft index of the last change to a user or group quota; 0: nothing is counted
	counted rfs.InodeID // all inodes up to this number have been counted
}

const allInodes = rfs.InodeID(math.MaxUint64)

func (o *owners) isCounting() bool { return o.limited > 0 && o.counted < allInodes }

func (ac *accounts) putOwners(t *Tx, o owners) {
	ac.owners = o
	t.set(keyOf(t.half, kOwners), encodeNumbers(o.limited, uint64(o.counted)))
}

func (ac *accounts) loadOwners(_, v []byte) error {
	d := codec.NewDecoder(v)
	ac.owners = owners{d.U64(), rfs.InodeID(d.U64())}
	return d.End("count of users and groups")
}

func (ac *accounts) setOwnerQuota(t *Tx, id rfs.InodeID, op *metapb.SetQuota) *metapb.Response {
	limit, a := attr.QuotaFromPB(op.GetLimit()), ac.byID[id]
	switch {
	case limit.Bytes < 0 || limit.Files < 0 || uint64(id)&(1<<48-1) > math.MaxUint32:
		return badQuota(limit.Bytes, limit.Files)
	case op.GetRemove() && (a == nil || a.limit == (attr.Quota{})):
		return metapb.Refuse(wire.StatusNotFound, "%s has no quota", attr.NameAccount(id))
	case op.GetRemove():
		limit = attr.Quota{}
	}
	ac.addUsed(id, attr.Quota{})
	ac.byID[id].setLimit(limit)
	ac.putOwners(t, owners{t.index, ac.owners.counted})
	t.effects.Queued = true
	return &metapb.Response{}
}

// countOwners counts the next inodes for their users and groups.
func (ac *accounts) countOwners(t *Tx) {
	if !ac.owners.isCounting() {
		return
	}
	o, budget := ac.owners, countStep
	o.counted = allInodes
	t.fail(t.nodes(ac.owners.counted+1, allInodes, func(n *Inode) (bool, error) {
		if budget == 0 {
			o.counted = n.Inode - 1
			return false, nil
		}
		if budget--; n.Inode == rfs.RootInode && ac.cluster.groups.self != nil { // it only holds the group's tops
			return true, nil
		}
		for _, id := range n.counted.by[1:] {
			ac.addUsed(id, n.counted.amount)
		}
		return true, nil
	}))
	ac.putOwners(t, o)
}

// mayGive checks whether an inode fits the quotas of its new user and group.
func (ac *accounts) mayGive(t *Tx, n *Inode, op *metapb.Setattr) *metapb.Response {
	given := n.Attr
	given.Set(op, 0)
	has := n.Accounts()
	for i, id := range given.Accounts() {
		if id == has[i] {
			continue
		}
		if no := ac.allows(t, id, n.Counts()); no != nil {
			return no
		}
	}
	return nil
}

// OwnersLimited returns the Raft index of the last change of a quota of a user or group, 0 if there never was one.
func (ac *accounts) OwnersLimited() uint64 {
	ac.mu.RLock()
	defer ac.mu.RUnlock()
	return ac.owners.limited
}
