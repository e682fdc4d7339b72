package state

import (
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// addTrial makes pool 1.
func (f *fs) addTrial() {
	op := &metapb.CreatePool{Name: "trial", Scheme: "replica:2", Slots: 4}
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: op}}), wire.StatusOK)
}

func (f *fs) stepRemoval(pool, epoch uint32, want wire.Status) uint32 {
	f.t.Helper()
	op := &grouppb.Command_RemovePool{RemovePool: &grouppb.PoolRemoval{Pool: pool, Epoch: epoch}}
	return f.want(f.do(0, (&grouppb.Command{Op: op}).Wrap()), want).GetMapEpoch()
}

func TestPoolUsers(t *testing.T) {
	for want, leave := range map[string]func(u user){
		"":         func(u user) { u.play("unlink d/f") },
		`file "f"`: func(user) {},
		"trash":    func(u user) { u.setTrash(day); u.play("unlink d/f") },
		"snapshot": func(u user) { u.snapshot("s"); u.play("unlink d/f") },
		"job j": func(u user) {
			u.do(0, &metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{Name: "j", Pool: "trial"}}})
		},
		"backup": func(u user) {
			u.do(0, (&grouppb.Command{Op: &grouppb.Command_KeepPacks{KeepPacks: &grouppb.KeepPacks{Length: day}}}).Wrap())
			u.do(u.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: u.ino("d/f"), Size: 10, Place: &metapb.Place{}}}})
			u.play("unlink d/f")
		},
	} {
		f := newFS(t)
		f.addTrial()
		u := f.project("d")
		setPool := func(id uint32) {
			f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_SetLayout{SetLayout: &metapb.SetLayout{Inode: u.dir, Pool: id}}}), wire.StatusOK)
		}
		setPool(1)
		u.pack("f", 0, 10)
		setPool(0)
		leave(u)
		if got, err := (groupView{f.s}).PoolUser(t.Context(), 1); err != nil || !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("the user is %q, %v; want %q", got, err, want)
		}
	}
}

func TestAPoolIsRemovedOnlyIfItStayedClosed(t *testing.T) {
	f := newMachineAt(t, placement.Version8).fs()
	f.addTrial()
	f.stepRemoval(1, 0, wire.StatusUnsupported)

	f = newFS(t)
	f.addTrial()
	first := f.stepRemoval(1, 0, wire.StatusOK)
	f.stepRemoval(0, 0, wire.StatusOK)
	f.stepRemoval(1, first, wire.StatusInvalid)
	f.stepRemoval(0, first+1, wire.StatusInvalid)
	second := f.stepRemoval(1, 0, wire.StatusOK)
	f.stepRemoval(1, first, wire.StatusInvalid)

	m := metatest.Must[*placement.Map](t)(codec.DecodeMap(codec.EncodeMap(f.s.Map())))
	if _, err := placement.RemovePool(placement.Recovered(m), 1, rfs.Epoch(second)); err == nil {
		t.Error("a recovery leaves the pool closed")
	}
	m.Pool(1).Slots[0].ForfeitedAt, m.Pool(1).Slots[0].Lost.End = 3, 2
	m = metatest.Must[*placement.Map](t)(placement.RemovePool(m, 1, rfs.Epoch(second)))
	m = metatest.Must[*placement.Map](t)(codec.DecodeMap(codec.EncodeMap(m)))
	if !m.IsRemoved(1) || m.LastForfeit() != 3 || losses(m) != 2 {
		t.Errorf("the map keeps %+v", m.Removals)
	}
}
