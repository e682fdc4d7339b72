package permit

import (
	"context"
	"errors"
	"reflect"
	"testing"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// All inodes of these tests belong to the user owner and the group staff.
const (
	owner, guest, stranger  = 1000, 1001, 1002
	staff, readers, writers = 100, 101, 102
)

// An inode has attributes, and answers the request for its ACL.
type inode struct {
	attr.Attr
	acl []byte
	err error
}

func (i inode) Getxattr(context.Context, rfs.InodeID, string) ([]byte, error) { return i.acl, i.err }

func file(mode uint32) inode {
	return inode{Attr: attr.Attr{Mode: attr.TypeFile | mode, UID: owner, GID: staff}}
}

func dir(mode uint32) inode {
	return inode{Attr: attr.Attr{Mode: attr.TypeDir | mode, UID: owner, GID: staff}}
}

func (i inode) withACL(acl []byte, err error) inode {
	i.ACL, i.acl, i.err = true, acl, err
	return i
}

// sharedACL returns an ACL that names a user and two groups. The group bits of the mode are its mask.
func sharedACL(mode uint32) attr.ACL {
	acl := attr.ACL{
		{Tag: attr.ACLUserObj},
		{Tag: attr.ACLUser, ID: guest, Perm: Read | Write},
		{Tag: attr.ACLGroupObj, Perm: Read},
		{Tag: attr.ACLGroup, ID: readers, Perm: Read},
		{Tag: attr.ACLGroup, ID: writers, Perm: Write},
		{Tag: attr.ACLMask},
		{Tag: attr.ACLOther},
	}
	acl.Chmod(mode)
	return acl
}

func shared(mode uint32) inode { return file(mode).withACL(sharedACL(mode).Encode(), nil) }

func user(uid uint32, groups ...uint32) *Caller { return &Caller{UID: uid, GID: uid, Groups: groups} }

func capable(capability int) *Caller {
	return &Caller{UID: stranger, GID: stranger, Caps: 1 << capability}
}

// containerRoot has all capabilities, in a user namespace with ten users and ten groups from the given ids on.
func containerRoot(uid, gid uint32) *Caller {
	return &Caller{UID: uid, GID: gid, Caps: ^uint64(0), UIDs: IDMap{0, uid, 10}, GIDs: IDMap{0, gid, 10}}
}

func TestMay(t *testing.T) {
	denied := rfs.ErrAccess
	override, readSearch := capable(unix.CAP_DAC_OVERRIDE), capable(unix.CAP_DAC_READ_SEARCH)
	for _, c := range []struct {
		name   string
		caller *Caller
		inode  inode
		asks   uint32
		want   error
	}{
		{"owner", user(owner), file(0o600), Read | Write, nil},
		{"owner lacks one permission", user(owner), file(0o400), Read | Write, denied},
		{"owner does not fall back to the group", user(owner, staff), file(0o077), Read, denied},
		{"primary group", &Caller{UID: guest, GID: staff}, file(0o040), Read, nil},
		{"supplementary group", user(guest, staff), file(0o040), Read, nil},
		{"group does not fall back to others", user(guest, staff), file(0o707), Read, denied},
		{"others", user(guest), file(0o004), Read, nil},
		{"root without capabilities", user(0), file(0o770), Read, denied},

		{"named user", user(guest), shared(0o660), Write, nil},
		{"mask limits a named user", user(guest), shared(0o646), Write, denied},
		{"mask gives the group nothing", user(stranger, staff), shared(0o660), Write, denied},
		{"second group grants", user(stranger, readers, writers), shared(0o660), Write, nil},
		{"groups do not add up", user(stranger, readers, writers), shared(0o666), Read | Write, denied},
		{"mask does not limit others", user(stranger), shared(0o642), Write, nil},
		{"empty mask turns the ACL off", user(guest), shared(0o604), Read, nil},
		{"default ACL only", user(guest, staff), dir(0o750).withACL(nil, rfs.ErrNoAttr), Search, nil},
		{"damaged ACL", user(guest), file(0o666).withACL([]byte("bad"), nil), Read, denied},
		{"unreadable ACL", user(guest), file(0o666).withACL(nil, rfs.ErrStale), Read, rfs.ErrStale},

		{"override writes", override, file(0), Read | Write, nil},
		{"override searches", override, dir(0), Search, nil},
		{"override runs a program", override, file(0o100), Search, nil},
		{"override runs no other file", override, file(0o666), Search, denied},
		{"read-search lists", readSearch, dir(0), Read | Search, nil},
		{"read-search does not write", readSearch, dir(0), Write | Search, denied},
		{"read-search runs nothing", readSearch, file(0o100), Search, denied},
		{"namespace has both ids", containerRoot(owner-9, staff-9), file(0), Write, nil},
		{"namespace lacks the user", containerRoot(owner-10, staff-9), file(0), Write, denied},
		{"namespace lacks the group", containerRoot(owner-9, staff+1), file(0), Write, denied},
	} {
		if err := c.caller.May(t.Context(), c.inode, &c.inode.Attr, c.asks); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestAnyoneMay(t *testing.T) {
	for _, c := range []struct {
		name      string
		inode     inode
		had, asks uint32
		want      error
	}{
		{"public file", file(0o644), 0, Read, nil},
		{"the group is shut out", file(0o604), 0, Read, rfs.ErrAccess},
		{"a named group is shut out", shared(0o664), 0, Read, rfs.ErrAccess},
		{"all who list may search", dir(0o750), Read, Search, nil},
		{"others only list", dir(0o754), Read, Search, rfs.ErrAccess},
	} {
		if err := AnyoneMay(t.Context(), c.inode, &c.inode.Attr, c.had, c.asks); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestRightsOfOwners(t *testing.T) {
	f, open, sticky := file(0o666), dir(0o777), dir(0o1777)
	sticky.UID = guest
	for _, c := range []struct {
		name          string
		caller        *Caller
		removes, owns bool
	}{
		{"owner of the file", user(owner), true, true},
		{"owner of the directory", user(guest), true, false},
		{"member of the group", user(stranger, staff), false, false},
		{"CAP_FOWNER", capable(unix.CAP_FOWNER), true, false},
		{"CAP_DAC_OVERRIDE", capable(unix.CAP_DAC_OVERRIDE), false, true},
		{"root of a container", containerRoot(owner-1, staff-1), true, false},
		{"request without a caller", FromPB(nil), true, true},
	} {
		removes, owns := c.caller.PassesSticky(&sticky.Attr, &f.Attr), c.caller.Owns(&f.Attr)
		if removes != c.removes || owns != c.owns {
			t.Errorf("%s: PassesSticky %v and Owns %v, want %v and %v", c.name, removes, owns, c.removes, c.owns)
		}
		if !c.caller.PassesSticky(&open.Attr, &f.Attr) {
			t.Errorf("%s: refused without a sticky bit", c.name)
		}
	}
}

func TestReplacingGivesAnotherGroupNoNewRights(t *testing.T) {
	old := file(0o664)
	for _, c := range []struct {
		name                   string
		caller                 *Caller
		newGID, uid, gid, mode uint32
	}{
		{"CAP_CHOWN", capable(unix.CAP_CHOWN), stranger, owner, staff, 0o664},
		{"member of the group", user(guest, staff), guest, guest, staff, 0o664},
		{"group inherited from the directory", user(guest), staff, guest, staff, 0o664},
		{"another group", user(guest), guest, guest, guest, 0o644},
	} {
		if a := c.caller.Replacing(&old.Attr, nil, c.newGID); a.UID != c.uid || a.GID != c.gid || a.ACL.Mode() != c.mode {
			t.Errorf("%s: %d:%d %o, want %d:%d %o", c.name, a.UID, a.GID, a.ACL.Mode(), c.uid, c.gid, c.mode)
		}
	}

	old, acl, want := shared(0o660), sharedACL(0o660), sharedACL(0o660)
	want[2].Perm = 0 // the entry of the file's group
	if a := user(guest).Replacing(&old.Attr, acl, guest); !reflect.DeepEqual(a.ACL, want) {
		t.Errorf("the new ACL is %v, want %v", a.ACL, want)
	}
	if !reflect.DeepEqual(acl, sharedACL(0o660)) {
		t.Errorf("the old ACL was changed to %v", acl)
	}
}

// An empty map has no ids and a nil map has all, so the wire must keep them apart.
func TestCallersSurviveTheWire(t *testing.T) {
	for _, c := range []*Caller{user(guest, staff), containerRoot(5, 6), {Caps: 1, UIDs: IDMap{}, GIDs: IDMap{}}} {
		var received metapb.Caller
		b, err := proto.Marshal(c.ToPB())
		if err := errors.Join(err, proto.Unmarshal(b, &received)); err != nil {
			t.Fatal(err)
		}
		if got := FromPB(&received); !reflect.DeepEqual(got, c) {
			t.Errorf("%#v arrives as %#v", c, got)
		}
	}
}
