package state

import (
	"testing"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// one is an entry of an ACL.
func one(tag, perm uint16, id uint32) attr.ACLEntry {
	return attr.ACLEntry{Tag: tag, Perm: perm, ID: id}
}

var (
	obj  = ^uint32(0)
	rich = attr.ACL{one(attr.ACLUserObj, 7, obj), one(attr.ACLUser, 6, 4321), one(attr.ACLGroupObj, 4, obj), one(attr.ACLMask, 6, obj), one(attr.ACLOther, 0, obj)}
	poor = attr.ACL{one(attr.ACLUserObj, 6, obj), one(attr.ACLGroupObj, 4, obj), one(attr.ACLOther, 4, obj)}
)

// Bytes that an older release stored as an ACL, unread, may be none.
func TestBytesThatAreNoACL(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	set := func(name string, value []byte) {
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Inode: f.ino("d"), Name: []byte(name), Value: value}}}), wire.StatusOK)
	}
	now, old := f.s.cluster.cmap, *f.s.cluster.cmap
	old.Version = placement.Version1
	f.s.cluster.cmap = &old
	set(attr.ACLDefault, (attr.ACL{one(attr.ACLUser, 6, 4321)}).Encode())
	f.s.cluster.cmap = now
	set(attr.ACLAccess, rich.Encode())
	dir, name := f.at("d/f")
	made := f.do(f.id, &metapb.Command{Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: dir, Name: name, Mode: attr.TypeFile | 0o666, Umask: 0o027}}})
	if mode := f.want(made, wire.StatusOK).GetAttr().GetMode() & attr.Permissions; mode != 0o640 {
		t.Errorf("mode %o", mode)
	}
}

func TestACLs(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	set := func(path, name string, value []byte) wire.Status {
		t.Helper()
		st := f.do(f.id, &metapb.Command{Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Inode: f.ino(path), Name: []byte(name), Value: value}}}).GetStatus()
		f.check()
		return wire.Status(st)
	}
	look := func(path string, mode uint32, access, def attr.ACL) {
		t.Helper()
		a := f.stat(path).GetAttr()
		if a.GetMode()&attr.Permissions != mode || a.GetAcl() != (access != nil || def != nil) {
			t.Errorf("%s: mode %o, ACL %v; want %o", path, a.GetMode(), a.GetAcl(), mode)
		}
		for name, want := range map[string]attr.ACL{attr.ACLAccess: access, attr.ACLDefault: def} {
			got := f.query(&metapb.Query{Op: &metapb.Query_Getxattr{Getxattr: &metapb.Getxattr{Inode: a.GetInode(), Name: []byte(name)}}})
			if want == nil && wire.Status(got.GetStatus()) != wire.StatusNoAttr || want != nil && string(got.GetValue()) != string(want.Encode()) {
				t.Errorf("%s: %s is %v %x, want %v", path, name, got.GetStatus(), got.GetValue(), want)
			}
		}
	}
	make := func(path string, mode, umask uint32) {
		t.Helper()
		dir, name := f.at(path)
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: dir, Name: name, Mode: mode, Umask: umask}}}), wire.StatusOK)
	}
	make("f", attr.TypeFile|0o666, 0o027)
	look("f", 0o640, nil, nil)
	f.want(&metapb.Response{Status: uint32(set("f", attr.ACLAccess, rich.Encode()))}, wire.StatusOK)
	look("f", 0o760, rich, nil)
	mode := uint32(0o505)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: f.ino("f"), Mode: &mode}}}), wire.StatusOK)
	look("f", mode, attr.ACL{one(attr.ACLUserObj, 5, obj), one(attr.ACLUser, 6, 4321), one(attr.ACLGroupObj, 4, obj), one(attr.ACLMask, 0, obj), one(attr.ACLOther, 5, obj)}, nil)
	f.want(&metapb.Response{Status: uint32(set("f", attr.ACLAccess, poor.Encode()))}, wire.StatusOK)
	look("f", 0o644, nil, nil) // the mode says it all

	f.want(&metapb.Response{Status: uint32(set("d", attr.ACLDefault, rich.Encode()))}, wire.StatusOK)
	make("d/f", attr.TypeFile|0o644, 0o077)
	look("d/f", 0o640, attr.ACL{one(attr.ACLUserObj, 6, obj), one(attr.ACLUser, 6, 4321), one(attr.ACLGroupObj, 4, obj), one(attr.ACLMask, 4, obj), one(attr.ACLOther, 0, obj)}, nil)
	make("d/d", attr.TypeDir|0o777, 0o077)
	look("d/d", 0o760, rich, rich)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Removexattr{Removexattr: &metapb.Removexattr{Inode: f.ino("d/d"), Name: []byte(attr.ACLDefault)}}}), wire.StatusOK)
	look("d/d", 0o760, rich, nil)
	f.want(&metapb.Response{Status: uint32(set("d/d", attr.ACLAccess, nil))}, wire.StatusOK)
	look("d/d", 0o760, nil, nil)

	for name, bad := range map[string]attr.ACL{
		"no mask": {rich[0], rich[1], rich[2], rich[4]}, "twice": {rich[0], rich[0], rich[2], rich[4]}, "order": {rich[2], rich[0], rich[4]}, "no owner": {rich[2], rich[4]},
		"unknown": {rich[0], rich[2], rich[4], one(64, 7, obj)}, "permissions": {one(attr.ACLUserObj, 8, obj), rich[2], rich[4]},
	} {
		if st := set("f", attr.ACLAccess, bad.Encode()); st != wire.StatusInvalid {
			t.Errorf("%s: %v", name, st)
		}
	}
	if a, b := set("f", attr.ACLAccess, []byte("text")), set("f", attr.ACLDefault, rich.Encode()); a != wire.StatusInvalid || b != wire.StatusPermission {
		t.Errorf("%v, %v", a, b)
	}
	look("f", 0o644, nil, nil)
}
