package attr

import (
	"encoding/binary"
)

// POSIX ACLs. The kernels of the clients obey them. The state machine stores them, and keeps them and the mode
// consistent (acl(5)):
//
//	setxattr   of an access ACL sets the permission bits of the mode. An ACL that says no more than these bits is not
//	           stored
//	chmod      changes the ACL's entries for the owner, for others, and the mask (without a mask, the entry of the
//	           group)
//	create     in a directory with a default ACL gives the new inode that ACL, limited by the requested mode. The
//	           umask counts only without one
//
// An ACL is an extended attribute, in the kernel's format: version 4 (2) | entries x (tag 2 | permissions 2 | id 4),
// little-endian.
const (
	ACLAccess  = "system.posix_acl_access"
	ACLDefault = "system.posix_acl_default"
)

const (
	aclVersion = 2

	ACLUserObj  = 0x01
	ACLUser     = 0x02
	ACLGroupObj = 0x04
	ACLGroup    = 0x08
	ACLMask     = 0x10
	ACLOther    = 0x20
)

// ACLEntry has the permissions of the owner, a user, a group or others, or the mask.
type ACLEntry struct {
	Tag, Perm uint16
	ID        uint32
}

// ACL is a POSIX ACL. nil is none.
type ACL []ACLEntry

// DecodeACL decodes an ACL and reports whether it is valid. An empty ACL is returned as nil.
func DecodeACL(b []byte) (a ACL, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if len(b)%8 != 4 || binary.LittleEndian.Uint32(b) != aclVersion {
		return nil, false
	}
	for b = b[4:]; len(b) > 0; b = b[8:] {
		a = append(a, ACLEntry{binary.LittleEndian.Uint16(b), binary.LittleEndian.Uint16(b[2:]), binary.LittleEndian.Uint32(b[4:])})
	}
	return a, a.valid()
}

// Encode returns the ACL as the kernel reads it.
func (a ACL) Encode() []byte {
	b := binary.LittleEndian.AppendUint32(nil, aclVersion)
	for _, e := range a {
		b = binary.LittleEndian.AppendUint16(b, e.Tag)
		b = binary.LittleEndian.AppendUint16(b, e.Perm)
		b = binary.LittleEndian.AppendUint32(b, e.ID)
	}
	return b
}

// valid reports whether the entries are in order, with one each for the owner, the group and others, and a mask if
// there are named users or groups.
func (a ACL) valid() bool {
	if len(a) == 0 {
		return true
	}
	count, last := map[uint16]int{}, uint16(0)
	for _, e := range a {
		switch e.Tag {
		case ACLUserObj, ACLUser, ACLGroupObj, ACLGroup, ACLMask, ACLOther:
		default:
			return false
		}
		if e.Tag < last || e.Perm > 7 {
			return false
		}
		last = e.Tag
		count[e.Tag]++
	}
	named := count[ACLUser]+count[ACLGroup] > 0
	return count[ACLUserObj] == 1 && count[ACLGroupObj] == 1 && count[ACLOther] == 1 && count[ACLMask] <= 1 && (count[ACLMask] == 1 || !named)
}

// classes returns the entries for the three digits of a mode.
func (a ACL) classes() (classes [3]*ACLEntry) {
	for i := range a {
		switch a[i].Tag {
		case ACLUserObj:
			classes[0] = &a[i]
		case ACLGroupObj, ACLMask: // the mask follows the group, and replaces it
			classes[1] = &a[i]
		case ACLOther:
			classes[2] = &a[i]
		}
	}
	return classes
}

// IsMode reports whether the ACL says no more than the permission bits of a mode.
func (a ACL) IsMode() bool { return len(a) == 3 }

// Mode returns the permission bits that follow from the ACL.
func (a ACL) Mode() (mode uint32) {
	for _, e := range a.classes() {
		mode = mode<<3 | uint32(e.Perm)
	}
	return mode
}

// Chmod sets the ACL's entries from the permission bits of a mode.
func (a ACL) Chmod(mode uint32) {
	for i, e := range a.classes() {
		e.Perm = uint16(mode>>(6-3*i)) & 7
	}
}
