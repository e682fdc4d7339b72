package state

import (
	"encoding/hex"
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// groupMirror prints what the state has in memory about groups.
func (s *Machine) groupMirror() string {
	gs, is := &s.cluster.groups, &s.intents
	return fmt.Sprint(gs.self, gs.table, is.all, is.senders, s.accounts.loans.of, is.removing, len(is.awaited))
}

func TestTheBytesOfRoles(t *testing.T) {
	plain := &Inode{Attr: attr.Attr{Inode: 7, Mode: attr.TypeDir | 0o755}}
	for want, n := range map[string]*Inode{
		"01000000":                 {Attr: plain.Attr, role: spread},
		"0e000000":                 {Attr: plain.Attr, role: stub | 3<<2},
		"000000000900000080000000": {Attr: attr.Attr{Inode: 7, Mode: plain.Mode, Outer: route.FirstLent*route.BlockSize + 9}},
	} {
		b := n.encode()
		if got := hex.EncodeToString(b); got != hex.EncodeToString(plain.encode())+want {
			t.Errorf("%+v is stored as %s", n, got)
		}
		if back := metatest.Must[*Inode](t)(decodeNode(7, b)); back.role != n.role || back.Outer != n.Outer {
			t.Errorf("%+v comes back as %+v", n, back)
		}
	}
}

// twoGroups returns a first group with the directory d, which has a quota, and a further one with the top of d/b. It
// also returns all commands about groups that this has taken.
func twoGroups(t testing.TB) (first *fs, further *machine, top uint64, took []*metapb.Command) {
	first = hostileFS(t)
	do := func(m *machine, cmd *grouppb.Command) *metapb.Response {
		took = append(took, cmd.Wrap())
		return m.want(m.do(0, cmd.Wrap()), wire.StatusOK)
	}
	dir, limit := first.ino("d"), &metapb.Amount{Files: 50, Bytes: 1 << 30}
	first.want(first.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: dir, Limit: limit}}}), wire.StatusOK)
	do(first.machine, &grouppb.Command{Op: &grouppb.Command_Add{Add: &grouppb.Group{Replicas: []*metapb.Addr{{Address: "a"}}}}})
	further = newGroup(t, placement.Newest, &grouppb.Self{Number: 1, Blocks: []uint32{route.FirstLent}})
	do(further, &grouppb.Command{Op: &grouppb.Command_Followed{Followed: &grouppb.Followed{Map: first.s.cluster.mapBytes, Serves: true}}})
	do(first.machine, &grouppb.Command{Op: &grouppb.Command_Reported{Reported: groupView{further.s}.Report()}})
	further.want(further.do(0, &metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{Joins: uint32(first.id)}}}), wire.StatusOK)

	mkdir := &metapb.Mknod{Parent: dir, Name: []byte("b"), Mode: attr.TypeDir, Birth: &metapb.Birth{Group: new(uint32(1))}}
	took = append(took, &metapb.Command{Op: &metapb.Command_Mknod{Mknod: mkdir}})
	id := first.apply(&metapb.Command{Nonce: testNonce + 1, Seq: 1, Op: &metapb.Command_Mknod{Mknod: mkdir}}).GetAwaits()
	deliver := &grouppb.Command{Op: &grouppb.Command_Deliver{Deliver: &grouppb.Delivery{Intent: groupView{first.s}.Intent(id)}}}
	do(further, deliver) // it lacks room
	loans := &grouppb.Loans{Stamp: &grouppb.Stamp{From: 1}, All: []*grouppb.Loan{{Account: dir, Want: &metapb.Amount{Files: 9}}}}
	got := new(grouppb.Loans)
	metatest.OK(t, proto.Unmarshal(do(first.machine, &grouppb.Command{Op: &grouppb.Command_Lend{Lend: loans}}).GetGroup(), got))
	do(further, &grouppb.Command{Op: &grouppb.Command_Adopt{Adopt: got}})
	do(first.machine, &grouppb.Command{Op: &grouppb.Command_Finish{Finish: &grouppb.Finish{Id: id, Answer: do(further, deliver)}}})
	return first, further, first.ino("d/b"), took
}

