package state

import (
	"bytes"
	"encoding/hex"
	"errors"
	"reflect"
	"testing"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/locks"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

var goldenLayout = rfs.Layout{Pool: 0x0102, Start: 0x03040506, K: 4, M: 2, Unit: 1 << 20, Cell: 128 << 10}

// values are one of each kind, its encoding, and how it is decoded.
var values = map[string]struct {
	hex    string
	value  any
	encode func() []byte
	decode func([]byte) (any, error)
}{
	"inode with truncations": {
		hex: "0101040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201020006050403" +
			"00001000" + "00000200" + "320000000000000007000000000000000800000009000000" + "0300000000000000" + "6400000000000000" +
			"460000000000000008000000000000000800000009000000" + "0000000000000000" + "746f",
		value:  goldenCut,
		decode: func(b []byte) (any, error) { return decodeNode(7, b) },
		encode: goldenCut.encode,
	},
	"inode": {
		hex: "0101040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201010006050403" +
			"00001000" + "00000200" + "320000000000000007000000000000000800000009000000" + "0100000000000000" + "746f",
		value: golden,
		decode: func(b []byte) (any, error) {
			return decodeNode(7, b)
		},
		encode: golden.encode,
	},
	"inode in a pack": {
		hex: "0180040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201000006050403" +
			"00001000" + "00000200" + "090000000080000008000000" + "0700000000000000",
		value:  goldenPacked,
		decode: func(b []byte) (any, error) { return decodeNode(7, b) },
		encode: goldenPacked.encode,
	},
	"pack": {
		hex:    "01030000000500000000000000140000000000000007000000000000000900000000000000" + "0b00000000000000" + "0c00000000800000" + "0201040206050403" + "0000100000000200",
		value:  goldenPack,
		decode: func(b []byte) (any, error) { return decodePack(b) },
		encode: goldenPack.encode,
	},
	"inode of few stripes": {
		hex: "0141040280810000020000000a0000000b0000000c00000064000000000000000100000000000000020000000000000003000000000000000400000000000000050000000000000006000000000000000201000006050403" +
			"00001000" + "00000200" + "04" + "746f",
		value:  goldenNear,
		decode: func(b []byte) (any, error) { return decodeNode(7, b) },
		encode: goldenNear.encode,
	},
	"entry": {
		hex: "010807000000000000006e616d65", value: dirent{8, false, 7, []byte("name")},
		encode: (&dirent{8, false, 7, []byte("name")}).encode,
		decode: func(b []byte) (any, error) { return decodeDirent(b) },
	},
	"open": {
		hex: "010201000000020000000900000000000000", value: &open{readers: 1, writers: 2, cache: attr.CacheReadWrite, grant: 9, idle: false},
		encode: (&open{readers: 1, writers: 2, cache: attr.CacheReadWrite, grant: 9, idle: false}).encode,
		decode: func(b []byte) (any, error) { return decodeOpen(b) },
	},
	"idle open": {
		hex: "018001000000020000000900000000000000", value: &open{readers: 1, writers: 2, cache: attr.CacheNone, grant: 9, idle: true},
		encode: (&open{readers: 1, writers: 2, cache: attr.CacheNone, grant: 9, idle: true}).encode,
		decode: func(b []byte) (any, error) { return decodeOpen(b) },
	},
	"session": {
		hex: "0105000000000000006e", value: &session{nonce: 5, name: "n", opens: map[rfs.InodeID]struct{}{}},
		encode: (&session{nonce: 5, name: "n"}).encode,
		decode: func(b []byte) (any, error) { return decodeSession(b) },
	},
	"asker": {
		hex: "010300000004000000000000000500000000000000", value: &asker{3, 4, 5, map[uint64][]byte{}},
		encode: (&asker{session: 3, low: 4, last: 5}).encode,
		decode: func(b []byte) (any, error) { return decodeAsker(b) },
	},
	"purge": {
		hex: "01070000000000000002010402060504030000100000000200", value: Purge{Inode: 7, Layout: goldenLayout},
		encode: (&Purge{Inode: 7, Layout: goldenLayout}).encode,
		decode: func(b []byte) (any, error) { return decodePurge(b) },
	},
	"purge of few stripes": {
		hex: "01070000000000000002010402060504030000100000000200" + "03" + "0900000000000000", value: Purge{7, goldenLayout, 3, 9},
		encode: (&Purge{7, goldenLayout, 3, 9}).encode,
		decode: func(b []byte) (any, error) { return decodePurge(b) },
	},
	"trimming": {
		hex: "0103000000320000000000000002010402060504030000100000000200", value: truncation{3, 50, goldenLayout, 0},
		encode: (&truncation{3, 50, goldenLayout, 0}).encode,
		decode: func(b []byte) (any, error) { return decodeTruncation(b) },
	},
	"trimming to an end": {
		hex: "01030000003200000000000000020104020605040300001000000002006400000000000000", value: truncation{3, 50, goldenLayout, 100},
		encode: (&truncation{3, 50, goldenLayout, 100}).encode,
		decode: func(b []byte) (any, error) { return decodeTruncation(b) },
	},
	"counters": {
		hex:    "010100000000000000020000000300000000000000040000000500000000000000060000000000000007000000000000000800000000000000",
		value:  counters{1, 2, 3, 4, 5, 6, 7, 8},
		encode: (&counters{1, 2, 3, 4, 5, 6, 7, 8}).encode,
		decode: func(b []byte) (any, error) { return decodeCounters(b) },
	},
	"locks": {
		hex: "010100000001000000" + "0001010000000200000000000000" + "0300000000000000040000000000000005000000" +
			"06000000000000000700000000000000" + "01" + "0102080000000900000000000000" + "0000000000000000ffffffffffffffff0a000000" +
			"01000000" + "0000000000000000ffffffffffffffff",
		value:  goldenLocks,
		encode: goldenLocks.encode,
		decode: func(b []byte) (any, error) { return decodeLocks(b) },
	},
}

var golden = &Inode{
	Attr: attr.Attr{
		Inode: 7, Mode: attr.TypeFile | 0o600, Nlink: 2, UID: 10, GID: 11, Rdev: 12, Size: 100, Atime: 1, Mtime: 2, Ctime: 3, Btime: 4,
		Parent: 5, Change: 6, Layout: goldenLayout, Trims: []attr.Trim{{Size: 50, Tag: rfs.Tag{HLC: 7, Session: 8, Seq: 9}, Swept: true}},
	},
	written: true, target: "to", counted: counted{attr.Accounts{0, attr.UserAccount(10), attr.GroupAccount(11)}, attr.Quota{Bytes: 100, Files: 1}},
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
	n.Trims, n.written, n.target = nil, false, ""
	n.Place = attr.Place{Pack: 1<<47 | 9, Start: 8, Off: 7}
	n.packed = n.inPack()
	return &n
}()

var goldenPack = &pack{files: 3, live: 5, size: 20, first: 7, last: 9, since: 11, next: 1<<47 | 12, layout: goldenLayout}

// goldenNear is golden without truncations, of which targets have had three stripes at most.
var goldenNear = func() *Inode {
	n := *golden
	n.Trims, n.reach = nil, 4
	return &n
}()

var goldenLocks = &lockTable{
	held: []locks.Lock{{Span: locks.Span{Start: 3, End: 4}, Who: locks.Owner{Session: 1, Owner: 2}, Type: attr.ReadLock, PID: 5}},
	waits: []*wait{{
		key: RequestID{6, 7}, granted: true, spans: []locks.Span{{Start: 0, End: ^uint64(0)}},
		want: locks.Lock{Span: locks.Span{Start: 0, End: ^uint64(0)}, Who: locks.Owner{Session: 8, Owner: 9}, Flock: true, Type: attr.WriteLock, PID: 10},
	}},
}

// The encodings are on disks: they must stay.
func TestGoldenValues(t *testing.T) {
	for name, v := range values {
		want, err := hex.DecodeString(v.hex)
		metatest.OK(t, err)
		if got := v.encode(); !bytes.Equal(got, want) {
			t.Errorf("%s is\n%x, want\n%x", name, got, want)
		}
		got, err := v.decode(want)
		if err != nil || !reflect.DeepEqual(got, v.value) {
			t.Errorf("%s decodes to\n%+v, %v; want\n%+v", name, got, err, v.value)
		}
		unknown := byte(2)
		if _, isInode := v.value.(*Inode); isInode {
			unknown = extensionVersion + 1
		}
		if _, err := v.decode(append([]byte{unknown}, want[1:]...)); err == nil {
			t.Errorf("%s of version %d is taken", name, unknown)
		}
		if _, err := v.decode(nil); err == nil {
			t.Errorf("an empty %s is taken", name)
		}
	}
}

// FuzzValues: a decoder takes any bytes, and what it takes it encodes the same.
func FuzzValues(f *testing.F) {
	for _, v := range values {
		f.Add(v.encode())
	}
	negative := (&Inode{Attr: attr.Attr{Mode: attr.TypeFile, Holes: 1}}).encode()
	negative[len(negative)-1] = 0x80 // of the holes
	f.Add(negative)
	f.Add(append([]byte{1, 4 + 4 + 4: 0}, 5, 0, 0, 0, 0, 0, 0, 0)) // locks at home with session 0
	f.Fuzz(func(t *testing.T, b []byte) {
		if n, err := decodeNode(7, b); err == nil {
			again, err := decodeNode(7, n.encode())
			if err != nil || !reflect.DeepEqual(n, again) {
				t.Errorf("inode %+v becomes %+v, %v", n, again, err)
			}
		}
		if lt, err := decodeLocks(b); err == nil {
			if again, err := decodeLocks(lt.encode()); err != nil || !reflect.DeepEqual(lt, again) {
				t.Errorf("locks %+v become %+v, %v", lt, again, err)
			}
		}
		for _, v := range values {
			v.decode(b)
		}
	})
}

// hostile are commands to begin with: of each kind, on the machine of hostileFS.
func hostile() (out []*metapb.Command) {
	dir, file, owner := uint64(2), uint64(3), &metapb.LockSpec{Type: 2, End: 10}
	target, name := []byte{1, 15: 0}, []byte("x")
	for _, cmd := range []*metapb.Command{
		{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{Name: "s"}}},
		{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{1, 1}, Expired: true}}},
		{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: 1, Name: name, Open: 3}}},
		{Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: dir, Name: name, Mode: attr.TypeDir}}},
		{Op: &metapb.Command_Link{Link: &metapb.Link{Inode: file, Parent: 1, Name: name}}},
		{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: dir, Name: []byte("f")}}},
		{Op: &metapb.Command_Rename{Rename: &metapb.Rename{Parent: 1, Name: []byte("d"), NewParent: dir, NewName: name}}},
		{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: file, Size: new(int64(9)), Tag: &metapb.Tag{Hlc: 1}}}},
		{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: file, Mode: 3}}},
		{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: file, Mode: 3, Count: 9}}}}},
		{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: file, Size: 8}}},
		{Op: &metapb.Command_ReserveAppend{ReserveAppend: &metapb.ReserveAppend{Inode: file, N: 8}}},
		{Op: &metapb.Command_TrimDone{TrimDone: &metapb.TrimDone{Inode: file, Tag: &metapb.Tag{Hlc: 1}}}},
		{Op: &metapb.Command_TrimSwept{TrimSwept: &metapb.TrimSwept{Inode: file, Tag: &metapb.Tag{Hlc: 1}}}},
		{Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Inode: file, Name: name, Value: name}}},
		{Op: &metapb.Command_Removexattr{Removexattr: &metapb.Removexattr{Inode: file, Name: name}}},
		{Op: &metapb.Command_RecallDone{RecallDone: &metapb.RecallDone{Inode: file, At: 99}}},
		{Op: &metapb.Command_Lock{Lock: &metapb.Lock{Inode: file, Wait: true, Spec: owner}}},
		{Op: &metapb.Command_Settle{Settle: &metapb.Settle{WaitSeq: 1, Cancel: true, Open: 1}}},
		{Op: &metapb.Command_SetLayout{SetLayout: &metapb.SetLayout{Inode: dir}}},
		{Op: &metapb.Command_RegisterNode{RegisterNode: &metapb.RegisterNode{Id: target, Name: "n"}}},
		{Op: &metapb.Command_RegisterTarget{RegisterTarget: &metapb.RegisterTarget{Id: target, Node: []byte{9, 15: 0}, Capacity: 1}}},
		{Op: &metapb.Command_TargetState{TargetState: &metapb.TargetState{Targets: [][]byte{target}}}},
		{Op: &metapb.Command_TargetSpace{TargetSpace: &metapb.TargetSpace{Spaces: []*metapb.Space{{Target: target, Used: 5}}}}},
		{Op: &metapb.Command_SlotSynced{SlotSynced: &metapb.SlotSynced{Target: target, Slots: []*metapb.SlotEpoch{{Slot: 1, Epoch: 1}}}}},
		{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{Name: "q", Scheme: "ec:2+1", Slots: 4}}},
		{Op: &metapb.Command_DrainTarget{DrainTarget: &metapb.DrainTarget{Target: target}}},
		{Op: &metapb.Command_RemoveTarget{RemoveTarget: &metapb.RemoveTarget{Target: target}}},
		{Op: &metapb.Command_RemoveNode{RemoveNode: &metapb.RemoveNode{Node: target}}},
		{Op: &metapb.Command_MoveSlots{MoveSlots: &metapb.MoveSlots{Moves: []*metapb.Move{{Slot: 1, Index: 1, From: target, To: target}}}}},
		{Op: &metapb.Command_Maintenance{Maintenance: &metapb.Maintenance{Node: target, Until: 5}}},
		{Op: &metapb.Command_RebuildWithin{RebuildWithin: &metapb.RebuildWithin{Length: 5}}},
		{Op: &metapb.Command_Purged{Purged: &metapb.Purged{Cursors: []*metapb.Cursor{{Target: target, Seq: 1}}}}},
		{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: file, Size: 9}}},
	} {
		cmd.Nonce, cmd.Seq, cmd.Session = testNonce, 1<<20+uint64(len(out)), 1
		out = append(out, cmd)
	}
	return out
}

