package state

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// isACL reports whether an extended attribute is a POSIX ACL. In a cluster of version 1, none is.
func (ns *names) isACL(name []byte) bool {
	return (string(name) == attr.ACLAccess || string(name) == attr.ACLDefault) && ns.cluster.has(placement.Version2)
}

// putACL stores an ACL, or removes it if it is nil, and notes whether the inode has any.
func (t *Tx) putACL(n *Inode, name string, a attr.ACL) {
	k, other := keyOf(t.half, kXattr).ino(n.Inode).bytes([]byte(name)), attr.ACLDefault
	if name == attr.ACLDefault {
		other = attr.ACLAccess
	}
	if a == nil {
		t.del(k)
		n.ACL = !n.plain && t.read(keyOf(t.half, kXattr).ino(n.Inode).bytes([]byte(other))) != nil
		return
	}
	t.set(k, a.Encode())
	n.plain, n.ACL = false, true
}

// acl returns an ACL, nil if there is none. While the cluster had version 1, any bytes could be stored as one.
func (t *Tx) acl(ino rfs.InodeID, name string) attr.ACL {
	if a, ok := attr.DecodeACL(t.read(keyOf(t.half, kXattr).ino(ino).bytes([]byte(name)))); ok {
		return a
	}
	return nil
}

// setACL is setxattr of an ACL.
func (t *Tx) setACL(n *Inode, name string, value []byte) wire.Status {
	a, ok := attr.DecodeACL(value)
	switch {
	case !ok:
		return wire.StatusInvalid
	case name == attr.ACLDefault && !n.IsDir() && a != nil:
		return wire.StatusPermission
	case name == attr.ACLAccess && a != nil:
		n.Mode = n.Mode&^attr.Permissions | a.Mode()
		if a.IsMode() {
			a = nil
		}
	}
	t.putACL(n, name, a)
	return wire.StatusOK
}

// chmodACL updates the access ACL after the mode has changed.
func (t *Tx) chmodACL(n *Inode) {
	if !n.ACL {
		return
	}
	if a := t.acl(n.Inode, attr.ACLAccess); a != nil {
		a.Chmod(n.Mode)
		t.putACL(n, attr.ACLAccess, a)
	}
}

// inherit sets the permissions of a new inode in dir: by the default ACL of dir or, without one, by the umask.
func (t *Tx) inherit(dir, n *Inode, umask uint32) {
	if n.Type() == attr.TypeLink {
		return
	}
	t.inheritFrom(t.defaultACL(dir), n, umask)
}

func (t *Tx) defaultACL(dir *Inode) attr.ACL {
	if !dir.ACL {
		return nil
	}
	return t.acl(dir.Inode, attr.ACLDefault)
}

func (t *Tx) inheritFrom(def attr.ACL, n *Inode, umask uint32) {
	if def == nil {
		n.Mode &^= umask & attr.Permissions
		return
	}
	if n.IsDir() {
		t.putACL(n, attr.ACLDefault, def)
	}
	n.Mode &= ^uint32(attr.Permissions) | def.Mode()
	if !def.IsMode() {
		def.Chmod(n.Mode)
		t.putACL(n, attr.ACLAccess, def)
	}
}
