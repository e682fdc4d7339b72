// Package permit checks modes, ACLs and sticky bits as Linux does, for requests that the kernel has not checked.
// Mounts use it for users' commands, and replicas for everything that these commands access below a directory.
//
// The checks follow generic_permission, posix_acl_permission and check_sticky of Linux.
package permit

import "rfs/raftmeta/metapb"

// A Caller holds the credentials with which a thread accesses files. Its ids are in the mount's user namespace.
type Caller struct {
	UID, GID uint32
	Groups   []uint32
	Caps     uint64 // the effective capabilities, in the thread's own user namespace
	// UIDs and GIDs are the ids that the thread's user namespace maps; nil means all. Capabilities apply only to
	// files whose owner and group are mapped.
	UIDs, GIDs IDMap
}

// An IDMap lists the id ranges of a user namespace as triples: the first id inside, the first id outside, and the
// length.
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

// FromPB is the inverse of ToPB. A request without a caller has root's privileges.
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
