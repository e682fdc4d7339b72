package state

import (
	"fmt"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Commands pass between the steps of a walk, and the walk finds the writers that they add.
func TestAWalkLetsCommandsPass(t *testing.T) {
	f := newFS(t)
	missing := map[rfs.InodeID]bool{}
	for i := range rfs.InodeID(2*walkStep + 1) {
		f.s.grants.addOpen(1000+i, f.id, &open{writers: 1})
		missing[1000+i] = true
	}
	steps, ended := 0, false
	f.s.grants.walkChanging(func(some []changer) {
		for _, c := range some {
			delete(missing, c.inode)
		}
		steps++
		for i := 0; i < 20 && !ended; i++ {
			name := fmt.Sprint("f", steps, ".", i)
			f.play("touch " + name)
			f.want(f.openToWrite(f.id, f.ino(name)), wire.StatusOK)
			missing[rfs.InodeID(f.ino(name))] = true
		}
	}, func() { ended = true })
	if steps != 3 || len(missing) > 0 || len(f.s.grants.changing.walks) > 0 {
		t.Errorf("%d steps have missed %d writers, or the walk has not ended", steps, len(missing))
	}
}

// An open that is sent again gets its first answer, even if the bound was reached meanwhile.
func TestARepeatedOpenAtTheBound(t *testing.T) {
	f := newFS(t)
	op := &metapb.Create{Parent: uint64(rfs.RootInode), Name: []byte("f"), Mode: 0o644, Open: uint32(attr.OpenWrite)}
	cmd := &metapb.Command{Op: &metapb.Command_Create{Create: op}}
	f.want(f.do(f.id, cmd), wire.StatusOK)
	cmd.NoGrants = true
	f.want(f.apply(cmd), wire.StatusOK)
	op.Name = []byte("g")
	f.want(f.do(f.id, cmd), wire.StatusTooManyOpen)
}

func TestSessionsCountTheirGrants(t *testing.T) {
	f := newFS(t)
	f.play("touch f")
	spec := &metapb.LockSpec{Flock: true, Type: uint32(attr.WriteLock)}
	lock := &metapb.Lock{Inode: f.ino("f"), Wait: true, Spec: spec}
	for _, id := range []rfs.SessionID{f.id, f.session()} { // the second one waits
		f.want(f.do(id, &metapb.Command{Op: &metapb.Command_Lock{Lock: lock}}), wire.StatusOK)
	}
	f.openToWrite(f.id, f.ino("f"))
	f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: uint64(rfs.RootInode)}}})
	for i, x := range f.s.SessionInfos() {
		if n := uint32(1 - i); x.GetFiles() != n || x.GetWriting() != n || x.GetDirs() != n || x.GetLocks() != n {
			t.Errorf("%v, want %d of each", x, n)
		}
	}
}