// A replica that catches up applies in one batch what the others have applied one by one.
func TestABranchThatEndsInABatchBeginsAnew(t *testing.T) {
	const account = 77
	_, further, _, _ := twoGroups(t)
	mk := &grouppb.Make{
		Parent: &metapb.Attr{Mode: attr.TypeDir}, Op: &metapb.Mknod{Mode: attr.TypeDir},
		Inherited: &grouppb.Inherited{Outer: account, Account: account, Limit: &metapb.Amount{Files: 9}},
	}
	in := &grouppb.Intent{Id: 1 << 20, Kind: &grouppb.Intent_Make{Make: mk}}
	deliver := &grouppb.Command{Op: &grouppb.Command_Deliver{Deliver: &grouppb.Delivery{Intent: in}}}
	before := further.s.cluster.counters.Inodes
	further.stage(deliver.Wrap(), (&grouppb.Command{Op: &grouppb.Command_Drop{Drop: account}}).Wrap(), deliver.Wrap())
	metatest.OK(t, further.s.Write(commitUnsynced))
	if made := further.s.cluster.counters.Inodes - before; made != 0 || further.s.accounts.ownLoan(account) == nil {
		t.Errorf("%d directories were made without room, and the branch has the record %v", made, further.s.accounts.ownLoan(account))
	}
}

func TestABorderInheritsWhatItsOwnBatchHasSet(t *testing.T) {
	first, _, _, _ := twoGroups(t)
	dir := first.ino("d")
	set := func(cmd *metapb.SubtreeCommand) *metapb.Command {
		cmd.Dir = dir
		return &metapb.Command{Op: &metapb.Command_Subtree{Subtree: cmd}}
	}
	mkdir := &metapb.Mknod{Parent: dir, Name: []byte("c"), Mode: attr.TypeDir, Birth: &metapb.Birth{Group: new(uint32(1))}}
	first.stage(
		set(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(time.Hour)}}}),
		set(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: &metapb.OpenStream{}}}),
		&metapb.Command{Nonce: testNonce + 2, Seq: 1, Op: &metapb.Command_Mknod{Mknod: mkdir}},
	)
	metatest.OK(t, first.s.Write(commitUnsynced))
	from := first.s.intents.all[first.s.intents.awaited[RequestID{testNonce + 2, 1}]].GetMake().GetInherited()
	if len(from.GetTrashes()) != 1 || len(from.GetStreams()) != 1 {
		t.Errorf("the top inherits %v, want a trash and a stream", from)
	}
}

// A search for bytes that has found none must not refuse the commands that wait for a file meanwhile.
func TestBytesAndFilesOfABranchRunOutSeparately(t *testing.T) {
	first, further, top, _ := twoGroups(t)
	const arrived = 5
	dir := first.ino("d")
	mknodAfter := func(x *grouppb.Loan) *metapb.Response {
		x.Account, x.Holds, x.Limit = dir, &metapb.Amount{Files: 1}, &metapb.Amount{Files: 50, Bytes: 1 << 30}
		further.want(further.do(0, (&grouppb.Command{Op: &grouppb.Command_Adopt{Adopt: &grouppb.Loans{All: []*grouppb.Loan{x}}}}).Wrap()), wire.StatusOK)
		op := &metapb.Mknod{Parent: top, Name: []byte("f"), Mode: attr.TypeFIFO}
		return further.do(0, &metapb.Command{Arrived: arrived, Op: &metapb.Command_Mknod{Mknod: op}})
	}
	for _, x := range []*grouppb.Loan{{OutOfBytes: arrived}, {OutOfFiles: arrived - 1}} {
		if rep := mknodAfter(x); rep.GetDelegated() != uint64(attr.RoomElsewhere(rfs.InodeID(dir))) {
			t.Errorf("after %v the command does not wait for room: %v", x, rep)
		}
	}
	further.want(mknodAfter(&grouppb.Loan{OutOfFiles: arrived}), wire.StatusQuota)
}

