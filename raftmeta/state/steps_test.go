package state

import (
	"bytes"
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A large Batch is applied in steps. Another leader may send the steps again, from the first one on: each takes effect
// once, and the answer comes when all have.
func TestABatchContinues(t *testing.T) {
	f := newFS(t)
	f.run("mkdir d")
	dir := f.ino("d")
	const all, step = 10, 4
	rep := f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: dir, Numbers: all}}}), wire.StatusOK)
	var cmds []*metapb.Command
	for i := range all {
		made := &metapb.Made{Inode: uint64(rep.GetOffset()) + uint64(i)}
		cmds = append(cmds, &metapb.Command{Time: 1, Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: fmt.Append(nil, i), Made: made}}})
	}
	f.seq++
	send := func(at int) *metapb.Response {
		some := &metapb.Batch{Commands: cmds[at:min(at+step, all)], At: uint32(at), Of: all}
		rep := f.apply(&metapb.Command{Nonce: testNonce, Seq: f.seq, Ack: f.seq, Session: uint32(f.id), Time: 1, Op: &metapb.Command_Batch{Batch: some}})
		f.check()
		return rep
	}
	for _, x := range []struct {
		at, files int
		answered  bool
	}{
		{at: 4}, {at: 0, files: 4}, {at: 8, files: 4}, // the leader lost the second step
		{at: 0, files: 4}, {at: 4, files: 8}, {at: 8, files: 10, answered: true},
		{at: 0, files: 10, answered: true}, {at: 4, files: 10, answered: true},
	} {
		rep := send(x.at)
		if n := int(f.stat("d").GetAttr().GetSize()); n != x.files || (rep != nil) != x.answered {
			t.Errorf("after the step from change %d there are %d files, want %d; answer %v", x.at, n, x.files, rep)
		}
		if rep != nil && len(rep.GetBatch()) != all {
			t.Errorf("the answer has %d results, want %d", len(rep.GetBatch()), all)
		}
		if b, err := proto.Marshal(rep); rep != nil && (err != nil || !bytes.Equal(b, f.s.answers.askers[testNonce].results[f.seq])) {
			t.Errorf("the stored answer differs from the answer: %v", err)
		}
	}
	// A session that ends between two steps hears so.
	f.seq++
	if rep := send(0); rep != nil {
		t.Errorf("first step: %v", rep)
	}
	f.apply(&metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}}}})
	if rep := send(4); wire.Status(rep.GetStatus()) != wire.StatusSessionLost {
		t.Errorf("step after the end of the session: %v", rep)
	}
}

// No command touches more than some hundred keys, however much a client has or a site holds.
func TestStepsAreBounded(t *testing.T) {
	const most = 8 * ReleaseStep
	m := newMachine(t).pool()
	check := func(what string) {
		t.Helper()
		if m.touched > most {
			t.Errorf("%s touches %d keys, want %d at most", what, m.touched, most)
		}
	}
	ids := m.holdAll(3, 5000)
	m.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: ids, Expired: true}}})
	check("the end of sessions with 5000 files")
	for len(m.s.sessions.leftovers) > 0 {
		m.do(0, closing(m.s.Leftovers(ReleaseStep)))
		check("the release of their files")
	}
	m.check()
}

// A command whose map was prepared changes the same keys as one whose map was not, also where another one comes first.
func TestPreparedMaps(t *testing.T) {
	ready, plain := newMachine(t).pool(), newMachine(t).pool()
	down := func(n byte, up bool) *metapb.Command {
		return &metapb.Command{Time: 5, Op: &metapb.Command_TargetState{TargetState: &metapb.TargetState{Targets: [][]byte{append([]byte{1, n}, make([]byte, 14)...)}, Up: up}}}
	}
	cmds := []*metapb.Command{down(1, false), down(2, false), down(2, false), down(1, true)}
	ready.s.Prepare(cmds[0])
	from := ready.s.cluster.prepared.from
	if from != ready.s.cluster.cmap || ready.s.cluster.prepared.next.Epoch != from.Epoch+1 {
		t.Fatalf("prepared %+v from epoch %d", ready.s.cluster.prepared, ready.s.cluster.cmap.Epoch)
	}
	ready.s.Prepare(cmds[1])
	ready.apply(cmds[0])
	plain.apply(cmds[0])
	ready.s.Prepare(cmds[3]) // changes nothing while the target is up
	for _, cmd := range cmds[1:] {
		ready.apply(cmd)
		plain.apply(cmd)
		ready.s.Prepare(cmd)
	}
	ready.check()
	if !bytes.Equal(ready.s.cluster.mapBytes, plain.s.cluster.mapBytes) {
		t.Errorf("the prepared map is\n%x, want\n%x", ready.s.cluster.mapBytes, plain.s.cluster.mapBytes)
	}
}
