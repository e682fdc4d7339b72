package state

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func (m *machine) offline(change func(t *Tx, index uint64)) {
	index := m.s.Summary().Index
	metatest.Must[Effects](m.t)(m.s.Update(index, 1, func(t *Tx) error { change(t, index); return nil }))
}

func TestARecoveryTrustsNoHashAndEndsNoGrace(t *testing.T) {
	f, now := newFS(t), time.Unix(1e9, 0)
	f.run("touch f")
	root, spared := user{fs: f, dir: uint64(rfs.RootInode)}, &metapb.Snapshot{Spared: 1}
	if f.hashAll(root.hashed(), true); root.hashed().GetSum() == nil {
		t.Fatal("no hash is recorded")
	}
	f.offline(func(tx *Tx, index uint64) {
		f.s.catalog.setOf(tx, rfs.RootInode).All = []*metapb.Snapshot{spared}
		f.s.Leap(tx, index, 0, hlc.FromTime(now))
	})
	if n := f.countKeys(kHash); n != 0 || spared.GetSpared() != now.UnixNano() {
		t.Errorf("%d hashes are left, and the snapshot is %v", n, spared)
	}
}

func TestAFurtherGroupPausesAfterARecoveryOfTheFirst(t *testing.T) {
	first, further, _, _ := twoGroups(t)
	op := &grouppb.Followed{Map: codec.EncodeMap(placement.Recovered(first.s.Map()))}
	further.want(further.do(0, (&grouppb.Command{Op: &grouppb.Command_Followed{Followed: op}}).Wrap()), wire.StatusOK)
	further.offline(func(tx *Tx, _ uint64) { // its first rule arrives an hour later
		tx.served = further.s.trash.clock.last + int64(time.Hour)
		further.s.trash.startClock(tx)
	})
	if got := further.s.Upkeep().Paused; got != reprieve-time.Hour {
		t.Errorf("it pauses for %v", got)
	}
}

func TestARecoveryForgetsUnfinishedBorders(t *testing.T) {
	f, _, _, _ := twoGroups(t)
	op := &metapb.Mknod{Parent: f.ino("d"), Name: []byte("c"), Mode: attr.TypeDir, Birth: &metapb.Birth{Group: new(uint32(1))}}
	id := f.apply(&metapb.Command{Nonce: testNonce + 2, Seq: 1, Op: &metapb.Command_Mknod{Mknod: op}}).GetAwaits()
	if f.offline(func(tx *Tx, index uint64) { f.s.Leap(tx, index, 0, 0) }); id == 0 || len(f.s.intents.all) > 0 {
		t.Errorf("the intent was %d, and %v are left", id, f.s.intents.all)
	}
}

// A closed group can be removed without a question.
func TestARestoredTableHearsThatAGroupIsOpen(t *testing.T) {
	first, further, _, _ := twoGroups(t)
	table := proto.CloneOf(first.s.cluster.groups.table)
	table.Find(1).State = grouppb.Group_CLOSED
	if first.s.cluster.noteReport(table, groupView{further.s}.Report()); table.Find(1).GetState() != grouppb.Group_DRAINING {
		t.Errorf("the table is %v", table)
	}
}

func TestARestoreDeletesNothingOfItsSessions(t *testing.T) {
	f := newFS(t)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Numbers: 8}}}), wire.StatusOK)
	f.offline(func(tx *Tx, index uint64) {
		f.s.publisher.promise(tx, f.id)
		f.s.Leap(tx, index, 0, 0)
	})
	if now := f.s.Summary(); now.Purges != 0 || now.Sessions != 0 {
		t.Errorf("%d deletions are queued, and %d sessions live", now.Purges, now.Sessions)
	}
}

// The rewrite may have ended before a newer backup.
func TestARestoreKeepsTheNewPackOfARewrite(t *testing.T) {
	u := newFS(t).project("d")
	u.pack("a", 5000, 10)
	begin := func() rfs.InodeID {
		op := &metapb.Repack{Pack: uint64(attr.PackOf(100))}
		return rfs.InodeID(u.do(0, &metapb.Command{Op: &metapb.Command_Repack{Repack: op}}).GetOffset())
	}
	next := begin()
	u.offline(func(tx *Tx, index uint64) { u.s.Leap(tx, index, 0, 0) })
	if again := begin(); next == 0 || again <= next || u.isPurged(next) {
		t.Errorf("the new packs are %v and %v; the first is deleted: %v", next, again, u.isPurged(next))
	}
}

func TestForgottenSessionsEndEverywhere(t *testing.T) {
	f := newFS(t)
	forgotten, cursor := f.s.cluster.counters.NextSession, f.s.cluster.counters.nextEnded
	f.offline(func(tx *Tx, index uint64) { f.s.Leap(tx, index, 0, 0) })
	rep := f.s.sessions.HeartbeatReply(&metapb.Heartbeat{EndedSince: cursor, TakesOpen: true}, 0)
	if rep.GetEndedBelow() <= forgotten || len(rep.GetOpen()) != len(f.s.sessions.live) {
		t.Errorf("a daemon hears %v", rep)
	}
	if _, next := f.s.sessions.endedFor(&grouppb.Report{EndedSince: cursor}, rep.GetEndedCursor()); next != 0 {
		t.Errorf("a further group goes on with the cursor %d", next)
	}
	for fenced, want := range map[uint32]int{cursor: 0, rep.GetEndedCursor(): 1} {
		if ended, _ := f.s.sessions.endedFor(&grouppb.Report{Joined: []uint32{forgotten}}, fenced); len(ended) != want {
			t.Errorf("with fences below %d, it ends the sessions %v", fenced, ended)
		}
	}
}