// A panic would stop all replicas for good, and a mirror that differs from its keys would part them at the next restart.
func TestHostileCommandsAtABorder(t *testing.T) {
	rnd := metatest.Seeded(t)
	for range testseed.Steps(12, 300) {
		first, further, top, seeds := twoGroups(t)
		dir, name := first.ino("d"), []byte("x")
		deliver := func(in *grouppb.Intent) *grouppb.Command {
			return &grouppb.Command{Op: &grouppb.Command_Deliver{Deliver: &grouppb.Delivery{SettledBelow: 3, Intent: in}}}
		}
		for _, cmd := range []*grouppb.Command{
			deliver(&grouppb.Intent{Id: 99, Kind: &grouppb.Intent_Rmdir{Rmdir: top}}),
			deliver(&grouppb.Intent{Id: 99, Kind: &grouppb.Intent_RemoveAll{RemoveAll: top}}),
			{Op: &grouppb.Command_Inherit{Inherit: &grouppb.Inheritance{All: []*grouppb.Inherited{{Top: top, Outer: 1, Account: 1, Until: 5}}}}},
			{Op: &grouppb.Command_AdoptTop{AdoptTop: &grouppb.Adoption{Dir: 1, Name: name, Top: &metapb.Attr{Inode: top + 1, Mode: attr.TypeDir}}}},
			{Op: &grouppb.Command_Finish{Finish: &grouppb.Finish{Id: first.s.cluster.counters.NextInode}}},
			{Op: &grouppb.Command_Exhausted{Exhausted: &grouppb.Loan{Account: dir, OutOfBytes: 9, OutOfFiles: 9}}},
			{Op: &grouppb.Command_Followed{Followed: &grouppb.Followed{Owners: &grouppb.OwnerLimits{All: []*metapb.Quota{{Account: uint64(attr.UserAccount(0)), Limit: &metapb.Amount{Files: 2}}}}}}},
			{Op: &grouppb.Command_Shrink{Shrink: dir}}, {Op: &grouppb.Command_Drop{Drop: dir}}, {Op: &grouppb.Command_Close{Close: true}},
			{Op: &grouppb.Command_Drain{Drain: &grouppb.Drain{Group: 1}}}, {Op: &grouppb.Command_Remove{Remove: 1}},
			{Op: &grouppb.Command_RemoveLost{RemoveLost: 1}},
		} {
			seeds = append(seeds, cmd.Wrap())
		}
		seeds = append(seeds, []*metapb.Command{
			{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: dir, Name: []byte("b"), Dir: true}}},
			{Op: &metapb.Command_Rename{Rename: &metapb.Rename{Parent: dir, Name: []byte("b"), NewParent: 1, NewName: name}}},
			{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: top, Name: name}}},
			{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: top, Uid: new(uint32(5))}}},
			{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: top, Limit: &metapb.Amount{Files: 3}}}},
			{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: top, Remove: true}}},
			{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: dir, Remove: true}}},
			{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: top}}},
		}...)
		for range 250 {
			b := grouppb.Encode(seeds[rnd.IntN(len(seeds))])
			for range rnd.IntN(3) {
				b[rnd.IntN(len(b))] = byte(rnd.IntN(256))
			}
			if cmd := new(metapb.Command); proto.Unmarshal(b, cmd) == nil {
				[]*machine{first.machine, further}[rnd.IntN(2)].do(rfs.SessionID(rnd.IntN(2)), cmd)
			}
		}
		for _, m := range []*machine{first.machine, further} {
			m.check()
			m.checkUsage()
		}
	}
}

// checkUsage compares what the accounts of directories count in this group with its inodes.
func (m *machine) checkUsage() {
	m.t.Helper()
	want := map[rfs.InodeID]attr.Quota{}
	v := m.s.View()
	defer v.Close()
	metatest.OK(m.t, v.nodes(1, attr.StockAccount, func(n *Inode) (bool, error) {
		want[n.Account] = want[n.Account].Add(n.Counts())
		return true, nil
	}))
	for id, q := range want {
		if got := m.s.accounts.usedHere(id); id != 0 && got != q {
			m.t.Errorf("account %v counts %v, and has %v", id, got, q)
		}
	}
}

