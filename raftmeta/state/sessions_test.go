package state

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// TestCaches tells who may cache what, and who is to be recalled.
func TestCaches(t *testing.T) {
	for name, story := range map[string]string{
		"the only reader":         `A open r: read`,
		"the only writer":         `A open w: read-write; A open r: read-write; A close w: ok; A has: read`,
		"readers share":           `A open r: read; B open r: read; recalls: []`,
		"a writer joins a reader": `A open r: read; B open w: none; recalls: [A none]; A done: ok; recalls: []`,
		"a reader joins a writer": `A open w: read-write; B open r: none; recalls: [A none]; A done: ok; recalls: []; A has: none`,
		"the writer opens again":  `A open w: read-write; B open w: none; A open w: none; recalls: [A none]; A has: read-write; A done: ok; recalls: []`,
		"the writer leaves":       `A open w: read-write; B open r: none; recalls: [A none]; A close w: ok; recalls: []; B open r: read`,
		"a late answer":           `A open w: read-write; B open r: none; recalls: [A none]; B close r: ok; A open w: read-write; A late: ok; A has: read-write`,
		"a session ends":          `A open w: read-write; B open r: none; recalls: [A none]; end A: ok; recalls: []`,
		"an idle reader":          `A open w: read-write; B open r: none; recalls: [A none]; A done: ok; B idle: ok; A regains: yes; A open r: read-write; B regains: no; recalls: []; B open r: none; recalls: [A none]`,
		"idle at once":            `A open w: read-write; B open r: none; B idle: ok; A idle: ok; recalls: []; B open r: read`,
		"all are idle":            `A open w: read-write; A idle: ok; B open w: read-write; B idle: ok; A regains: no; A has: none; A open r: read-write; recalls: []`,
		"the reader leaves":       `A open w: read-write; B open r: none; recalls: [A none]; A regains: no; A done: ok; A regains: no; B close r: ok; A regains: yes; A open r: read-write; A regains: no`,
		"the writer has left":     `A open w: read-write; B open r: none; recalls: [A none]; A done: ok; A close w: ok; B regains: yes; B open r: read`,
		"closed twice":            `A open r: read; A close r: ok; A close r: ok; A has: nothing`,
	} {
		t.Run(name, func(t *testing.T) {
			f := newFS(t)
			f.run("touch f")
			ino := rfs.InodeID(f.ino("f"))
			ids := map[string]rfs.SessionID{"A": f.session(), "B": f.session()}
			at := uint64(0)
			for _, step := range strings.Split(story, ";") {
				l, want, _ := strings.Cut(strings.TrimSpace(step), ": ")
				w := strings.Fields(l)
				mode := attr.OpenRead
				if w[len(w)-1] == "w" {
					mode = attr.OpenWrite
				}
				id, got := ids[w[0]], "ok"
				switch {
				case w[0] == "recalls":
					var out []string
					gs, _, _ := f.s.PendingRecalls(ino)
					for _, n := range []string{"A", "B"} {
						if i := slices.IndexFunc(gs, func(g Grant) bool { return g.Session == ids[n] }); i >= 0 {
							out = append(out, n+" "+gs[i].Mode.String())
						}
					}
					at, got = f.index, fmt.Sprint(out)
				case w[0] == "end":
					f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(ids[w[1]])}}}})
				case w[1] == "open":
					got = attr.CacheMode(f.want(f.do(id, &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(ino), Mode: uint32(mode)}}}), wire.StatusOK).GetOpen().GetCache()).String()
				case w[1] == "close":
					f.do(id, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: uint64(ino), Mode: uint32(mode)}}}}})
				case w[1] == "done" || w[1] == "late":
					f.do(id, &metapb.Command{Op: &metapb.Command_RecallDone{RecallDone: &metapb.RecallDone{Inode: uint64(ino), Mode: uint32(attr.CacheNone), At: at}}})
				case w[1] == "idle" && len(w) == 2:
					f.do(id, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: uint64(ino), Mode: uint32(attr.Idle)}}}}})
				case w[1] == "regains":
					got = map[bool]string{true: "yes", false: "no"}[f.s.grants.mayRegain(ino, id)]
				case w[1] == "has":
					if got = "nothing"; f.s.grants.opens[ino][id] != nil {
						got = f.s.grants.opens[ino][id].cache.String()
					}
				}
				if got != want {
					t.Errorf("%s: %s, want %s", l, got, want)
				}
				f.check()
			}
		})
	}
}

