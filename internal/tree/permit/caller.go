// Package permit checks modes, ACLs and sticky bits as Linux does, for requests that the kernel has not checked.
// Mounts use it for the commands of users, and replicas for all that these commands reach below a directory.
//
// The checks follow generic_permission, posix_acl_permission and check_sticky of Linux.
package permit

import "rfs/raftmeta/metapb"

// A Caller has the ids by which a thread accesses files, as the mount's user namespace numbers them.
type Caller struct {
	UID, GID uint32
	Groups   []uint32
	Caps     uint64 // effective, in the thread's own user namespace
	// UIDs and GIDs are the ids that the thread's user namespace maps; nil means all. Capabilities apply only to
	// files whose owner and group are mapped.
	UIDs, GIDs IDMap
}

// An IDMap has three numbers for each range of ids of a user namespace: the first inside, the first outside, and how
// many.
type IDMap []uint32

func (m IDMap) has(id uint32) bool {
	for r := m; len(r) >= 3; r = r[3:] {
		if id >= r[1] && id-r[1] < r[2] {
			return true
		}
	}
	return m == nil
}

// ToPB returns the caller for a request to the metadata service.
func (c *Caller) ToPB() *metapb.Caller {
	ids := func(m IDMap) *metapb.IDMap {
		if m == nil {
			return nil
		}
		return &metapb.IDMap{Ranges: m}
	}
	return &metapb.Caller{Uid: c.UID, Gid: c.GID, Groups: c.Groups, Caps: c.Caps, Uids: ids(c.UIDs), Gids: ids(c.GIDs)}
}

// FromPB is the inverse of ToPB. A request without a caller is root's.
func FromPB(p *metapb.Caller) *Caller {
	if p == nil {
		return &Caller{Caps: ^uint64(0)}
	}
	ids := func(m *metapb.IDMap) IDMap {
		if m == nil {
			return nil
		}
		return append(IDMap{}, m.GetRanges()...)
	}
	return &Caller{UID: p.GetUid(), GID: p.GetGid(), Groups: p.GetGroups(), Caps: p.GetCaps(), UIDs: ids(p.GetUids()), GIDs: ids(p.GetGids())}
}
