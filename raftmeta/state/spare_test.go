package state

import (
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// limitedFS returns a file system whose directory q has a quota.
func limitedFS(t testing.TB, limit attr.Quota) *fs {
	f := newFS(t)
	f.play("mkdir q")
	f.quota("q", limit)
	return f
}

// reserveSpare asks for bytes in q, and for all spare bytes that there are. It gives up all earlier ones.
func (f *fs) reserveSpare(id rfs.SessionID, bytes int64) *metapb.Response {
	op := &metapb.Reserve{Account: f.ino("q"), Need: &metapb.Amount{Bytes: bytes}, Spare: attr.Unlimited.Bytes}
	op.Unused = op.Spare
	return f.do(id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: op}})
}

// waitsFor checks that a command waits for the spare bytes of one session.
func (f *fs) waitsFor(rep *metapb.Response, id rfs.SessionID) {
	f.t.Helper()
	if held, _ := f.s.Delegations(0, rfs.InodeID(rep.GetDelegated())); len(held) != 1 || held[0].Session != id {
		f.t.Fatalf("the answer %v waits for %+v, want session %d", rep, held, id)
	}
	f.check()
}

func (f *fs) openToWrite(id rfs.SessionID, ino uint64) *metapb.Response {
	op := &metapb.Open{Inode: ino, Mode: uint32(attr.OpenWrite)}
	return f.do(id, &metapb.Command{Op: &metapb.Command_Open{Open: op}})
}

func TestStepsFollowTheDistanceToTheLimit(t *testing.T) {
	for free, want := range map[int64]int64{1 << 50: 16 << 30, 8 << 30: 1 << 30, 256 << 20: 64 << 20, 5: 5} {
		f := limitedFS(t, attr.Quota{Bytes: free + 1})
		if got := f.reserveSpare(f.id, 1).GetReserved().GetBytes() - 1; got != want {
			t.Errorf("a step of %d bytes where %d are free, want %d", got, free, want)
		}
	}
}

// Spare bytes make a command wait, and bytes that were written have it refused.
func TestSpareBytesAreRecalled(t *testing.T) {
	const limit = 80 << 30
	f := limitedFS(t, attr.Quota{Bytes: limit})
	f.write("large", limit-1<<30)
	idle := f.session()
	f.reserveSpare(idle, 1)
	f.reserveSpare(f.id, 1)
	f.waitsFor(f.reserveSpare(f.id, limit), idle) // and not for itself
	f.want(f.reserveSpare(f.id, limit+1), wire.StatusQuota)
	move := &metapb.Rename{Parent: 1, Name: []byte("large"), NewParent: f.ino("q"), NewName: []byte("f")}
	rep := f.do(f.id, &metapb.Command{Op: &metapb.Command_Rename{Rename: move}})
	f.waitsFor(rep, idle)
	done := &metapb.RecallDone{Inode: rep.GetDelegated(), Unreported: 1 << 30}
	f.do(idle, &metapb.Command{Op: &metapb.Command_RecallDone{RecallDone: done}})
	f.want(f.reserveSpare(f.id, limit), wire.StatusQuota)
	f.play("rename large q/f")
	if f.checkCounters(); f.usage("q").Used.Bytes != limit-1<<30 {
		t.Error("the file has not moved")
	}
}

func TestSpareBytesOfEndedSessions(t *testing.T) {
	const limit = 80 << 30
	f := limitedFS(t, attr.Quota{Bytes: limit})
	f.play("touch q/f")
	dead, closed := f.session(), f.session()
	f.want(f.openToWrite(dead, f.ino("q/f")), wire.StatusOK)
	for _, id := range []rfs.SessionID{dead, closed} {
		f.reserveSpare(id, 1)
		end := &metapb.EndSession{Sessions: []uint32{uint32(id)}, Expired: id == dead}
		f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	}
	f.waitsFor(f.reserveSpare(f.id, limit-100), dead)
	f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: f.ino("q/f"), Size: 100}}})
	if rep := f.reserveSpare(f.id, limit-100); rep.GetReserved().GetBytes() != limit-100 {
		t.Errorf("when the size is known: %v", rep)
	}
	f.checkCounters()
}

// What a session keeps after a recall ends with its next Reserve, even with one that is refused.
func TestARefusedReserveReturnsOldBytes(t *testing.T) {
	const limit = 80 << 30
	f := limitedFS(t, attr.Quota{Bytes: limit})
	other := f.session()
	for _, id := range []rfs.SessionID{f.id, other} {
		f.reserveSpare(id, 1)
		done := &metapb.RecallDone{Inode: uint64(attr.SpareBytes(rfs.InodeID(f.ino("q")))), Unreported: 4 << 30}
		f.do(id, &metapb.Command{Op: &metapb.Command_RecallDone{RecallDone: done}})
	}
	f.want(f.reserveSpare(other, limit), wire.StatusQuota)
	f.want(f.reserveSpare(f.id, limit), wire.StatusOK)
}

// The files of dead clients in other accounts may wait for targets that are down.
func TestSpareBytesWaitOnlyForTheirAccount(t *testing.T) {
	const limit = 80 << 30
	f := limitedFS(t, attr.Quota{Bytes: limit})
	f.play("touch q/f")
	f.play("touch elsewhere")
	dead := f.session()
	f.want(f.openToWrite(dead, f.ino("q/f")), wire.StatusOK)
	f.want(f.openToWrite(dead, f.ino("elsewhere")), wire.StatusOK)
	f.reserveSpare(dead, 1)
	end := &metapb.EndSession{Sessions: []uint32{uint32(dead)}, Expired: true}
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	f.waitsFor(f.reserveSpare(f.id, limit-100), dead)
	f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: f.ino("q/f"), Size: 100}}})
	if rep := f.reserveSpare(f.id, limit-100); rep.GetReserved().GetBytes() != limit-100 {
		t.Errorf("when the sizes in the account are known: %v", rep)
	}
	f.checkCounters()
}
