package permit

import (
	"slices"

	"golang.org/x/sys/unix"

	"rfs/raftmeta/attr"
)

// Access is the owner, the group and the permissions of a file.
type Access struct {
	UID, GID uint32
	ACL      attr.ACL // has just three entries if it is equivalent to a mode
}

// Replacing returns the owner and the permissions for a new file with which the caller replaces old. acl is the old
// file's ACL or nil, and gid is the group that the new file was created with.
//
// The permissions carry over, and so do the owner and the group where chown(2) would allow that. If the group
// changes, the new group gets no more permissions than everybody had before.
func (c *Caller) Replacing(old *attr.Attr, acl attr.ACL, gid uint32) Access {
	a := Access{c.UID, old.GID, slices.Clone(acl)}
	if acl == nil {
		const noID = ^uint32(0)
		a.ACL = attr.ACL{{Tag: attr.ACLUserObj, ID: noID}, {Tag: attr.ACLGroupObj, ID: noID}, {Tag: attr.ACLOther, ID: noID}}
		a.ACL.Chmod(old.Mode)
	}
	if c.capable(unix.CAP_CHOWN, old) {
		a.UID = old.UID
	} else if gid != old.GID && !c.InGroup(old.GID) {
		group := slices.IndexFunc(a.ACL, func(e attr.ACLEntry) bool { return e.Tag == attr.ACLGroupObj })
		a.GID = gid
		a.ACL[group].Perm &= uint16(old.Mode & 7)
	}
	return a
}
