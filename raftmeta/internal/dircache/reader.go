package dircache

import (
	"slices"
	"strings"

	"rfs"
	"rfs/raftmeta/attr"
)

// A reader answers questions from the table, and never waits for the service.
//
// Invariant: the methods whose names end in Here answer only while the session's lease holds. The others return hints
// for choosing the next request.
type reader struct {
	service interface{ LeaseHolds() bool }
	lister  *lister

	mu    *cacheLock
	table *table
}

// lookupHere looks a name up. If known is true and a is nil, the name does not exist. If known is false, the caller
// has to ask the service, and after is the inode whose changes it must flush first.
func (rd *reader) lookupHere(dir rfs.InodeID, name string) (a *attr.Attr, known bool, after rfs.InodeID) {
	return rd.lookupInto(new(attr.Attr), dir, name) // inlined, so that the attributes lie on the caller's stack
}

// lookupInto is lookupHere that copies the attributes to a.
func (rd *reader) lookupInto(a *attr.Attr, dir rfs.InodeID, name string) (_ *attr.Attr, known bool, after rfs.InodeID) {
	v := rd.mu.visit(rd.table)
	defer v.end()
	d, f, known := v.find(dir, name)
	if d != nil && (!known || !d.fetch.used) { // the lister counts these
		v.widen()
		d, f, known = v.find(dir, name)
		rd.lister.treeCredit.use(d)
	}
	switch {
	case !known && d != nil: // the session has not changed that name
		rd.lister.missed(d)
		return nil, false, 0
	case !known || !rd.service.LeaseHolds():
		return nil, false, dir
	case f == nil:
		return nil, true, 0
	}
	if after = dir; f.attr.IsDir() || f.attr.IsLinked() {
		after = f.attr.Inode
	}
	if at, in, _ := v.inode(f.attr.Inode); at != nil {
		*a = *at
		in.joint.boundCounts(a)
		return a, true, 0
	}
	return nil, false, after
}

func (rd *reader) getattrHere(ino rfs.InodeID) (a attr.Attr, known bool) {
	v := rd.mu.visit(rd.table)
	defer v.end()
	if at, in, _ := v.inode(ino); at != nil && rd.service.LeaseHolds() {
		a = *at
		in.joint.boundCounts(&a)
		return a, true
	}
	return a, false
}

// excludesWriters reports whether a delegation keeps all other sessions from changing a directory.
func (rd *reader) excludesWriters(dir rfs.InodeID) bool {
	v := rd.mu.visit(rd.table)
	defer v.end()
	d := rd.table.dir(dir)
	return d != nil && d.joint == nil && rd.service.LeaseHolds()
}

// readlinkHere returns the target of a symbolic link, or "" if it is unknown.
func (rd *reader) readlinkHere(ino rfs.InodeID) string {
	v := rd.mu.visit(rd.table)
	defer v.end()
	if at, _, f := v.inode(ino); at != nil && f != nil && rd.service.LeaseHolds() {
		return f.target
	}
	return ""
}

// xattrHere returns an extended attribute. If known is true and the value is nil, the inode has none of this name.
// That case is common: the kernel asks for capabilities before a write, and ls for several attributes of each file.
func (rd *reader) xattrHere(ino rfs.InodeID, name string) (value []byte, known bool) {
	v := rd.mu.visit(rd.table)
	defer v.end()
	at, _, f := v.inode(ino)
	if at == nil || !rd.service.LeaseHolds() {
		return nil, false
	}
	if f != nil && f.xattrs != nil {
		return (*f.xattrs)[name], true
	}
	return nil, at.Plain || strings.HasPrefix(name, "system.posix_acl_") && !at.ACL || f != nil && slices.Contains(f.lacks, name)
}

// xattrsHere returns the extended attributes of an inode, if all of them are known.
func (rd *reader) xattrsHere(ino rfs.InodeID) (all attr.Xattrs, known bool) {
	v := rd.mu.visit(rd.table)
	defer v.end()
	at, _, f := v.inode(ino)
	if at == nil || !rd.service.LeaseHolds() {
		return nil, false
	}
	if f != nil && f.xattrs != nil {
		return *f.xattrs, true
	}
	return nil, at.Plain
}

// cachesAttr reports whether the table would store the answer to a Getattr of an inode.
func (rd *reader) cachesAttr(ino rfs.InodeID) bool {
	v := rd.mu.visit(rd.table)
	defer v.end()
	return rd.table.dir(ino) != nil || rd.table.file(ino) != nil
}

// inodeOf returns the inode number of a name, or 0 if the name is unknown or does not exist.
func (rd *reader) inodeOf(dir rfs.InodeID, name string) rfs.InodeID {
	v := rd.mu.visit(rd.table)
	defer v.end()
	if _, f, _ := v.find(dir, name); f != nil {
		return f.attr.Inode
	}
	return 0
}

// sharedName returns the name of a file, if its directory is delegated for reading only.
func (rd *reader) sharedName(ino rfs.InodeID) (at spot, ok bool) {
	v := rd.mu.visit(rd.table)
	defer v.end()
	if _, _, f := v.inode(ino); f != nil && f.known && f.dir.shared {
		return spot{f.dir.attr.Inode, f.name}, true
	}
	return at, false
}
