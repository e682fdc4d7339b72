package permit

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
)

// Permissions, as in a digit of a mode.
const (
	Read   = 4
	Write  = 2
	Search = 1 // for a file, this bit means execute
)

// Xattrs reads extended attributes, which is where ACLs are stored.
type Xattrs interface {
	Getxattr(ctx context.Context, ino rfs.InodeID, name string) ([]byte, error)
}

// May returns rfs.ErrAccess unless the caller has all the permissions in want for the inode.
func (c *Caller) May(ctx context.Context, x Xattrs, a *attr.Attr, want uint32) error {
	if c.overrides(a, want) {
		return nil
	}
	has := a.Mode
	if c.UID == a.UID {
		return grant(has>>6, want)
	}
	acl, err := aclOf(ctx, x, a)
	if err != nil {
		return err
	}
	if acl != nil {
		return c.mayByACL(a, acl, want)
	}
	if c.InGroup(a.GID) {
		has >>= 3
	}
	return grant(has, want)
}

func grant(has, want uint32) error {
	if has&want != want {
		return rfs.ErrAccess
	}
	return nil
}

// aclOf returns the effective ACL of an inode, or nil. Like Linux, it ignores an ACL whose mask is empty.
func aclOf(ctx context.Context, x Xattrs, a *attr.Attr) (attr.ACL, error) {
	if !a.ACL || a.Mode&0o070 == 0 {
		return nil, nil
	}
	b, err := x.Getxattr(ctx, a.Inode, attr.ACLAccess)
	if err != nil && !errors.Is(err, rfs.ErrNoAttr) { // it may have a default ACL only
		return nil, err
	}
	acl, ok := attr.DecodeACL(b)
	if !ok {
		return nil, rfs.ErrAccess
	}
	return acl, nil
}

// mayByACL is May for a caller that is not the owner. A single ACL entry must grant all the wanted permissions.
func (c *Caller) mayByACL(a *attr.Attr, acl attr.ACL, want uint32) error {
	mask, inGroup := a.Mode>>3, false
	for _, e := range acl {
		has := uint32(e.Perm) & mask
		switch {
		case e.Tag == attr.ACLUser && e.ID == c.UID:
			return grant(has, want)
		case e.Tag == attr.ACLGroupObj && c.InGroup(a.GID), e.Tag == attr.ACLGroup && c.InGroup(e.ID):
			if inGroup = true; grant(has, want) == nil {
				return nil
			}
		}
	}
	if inGroup {
		return rfs.ErrAccess
	}
	return grant(a.Mode, want)
}

// overrides reports whether a capability gives the caller the permissions.
func (c *Caller) overrides(a *attr.Attr, want uint32) bool {
	onlyReads := want == Read || a.IsDir() && want&Write == 0
	notProgram := !a.IsDir() && a.Mode&0o111 == 0
	return onlyReads && c.capable(unix.CAP_DAC_READ_SEARCH, a) || (want&Search == 0 || !notProgram) && c.capable(unix.CAP_DAC_OVERRIDE, a)
}

func (c *Caller) capable(capability int, a *attr.Attr) bool {
	return c.Caps&(1<<capability) != 0 && c.UIDs.has(a.UID) && c.GIDs.has(a.GID)
}

// PassesSticky reports whether the sticky bit of a directory, if it has one, lets the caller remove or rename an
// inode in it.
func (c *Caller) PassesSticky(dir, a *attr.Attr) bool {
	return dir.Mode&unix.S_ISVTX == 0 || c.UID == dir.UID || c.ActsAsOwner(a)
}

// ActsAsOwner reports whether the caller may do what the owner of an inode may, such as to change its mode.
func (c *Caller) ActsAsOwner(a *attr.Attr) bool {
	return c.UID == a.UID || c.capable(unix.CAP_FOWNER, a)
}

// InGroup reports whether the caller belongs to a group.
func (c *Caller) InGroup(gid uint32) bool { return c.GID == gid || slices.Contains(c.Groups, gid) }

// Owns reports whether the caller owns an inode, or has a capability to read the files of all users.
func (c *Caller) Owns(a *attr.Attr) bool {
	return c.UID == a.UID || c.UIDs == nil && c.GIDs == nil && c.overrides(a, Read)
}

// AnyoneMay is like May for an unknown caller. It succeeds if everyone who has the permissions in had also has those
// in want.
func AnyoneMay(ctx context.Context, x Xattrs, a *attr.Attr, had, want uint32) error {
	acl, err := aclOf(ctx, x, a)
	if err != nil {
		return err
	}
	classes := []uint32{a.Mode >> 6, a.Mode >> 3, a.Mode}
	for _, e := range acl {
		if e.Tag == attr.ACLUser || e.Tag == attr.ACLGroupObj || e.Tag == attr.ACLGroup {
			classes = append(classes, uint32(e.Perm)&(a.Mode>>3))
		}
	}
	classes = slices.DeleteFunc(classes, func(has uint32) bool { return has&had != had })
	if slices.ContainsFunc(classes, func(has uint32) bool { return has&want != want }) {
		return rfs.ErrAccess
	}
	return nil
}