func TestAGroupOnlyGainsLentBlocks(t *testing.T) {
	const own = route.FirstLent
	_, further, _, _ := twoGroups(t)
	follow := func(blocks ...uint32) *metapb.Response {
		return further.do(0, (&grouppb.Command{Op: &grouppb.Command_Followed{Followed: &grouppb.Followed{Blocks: blocks}}}).Wrap())
	}
	further.want(follow(0, own), wire.StatusInvalid)
	further.want(follow(own+1, own+2), wire.StatusInvalid)
	further.want(follow(own, own), wire.StatusInvalid)
	further.want(follow(own, route.LastLent+1), wire.StatusInvalid)
	further.want(follow(own, own+2), wire.StatusOK)
	further.checkUsage()
}

func TestAGroupSurvivesAMapFromBeforeGroups(t *testing.T) {
	for version := placement.Version1; version < placement.Version8; version++ {
		_, further, top, _ := twoGroups(t)
		old := *further.s.Map()
		old.Version, old.Epoch = version, old.Epoch+1
		for _, cmd := range []*grouppb.Command{
			{Op: &grouppb.Command_Followed{Followed: &grouppb.Followed{Map: codec.EncodeMap(&old)}}},
			{Op: &grouppb.Command_Deliver{Deliver: &grouppb.Delivery{Intent: &grouppb.Intent{Id: 99, Kind: &grouppb.Intent_Rmdir{Rmdir: top}}}}},
		} {
			further.want(further.do(0, cmd.Wrap()), wire.StatusOK)
		}
		if a, err := further.s.Attr(rfs.InodeID(top)); a != nil || err != nil || further.s.Version() != version {
			t.Errorf("a map of version %d leaves version %d and the top %v: %v", version, further.s.Version(), a, err)
		}
		further.check()
	}
}

func TestAStubCountsForNothing(t *testing.T) {
	first, _, _, _ := twoGroups(t)
	for _, line := range []string{"rename d/b d/c", "rename d/c d/b"} {
		if st := first.run(line); st != wire.StatusOK {
			t.Fatalf("%s: %v", line, st)
		}
		first.checkUsage()
	}
}

// The targets still have the shards of the groups that were added after a backup.
func TestNoBlockIsLentAgainAfterARecovery(t *testing.T) {
	add := func(m *machine, n int) (first, last uint32) {
		for range n {
			cmd := &grouppb.Command{Op: &grouppb.Command_Add{Add: &grouppb.Group{Replicas: []*metapb.Addr{{Address: "a"}}}}}
			m.want(m.do(0, cmd.Wrap()), wire.StatusOK)
		}
		all := groupView{m.s}.Table().GetGroups()
		return all[len(all)-n].GetBlocks()[0], all[len(all)-1].GetBlocks()[0]
	}
	for before := range 2 {
		lost, restored := hostileFS(t).machine, hostileFS(t).machine
		for range before {
			add(lost, 1)
			add(restored, 1)
		}
		_, used := add(lost, route.MaxGroups-1-before)
		index := restored.s.Summary().Index
		metatest.Must[Effects](t)(restored.s.Update(index, 1, func(tx *Tx) error {
			restored.s.Leap(tx, index, 0, 0)
			return nil
		}))
		if next, _ := add(restored, 1); next <= used {
			t.Errorf("a backup with %d further groups lends block %d, and the lost state had got to %d", before, next, used)
		}
	}
}

func TestALateCopyOfARefusedRmdirRemovesNothing(t *testing.T) {
	_, further, top, _ := twoGroups(t)
	in := &grouppb.Intent{Id: 1 << 60, Kind: &grouppb.Intent_Rmdir{Rmdir: top}}
	rmdir, name := &grouppb.Command{Op: &grouppb.Command_Deliver{Deliver: &grouppb.Delivery{Intent: in}}}, []byte("f")
	for _, cmd := range []*metapb.Command{
		{Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: top, Name: name, Mode: attr.TypeFIFO}}},
		{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: top, Name: name}}},
	} {
		further.want(further.do(0, cmd), wire.StatusOK)
		further.want(further.do(0, rmdir.Wrap()), wire.StatusNotEmpty)
	}
}
