package inode

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state/internal/valuetest"
)

var values = map[string]valuetest.Value{
	"inode with truncations": {
		Hex: "0101040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201020006050403" +
			"00001000" + "00000200" + "320000000000000007000000000000000800000009000000" + "0300000000000000" + "6400000000000000" +
			"460000000000000008000000000000000800000009000000" + "0000000000000000" + "746f",
		Value:  goldenCut,
		Decode: func(b []byte) (any, error) { return DecodeNode(7, b) },
		Encode: goldenCut.Encode,
	},
	"inode": {
		Hex: "0101040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201010006050403" +
			"00001000" + "00000200" + "320000000000000007000000000000000800000009000000" + "0100000000000000" + "746f",
		Value: golden,
		Decode: func(b []byte) (any, error) {
			return DecodeNode(7, b)
		},
		Encode: golden.Encode,
	},
	"inode in a pack": {
		Hex: "0180040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201000006050403" +
			"00001000" + "00000200" + "090000000080000008000000" + "0700000000000000",
		Value:  goldenPacked,
		Decode: func(b []byte) (any, error) { return DecodeNode(7, b) },
		Encode: goldenPacked.Encode,
	},
	"inode of few stripes": {
		Hex: "0141040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201000006050403" +
			"00001000" + "00000200" + "04" + "746f",
		Value:  goldenNear,
		Decode: func(b []byte) (any, error) { return DecodeNode(7, b) },
		Encode: goldenNear.Encode,
	},
}

var entryValues = map[string]valuetest.Value{
	"entry": {
		Hex: "010807000000000000006e616d65", Value: Dirent{8, false, 7, []byte("name")},
		Encode: (&Dirent{8, false, 7, []byte("name")}).Encode,
		Decode: func(b []byte) (any, error) { return DecodeDirent(b) },
	},
}

func TestGoldenValues(t *testing.T) {
	valuetest.Check(t, values, extensionVersion+1)
	valuetest.Check(t, entryValues, 2)
}

// FuzzValues: a decoder takes any bytes, and what it takes it encodes the same.
func FuzzValues(f *testing.F) {
	negative := (&Inode{Attr: attr.Attr{Mode: attr.TypeFile, Holes: 1}}).Encode()
	negative[len(negative)-1] = 0x80 // of the holes
	f.Add(negative)
	valuetest.Fuzz(f, values, func(t *testing.T, b []byte) {
		if n, err := DecodeNode(7, b); err == nil {
			again, err := DecodeNode(7, n.Encode())
			if n.Ext.Dir == n.Parent { // 0 means the same, and takes no bytes
				n.Ext.Dir = 0
			}
			if err != nil || !reflect.DeepEqual(n, again) {
				t.Errorf("inode %+v becomes %+v, %v", n, again, err)
			}
		}
	})
}

func FuzzEntries(f *testing.F) { valuetest.Fuzz(f, entryValues, nil) }

func TestValueWithExtents(t *testing.T) {
	n := &Inode{Attr: attr.Attr{Inode: 5, Shared: attr.Shared{Object: 2, Bytes: 3, Version: 4}}, Ext: Extension{Content: 1}}
	const want = "02c0" + "0100000000000000" + "0200000000000000" + "0300000000000000" + "0400000000000000"
	if got := fmt.Sprintf("%x", n.Encode()[:34]); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if back := metatest.Must[*Inode](t)(DecodeNode(5, n.Encode())); back.Shared != n.Shared || back.Ext != n.Ext {
		t.Error("a value reads as another")
	}
}

func TestTheBytesOfRoles(t *testing.T) {
	plain := &Inode{Attr: attr.Attr{Inode: 7, Mode: attr.TypeDir | 0o755}}
	for want, n := range map[string]*Inode{
		"01000000":                 {Attr: plain.Attr, Role: Spread},
		"0e000000":                 {Attr: plain.Attr, Role: Stub | 3<<2},
		"000000000900000080000000": {Attr: attr.Attr{Inode: 7, Mode: plain.Mode, Outer: route.FirstLent*route.BlockSize + 9}},
	} {
		b := n.Encode()
		if got := hex.EncodeToString(b); got != hex.EncodeToString(plain.Encode())+want {
			t.Errorf("%+v is stored as %s", n, got)
		}
		if back := metatest.Must[*Inode](t)(DecodeNode(7, b)); back.Role != n.Role || back.Outer != n.Outer {
			t.Errorf("%+v comes back as %+v", n, back)
		}
	}
}

// The bytes of an inode that has an extension.
func TestValueWithAPast(t *testing.T) {
	n := &Inode{Attr: attr.Attr{Inode: 5, Mode: attr.TypeDir, Parent: 1}, Ext: Extension{Cookie: 0x100, Dir: 2, Used: 3, Ghosts: 4, Trashed: true, Origin: 6}}
	b, plain := n.Encode(), (&Inode{Attr: n.Attr}).Encode()
	const want = "023f" + "0001000000000000" + "0200000000000000" + "03000000" + "04000000" + "0600000000000000"
	if got := fmt.Sprintf("%x", b); got != want+fmt.Sprintf("%x", plain[1:]) || plain[0] != 1 {
		t.Errorf("the value is %s", got)
	}
	if back := metatest.Must[*Inode](t)(DecodeNode(5, b)); back.Ext != n.Ext {
		t.Errorf("it reads as %+v", back.Ext)
	}
}

var golden = &Inode{
	Attr: attr.Attr{
		Inode: 7, Mode: attr.TypeFile | 0o600, Nlink: 2, UID: 10, GID: 11, Rdev: 12, Size: 100, Atime: 1, Mtime: 2, Ctime: 3, Btime: 4,
		Parent: 5, Change: 6, Layout: valuetest.Layout, Trims: []attr.Trim{{Size: 50, Tag: rfs.Tag{HLC: 7, Session: 8, Seq: 9}, Swept: true}},
	},
	Written: true, Target: "to", counted: Counted{attr.Accounts{0, attr.UserAccount(10), attr.GroupAccount(11)}, attr.Quota{Bytes: 100, Files: 1}},
}

// goldenCut is golden with two truncations. One has an end.
var goldenCut = func() *Inode {
	n := *golden
	n.Trims = []attr.Trim{
		{Size: 50, Tag: rfs.Tag{HLC: 7, Session: 8, Seq: 9}, Swept: true, End: 100},
		{Size: 70, Tag: rfs.Tag{HLC: 8, Session: 8, Seq: 9}},
	}
	return &n
}()

// goldenPacked is golden with its bytes in a pack.
var goldenPacked = func() *Inode {
	n := *golden
	n.Trims, n.Written, n.Target = nil, false, ""
	n.Place = attr.Place{Pack: 1<<47 | 9, Start: 8, Off: 7}
	n.Packed = n.InPack()
	return &n
}()

// goldenNear is golden without truncations, of which targets have had three stripes at most.
var goldenNear = func() *Inode {
	n := *golden
	n.Trims, n.Reach = nil, 4
	return &n
}()