func TestAWriterThatDiesLeavesItsSizeToBeRecovered(t *testing.T) {
	f := newFS(t)
	f.run("create a")
	f.run("create b")
	f.run("open b")
	a, b := rfs.InodeID(f.ino("a")), rfs.InodeID(f.ino("b"))
	f.do(f.id, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: uint64(b), Mode: uint32(attr.OpenWrite)}}}}})
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: true}}})
	if _, ok := f.s.grants.recover[b]; ok || len(f.s.grants.recover) != 1 {
		t.Fatalf("to be recovered: %v, want %v alone", f.s.grants.recover, a)
	}
	f.check()
	for _, size := range []int64{100, 50} {
		f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: uint64(a), Size: size}}})
		if got := f.stat("a").GetAttr().GetSize(); got != 100 {
			t.Errorf("size %d, want 100", got)
		}
		f.check()
	}
	if len(f.s.grants.recover) != 0 {
		t.Error("it is still to be recovered")
	}
}

func TestAnOpenThatIsGivenUpIsUndone(t *testing.T) {
	f := newFS(t)
	f.run("touch f")
	f.run("openw f") // under f.seq
	ino := rfs.InodeID(f.ino("f"))
	undo := func(seq uint64) {
		f.seq++
		f.want(f.apply(&metapb.Command{
			Nonce: testNonce, Seq: f.seq, Ack: seq, Session: uint32(f.id),
			Op: &metapb.Command_Settle{Settle: &metapb.Settle{WaitSeq: seq, Cancel: true, Open: uint32(attr.OpenWrite)}},
		}), wire.StatusOK)
		f.check()
	}
	opened := f.seq
	undo(opened)
	undo(opened)
	if len(f.s.grants.opens[ino]) != 0 {
		t.Fatal("it is open")
	}
	late := f.seq + 5
	undo(late) // before it came
	f.want(f.apply(&metapb.Command{
		Nonce: testNonce, Seq: late, Session: uint32(f.id), Op: &metapb.Command_Open{Open: &metapb.Open{Inode: uint64(ino), Mode: uint32(attr.OpenWrite)}},
	}), wire.StatusCancelled)
	if len(f.s.grants.opens[ino]) != 0 {
		t.Fatal("it is open")
	}
}

func TestEndedSessionsAreToldToDaemons(t *testing.T) {
	m := newMachine(t).pool()
	var ids []uint32
	for range 5 {
		ids = append(ids, uint32(m.session()))
	}
	end := func(ids ...uint32) {
		m.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: ids}}})
	}
	end(ids[1], ids[3])
	rep := m.s.HeartbeatReply(&metapb.Heartbeat{}, 0)
	if !reflect.DeepEqual(rep.GetEnded(), []uint32{ids[1], ids[3]}) {
		t.Fatalf("ended %v", rep.GetEnded())
	}
	end(ids[0])
	rep = m.s.HeartbeatReply(&metapb.Heartbeat{EndedSince: rep.GetEndedCursor()}, 0)
	if !reflect.DeepEqual(rep.GetEnded(), ids[:1]) {
		t.Fatalf("ended %v since", rep.GetEnded())
	}
	for range maxEnded + 5 {
		end(uint32(m.session()))
	}
	if rep = m.s.HeartbeatReply(&metapb.Heartbeat{}, 0); len(rep.GetEnded()) != maxEnded || len(m.s.sessions.ended) != maxEnded {
		t.Errorf("%d told, %d kept, want %d", len(rep.GetEnded()), len(m.s.sessions.ended), maxEnded)
	}
	for _, id := range rep.GetEnded() {
		if id == 0 {
			t.Fatal("session 0 has ended")
		}
	}
	m.check()
}

