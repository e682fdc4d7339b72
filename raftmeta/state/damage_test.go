package state

import (
	"math"
	"slices"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func (f *fs) layoutOf(path string) rfs.Layout { return attr.FromPB(f.stat(path).GetAttr()).Layout }

// forfeit makes the map say that the slot of a file's stripe has been forfeited.
func (f *fs) forfeit(path string, stripe uint32) {
	m := *f.s.Map()
	m.Epoch, m.Pools = m.Epoch+1, slices.Clone(m.Pools)
	p := &m.Pools[0]
	p.Slots = slices.Clone(p.Slots)
	s := &p.Slots[p.SlotOf(f.layoutOf(path), stripe)]
	s.Epoch, s.ForfeitedAt = s.Epoch+1, m.Epoch
	f.index++
	_, err := f.s.Update(f.index, 1, func(t *Tx) error { t.index = f.index; f.s.changeMap(t, &m); return nil })
	metatest.OK(f.t, err)
}

func (f *fs) judgeDamage(op *metapb.JudgeDamage) {
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_JudgeDamage{JudgeDamage: op}}), wire.StatusOK)
}

// wantLost takes a census, and checks how many files raise the alarm after a restart.
func (f *fs) wantLost(n uint64) {
	f.t.Helper()
	res, err := f.s.damage.Take(f.t.Context(), nil)
	metatest.OK(f.t, err)
	f.judgeDamage(&metapb.JudgeDamage{Census: res.Census})
	again := New(f.s.staged.db)
	metatest.OK(f.t, again.OpenHalf(f.s.half))
	if c, _, _ := again.damage.Stored(); c.GetLost() != n {
		f.t.Errorf("want %d lost files: %v", n, c)
	}
}

func TestWhichBytesAreInDoubt(t *testing.T) {
	f := newFS(t)
	f.write("f", 1)
	ino, size := f.ino("f"), f.layoutOf("f").StripeSize()
	resize := func(stripes int64) {
		op := &metapb.Setattr{Inode: ino, Size: new(stripes * size)}
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: op}}), wire.StatusOK)
	}
	expect := func(when string, from, want int64) (certain bool) {
		t.Helper()
		rep := f.query(&metapb.Query{Op: &metapb.Query_GetDoubt{GetDoubt: &metapb.GetDoubt{Inode: ino, From: from}}})
		if rep.GetOffset() != want {
			t.Errorf("%s: the first doubt from %d on is %v, want %d", when, from, rep, want)
		}
		return rep.GetEof()
	}
	resize(2)
	f.forfeit("f", 1)
	expect("after a forfeit", 0, size)
	resize(100_000)
	expect("after an append", size+1, size+1)
	expect("behind the old end", 2*size, math.MaxInt64)
	f.wantLost(1)
	f.judgeDamage(&metapb.JudgeDamage{Accept: true})
	if f.wantLost(0); expect("after the admin has accepted it", 0, size) {
		t.Error("clients need not ask any more")
	}
	resize(0)
	resize(2)
	if f.wantLost(0); !expect("after it was written anew", 0, math.MaxInt64) {
		t.Error("clients still have to ask")
	}
	f.forfeit("f", 0)
	resize(2)
	expect("after another forfeit", 0, 0)
	expect("in the slot of the first", size, math.MaxInt64)
	salvage := &metapb.SubtreeCommand_Salvage{Salvage: &metapb.Salvage{Name: []byte("f")}}
	f.want(f.admin().as(77).change(&metapb.SubtreeCommand{Op: salvage}), wire.StatusPermission)
	f.wantLost(1)
	f.want(f.admin().as(f.stat("f").GetAttr().GetUid()).change(&metapb.SubtreeCommand{Op: salvage}), wire.StatusOK)
	expect("after its owner has salvaged it", 0, math.MaxInt64)
	f.wantLost(0)
}

func TestAMarkFollowsItsFile(t *testing.T) {
	f := newFS(t)
	f.write("f", 100)
	f.write("whole", 100)
	ino := f.ino("f")
	note := func(cause metapb.Damage_Cause, want wire.Status) {
		op := &metapb.NoteDamage{Damage: &metapb.Damage{Inode: ino, Cause: cause, To: 10}}
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_NoteDamage{NoteDamage: op}}), want)
	}
	note(metapb.Damage_CHECKED, wire.StatusInvalid)
	note(metapb.Damage_ABSENT, wire.StatusOK) // the bytes may be a hole
	f.wantLost(0)
	early := &metapb.Census{Index: f.index}
	note(metapb.Damage_CORRUPT, wire.StatusOK)
	note(metapb.Damage_CORRUPT, wire.StatusOK)
	if f.judgeDamage(&metapb.JudgeDamage{Census: early}); f.s.damage.toll.lost != 1 {
		t.Errorf("after a mark has overtaken a census: %+v", f.s.damage.toll)
	}
	f.admin().wantScan(&metapb.Scan{Filter: &metapb.Filter{Damaged: true}}, "f")
	f.admin().snapshot("s")
	f.play("unlink f")
	f.wantLost(1)
	f.admin().removeSnapshot("s")
	f.wantLost(0)
	f.wantReplay()
}

func TestAFileIsSalvagedInASnapshot(t *testing.T) {
	f := newFS(t)
	f.write("f", 100)
	owner := f.admin().as(f.stat("f").GetAttr().GetUid())
	other := f.admin().as(77)
	tag := f.admin().snapshot("s")
	f.forfeit("f", 0)
	f.play("unlink f")
	salvage := func(u user, tag uint32, want wire.Status) {
		t.Helper()
		u.dir = uint64(attr.InSnapshot(tag, rfs.RootInode))
		op := &metapb.SubtreeCommand_Salvage{Salvage: &metapb.Salvage{Name: []byte("f")}}
		f.want(u.change(&metapb.SubtreeCommand{Op: op}), want)
	}
	salvage(other, tag, wire.StatusPermission)
	salvage(owner, tag+1, wire.StatusStale)
	f.wantLost(1)
	salvage(owner, tag, wire.StatusOK)
	if f.wantLost(0); !f.s.damage.assessor().isCertain() {
		t.Error("the file is still in doubt")
	}
}