func hostileFS(t testing.TB) *fs {
	m := &fs{newMachine(t).pool(), 0}
	m.id = m.session()
	m.run("mkdir d")
	m.run("create d/f")
	return m
}

// FuzzCommand: whatever a command says, it is applied or refused, and the
// mirror stays what the keys say. (A panic would stop all replicas, for good.)
func FuzzCommand(f *testing.F) {
	for _, cmd := range hostile() {
		b, err := proto.Marshal(cmd)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		cmd := new(metapb.Command)
		if proto.Unmarshal(b, cmd) != nil {
			return
		}
		m := hostileFS(t)
		m.apply(cmd)
		m.check()
	})
}

// The same at random, on one machine that has been through all before.
func TestHostileCommands(t *testing.T) {
	rnd := metatest.Seeded(t)
	m := hostileFS(t)
	for i := range 6000 {
		seeds := hostile()
		b, err := proto.Marshal(seeds[rnd.IntN(len(seeds))])
		metatest.OK(t, err)
		for range rnd.IntN(4) {
			b[rnd.IntN(len(b))] = byte(rnd.IntN(256))
		}
		cmd := new(metapb.Command)
		if proto.Unmarshal(b, cmd) != nil {
			continue
		}
		if rnd.IntN(3) > 0 {
			cmd.Nonce, cmd.Seq, cmd.Session = testNonce, m.seq+uint64(rnd.IntN(5)), uint32(rnd.IntN(4))
			m.seq++
		}
		if p := cmd.GetCreatePool(); p != nil {
			p.Slots = min(p.Slots, 64)
		}
		m.apply(cmd)
		if i%500 == 0 {
			m.check()
		}
	}
	m.check()
}

// A map of a later version is refused by name, in the state of a replica as in a client.
func TestMapOfALaterVersion(t *testing.T) {
	b := codec.EncodeMap(&placement.Map{ClusterID: metatest.ClusterID, Version: placement.Newest + 1, Epoch: 5})
	if _, err := codec.DecodeMap(append(b, "fields of that version"...)); !errors.Is(err, attr.ErrTooOld) {
		t.Errorf("decoded: %v", err)
	}
	m := newMachine(t)
	metatest.OK(t, m.s.staged.db.Set(keyOf(HalfA, kMap), b, nil))
	if err := m.s.OpenHalf(HalfA); !errors.Is(err, attr.ErrTooOld) {
		t.Errorf("loaded: %v", err)
	}
}
