package state

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"reflect"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func (f *fs) stampOf(ino uint64) uint64 {
	return uint64(f.do(0, &metapb.Command{Op: &metapb.Command_StampHashes{StampHashes: &metapb.StampHashes{Inodes: []uint64{ino}}}}).GetBatch()[0].GetOffset())
}

func (f *fs) recordHash(x *metapb.Recorded) {
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_RecordHashes{RecordHashes: &metapb.RecordHashes{All: []*metapb.Recorded{x}}}}), wire.StatusOK)
}

func (u user) listHashes(op *metapb.ListHashes) *metapb.Response {
	return u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
}

// hashAll does what a mount does, with the version of a file in the place of its bytes. It returns the sum as it is
// now, and fails if another is recorded.
func (f *fs) hashAll(x *metapb.Hashed, record bool) (sum []byte, readers *metapb.Readers, steady bool) {
	f.t.Helper()
	var stamp uint64
	if record {
		stamp = f.stampOf(x.GetInode())
	}
	h, n := sha256.New(), metatest.Must[*Inode](f.t)(f.s.node(rfs.InodeID(x.GetInode())))
	fmt.Fprint(h, n.Type(), n.ext.content, n.target)
	steady = !x.GetWriters()
	if n.IsDir() {
		for _, e := range (user{fs: f, dir: x.GetInode()}).listHashes(&metapb.ListHashes{}).GetSubtree().GetHashed() {
			sum, below, ok := f.hashAll(e, record)
			fmt.Fprint(h, e.GetName(), sum)
			readers, steady = attr.CommonReaders(readers, below), steady && ok && !e.GetLinked()
		}
	}
	sum = h.Sum(nil)
	all := attr.CommonReaders(attr.ReadersOf(&n.Attr), readers)
	if x.GetSum() != nil && (!bytes.Equal(x.GetSum(), sum) || !steady || x.GetReaders().String() != all.String()) {
		f.t.Fatalf("%v is recorded, and should be %x for %v; steady: %v", x, sum, all, steady)
	}
	if stamp != 0 && steady {
		f.recordHash(&metapb.Recorded{Inode: x.GetInode(), Stamp: stamp, Sum: sum, Readers: readers})
	}
	return sum, all, steady
}

func (u user) hashed() *metapb.Hashed {
	return u.listHashes(&metapb.ListHashes{Itself: true}).GetSubtree().GetHashed()[0]
}

func (f *fs) countKeys(kind byte) (n int) {
	v := f.s.View()
	defer v.Close()
	metatest.OK(f.t, v.scan(keyOf(v.half, kind), nil, func(k, _ []byte) (bool, error) {
		n++
		if owner, err := v.anyNode(inoAt(k)); owner == nil {
			return false, fmt.Errorf("the key %c of %v has no inode: %w", kind, inoAt(k), err)
		}
		return true, nil
	}))
	return n
}

func TestRecordedHashesAreNeverOld(t *testing.T) {
	rnd, f := metatest.Seeded(t), newFS(t)
	m := &model{root: &thing{ino: rfs.RootInode, typ: attr.TypeDir, nlink: 2, names: map[string]*thing{}, xattrs: map[string]string{}}}
	m.root.parent, m.all = m.root, []*thing{m.root}
	most := 0
	for i := range 1000 {
		m.step(f, rnd)
		set := &metapb.Setattr{Inode: uint64(m.all[rnd.IntN(len(m.all))].ino)}
		switch rnd.IntN(4) {
		case 0:
			set.Mode, set.Uid = new([]uint32{0o755, 0o750, 0o700}[rnd.IntN(3)]), new(rnd.Uint32N(2))
		case 1:
			set.Size = new(int64(0))
		}
		f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: set}})
		f.hashAll(f.admin().hashed(), i%5 == 0)
		most = max(most, f.countKeys(kHash))
	}
	if most < 20 {
		t.Errorf("only %d hashes were recorded", most)
	}
}