func TestTargetsComeAndGo(t *testing.T) {
	m := newMachine(t).pool()
	id, node := rfs.UUID{1, 0}, rfs.UUID{9}
	epoch := func() rfs.Epoch { return m.s.cluster.cmap.Epoch }
	register := func(clean bool) {
		m.want(m.do(0, &metapb.Command{Op: &metapb.Command_RegisterTarget{RegisterTarget: &metapb.RegisterTarget{
			Id: id[:], Node: node[:], Name: "t0", Capacity: 1 << 30, Clean: clean,
		}}}), wire.StatusOK)
		m.check()
	}
	before := epoch()
	register(true)
	if epoch() != before {
		t.Error("a target that was never missed and is clean raised the epoch")
	}
	down := &metapb.Command{Op: &metapb.Command_TargetState{TargetState: &metapb.TargetState{Targets: [][]byte{id[:]}}}}
	m.do(0, down)
	if m.s.cluster.cmap.IsUp(id) || epoch() == before || !m.last.Mapped {
		t.Error("the target is not down")
	}
	before = epoch()
	m.do(0, &metapb.Command{Op: down.Op})
	if epoch() != before {
		t.Error("down twice raised the epoch twice")
	}
	register(true)
	p := &m.s.cluster.cmap.Pools[0]
	syncing := 0
	for i := range p.Slots {
		if at := p.Slots[i].Index(id); at >= 0 && p.Slots[i].Syncing.Has(uint8(at)) {
			syncing++
			m.want(m.do(0, &metapb.Command{Op: &metapb.Command_SlotSynced{SlotSynced: &metapb.SlotSynced{
				Target: id[:], Slots: []*metapb.SlotEpoch{{Slot: uint32(i), Epoch: uint32(p.Slots[i].Epoch)}},
			}}}), wire.StatusOK)
			p = &m.s.cluster.cmap.Pools[0]
		}
	}
	if syncing != len(p.Slots) || !m.s.cluster.cmap.Readable(&p.Slots[0], p.Slots[0].Index(id)) {
		t.Errorf("%d slots of %d synced", syncing, len(p.Slots))
	}
	rep := m.do(0, &metapb.Command{Op: &metapb.Command_SlotSynced{SlotSynced: &metapb.SlotSynced{Target: id[:], Slots: []*metapb.SlotEpoch{{Epoch: 1}}}}})
	if m.want(rep, wire.StatusOK); m.last.Mapped {
		t.Error("what a slot was synced to in an old epoch is taken")
	}
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_RemoveTarget{RemoveTarget: &metapb.RemoveTarget{Target: id[:]}}}), wire.StatusNotEmpty)
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_DrainTarget{DrainTarget: &metapb.DrainTarget{Target: id[:]}}}), wire.StatusNoSpace)
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{Name: "p", Scheme: "ec:4+2"}}}), wire.StatusExist)
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{Name: "q", Scheme: "ec:0+2"}}}), wire.StatusInvalid)
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{Name: "q", Scheme: "ec:8+2"}}}), wire.StatusInvalid)
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_RemoveNode{RemoveNode: &metapb.RemoveNode{Node: node[:]}}}), wire.StatusNotEmpty)
	m.check()
}

// Targets that know of all dead sessions refuse their writes, however many sessions end themselves meanwhile.
func TestOnlyTheDeadAreFenced(t *testing.T) {
	f := newFS(t)
	end := func(expired bool) {
		id := f.session()
		f.want(f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(id)}, Expired: expired}}}), wire.StatusOK)
	}
	end(false)
	end(true)
	end(false)
	if last := f.s.sessions.ended[f.s.sessions.fenceBelow-1]; last != rfs.SessionID(f.s.cluster.counters.NextSession-2) {
		t.Errorf("the last that died is session %d of %v", last, f.s.sessions.ended)
	}
}