func TestAHashIsRecordedOnlyWhileNobodyMayChangeIt(t *testing.T) {
	delegate := func(f *fs) {
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: f.ino("a/b"), Numbers: 1}}}), wire.StatusOK)
	}
	for name, change := range map[string]func(*fs){
		"an open for writing": func(f *fs) { f.play("openw a/b/f") },
		"a delegation":        delegate,
	} {
		t.Run(name, func(t *testing.T) {
			f := newFS(t)
			f.play("mkdir a; mkdir a/b; mkdir other; touch a/b/f; touch a/b/g")
			f.hashAll(f.admin().hashed(), true)
			a, b, other, file := f.admin().in("a"), f.ino("a/b"), f.admin().in("other"), f.ino("a/b/f")
			f.play("truncate a/b/g; unlink a/b/g")
			stamps := map[uint64]uint64{b: f.stampOf(b), file: f.stampOf(file)}
			change(f)
			if name == "a delegation" { // the file keeps its stamp until the holder reports that it has overwritten it
				f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{
					Parent: b, Over: file, Open: uint32(attr.OpenWrite), Made: &metapb.Made{Inode: f.s.sessions.live[f.id].numbers[0].Next},
				}}}), wire.StatusOK)
			}
			for ino, stamp := range stamps {
				f.recordHash(&metapb.Recorded{Inode: ino, Stamp: stamp, Sum: make([]byte, sha256.Size)})
				if h := metatest.Must[hash](t)(f.s.begin().hash(rfs.InodeID(ino))); bytes.Equal(h.sum, make([]byte, sha256.Size)) {
					t.Errorf("the hash of %v was recorded", ino)
				}
			}
			if f.stampOf(file) != 0 || a.hashed().GetSum() != nil || other.hashed().GetSum() == nil {
				t.Errorf("the file has the stamp %d; above it: %v; beside it: %v", f.stampOf(file), a.hashed(), other.hashed())
			}
		})
	}
	f := newFS(t)
	f.play("mkdir a; mkdir a/b; touch a/b/f")
	f.hashAll(f.admin().hashed(), true)
	b := f.admin().in("a/b")
	if delegate(f); f.admin().hashed().GetSum() != nil {
		t.Error("the root keeps its hash while a directory is delegated")
	}
	for _, op := range []*metapb.ListHashes{{}, {Below: [][]byte{[]byte("f")}, Itself: true}} {
		if rep := b.listHashes(op); rep.GetDelegated() != b.dir {
			t.Errorf("%v recalls nothing: %v", op, rep)
		}
	}
}

func TestTheHashOfATreeIsForThoseWhoMayReadItAll(t *testing.T) {
	for story, want := range map[string][3]bool{ // the users 0, 1 and 2, each with the group of its number
		"chmod a/f 644":                             {true, true, true},
		"chmod a/f 640; chown a/f 1":                {true, true, false},
		"chmod a/f 600; chown a/f 1":                {false, true, false},
		"chmod a/f 604; chown a/f 1":                {false, true, false},
		"chmod a/f 44; chown a/f 1":                 {false, false, false},
		"chmod a 744; chown a 2":                    {false, false, true},
		"chmod a/f 600; chown a/f 1; chmod a/g 600": {false, false, false},
	} {
		f := newFS(t)
		f.play("mkdir a; touch a/f; touch a/g; " + story)
		f.hashAll(f.admin().hashed(), true)
		for uid, may := range want {
			if got := f.admin().as(uint32(uid)).hashed(); (got.GetSum() != nil) != may || got.GetReaders() != nil {
				t.Errorf("%s: user %d gets %v", story, uid, got)
			}
		}
	}
}

func TestLeavesOutlastTheirStampAndGoWithTheFile(t *testing.T) {
	f := newFS(t)
	f.write("f", 1<<30)
	ino := f.ino("f")
	stamp := f.stampOf(ino)
	for span := range uint32(5) {
		f.recordHash(&metapb.Recorded{Inode: ino, Stamp: stamp, Span: span, Leaves: []byte{byte(span)}})
	}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: ino, Size: new(int64(300 << 20))}}}), wire.StatusOK)
	rep := f.query(&metapb.Query{Op: &metapb.Query_GetLeaves{GetLeaves: &metapb.GetLeaves{Inode: ino, Span: 1}}})
	if uint64(rep.GetOffset()) != stamp || !bytes.Equal(rep.GetValue(), []byte{1}) || f.countKeys(kLeaves) != 4 {
		t.Errorf("%d spans; the second: %v", f.countKeys(kLeaves), rep)
	}
	if f.recordHash(&metapb.Recorded{Inode: ino, Stamp: f.stampOf(ino), Sum: make([]byte, sha256.Size)}); f.countKeys(kLeaves) != 2 {
		t.Errorf("%d spans are left of a shorter file", f.countKeys(kLeaves))
	}
	if f.play("unlink f"); f.countKeys(kLeaves)+f.countKeys(kHash) != 0 {
		t.Error("keys are left of a removed file")
	}
}

func TestValuesOfHashes(t *testing.T) {
	sum := bytes.Repeat([]byte{0xab}, sha256.Size)
	for want, h := range map[string]hash{
		"01000000000000000001": {leaves: true},
		"0107000000000000000c" + "05000000" + "0200" + "0900000000000000" + hex.EncodeToString(sum): {stamp: 7, sum: sum, listed: shelf{uid: 5, pool: 2, size: 9, public: true}},
		"01070000000000000002" + "05000000ffffffff" + hex.EncodeToString(sum):                       {stamp: 7, sum: sum, readers: &metapb.Readers{Uid: 5, Gid: attr.NoReader}},
	} {
		back, err := decodeHash(h.encode())
		if got := hex.EncodeToString(h.encode()); got != want || err != nil || !reflect.DeepEqual(back, h) {
			t.Errorf("%+v is %s, and comes back as %+v, %v", h, got, back, err)
		}
	}
}
