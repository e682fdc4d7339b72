package state

import (
	"fmt"
	"reflect"
	"testing"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// project makes an account that belongs to the user 5, and returns the admin there.
func (f *fs) project(path string) user {
	f.play("mkdir " + path + "; chmod " + path + " 755")
	u := f.admin().in(path)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: u.dir, Uid: new(uint32(5))}}}), wire.StatusOK)
	f.limit(u.dir, 0)
	return u
}

func (u user) withClientsKey() user { u.client = true; return u }

func (u user) setPolicy(p *metapb.Policy) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SetPolicy{SetPolicy: &metapb.SetPolicy{Policy: p}}})
}

func (u user) setSchedule(every int64, keep uint32, most int64) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SnapshotRule{SnapshotRule: &metapb.SnapshotRule{Every: every, Keep: keep, Most: most}}})
}

func (u user) beginScheduled() *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_CreateSnapshot{CreateSnapshot: &metapb.CreateSnapshot{Scheduled: true}}})
}

func (u user) listSnapshots() *metapb.Response {
	return u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListSnapshots{ListSnapshots: &metapb.ListSnapshots{}}})
}

func (u user) snapshotSet() *metapb.SnapshotSet { return u.listSnapshots().GetSubtree().GetSnapshots() }

func (f *fs) checkBatched() {
	f.t.Helper()
	if f.check(); !reflect.DeepEqual(f.replayed(), f.pairs()) {
		f.t.Error("the same commands in one batch give other keys")
	}
}

func TestAnOwnerOnlyLowersTheAdminsBound(t *testing.T) {
	f := newFS(t)
	admin := f.project("p")
	owner := admin.as(5)
	f.admin().setPolicy(&metapb.Policy{Held: new(int64(500))})
	for i, c := range []struct {
		user
		most  int64
		st    wire.Status
		bound int64
	}{
		{owner, 501, wire.StatusPermission, 500},
		{admin.withClientsKey(), 501, wire.StatusPermission, 500},
		{admin, 100, wire.StatusOK, 100},
		{owner, 101, wire.StatusPermission, 100},
		{owner, 0, wire.StatusOK, 100},
		{owner, 10, wire.StatusOK, 10},
		{admin, 100, wire.StatusOK, 10}, // as with a change of the schedule alone
		{owner, 90, wire.StatusOK, 90},
		{admin, 900, wire.StatusOK, 900},
		{admin, 0, wire.StatusOK, 500},
		{owner, 20, wire.StatusOK, 20},
	} {
		if f.want(c.setSchedule(0, 0, c.most), c.st); owner.snapshotSet().GetBound() != c.bound {
			t.Errorf("after step %d the set is %v", i, owner.snapshotSet())
		}
	}
	f.checkBatched()
}

func TestABoundFromBeforeTheUpgradeIsTheAdmins(t *testing.T) {
	f := newMachineAt(t, placement.Version6).fs()
	admin := f.project("p")
	admin.setSchedule(0, 0, 100)
	f.want(admin.as(5).setSchedule(0, 0, 200), wire.StatusOK) // as replicas of that version decide
	f.raise()
	f.want(admin.as(5).setSchedule(0, 0, 300), wire.StatusPermission)
}

func TestAPolicyBoundsTheSnapshotsOfUsers(t *testing.T) {
	f := newFS(t)
	p, q := f.project("p"), f.project("q")
	policy := &metapb.Policy{Interval: new(day), Snapshots: new(uint32(2)), UserSnapshots: new(uint32(3))}
	f.want(f.admin().as(0).setPolicy(policy), wire.StatusPermission)
	f.want(f.admin().withClientsKey().setPolicy(policy), wire.StatusPermission)
	f.want(p.setPolicy(policy), wire.StatusInvalid)
	f.want(f.admin().setPolicy(policy), wire.StatusOK)

	p.as(5).snapshot("gone")
	p.as(5).removeSnapshot("gone")
	p.dropVersions()
	f.want(p.as(5).beginSnapshot("soon"), wire.StatusQuota)
	f.want(p.as(5).beginScheduled(), wire.StatusQuota)
	f.want(p.withClientsKey().beginSnapshot("soon"), wire.StatusQuota)
	f.want(p.as(5).setSchedule(day/2, 1, 0), wire.StatusPermission)
	f.want(p.as(5).setSchedule(day, 3, 0), wire.StatusPermission)
	for _, name := range []string{"1", "2"} {
		f.wait(day)
		p.as(5).snapshot(name)
	}
	f.wait(day)
	f.want(p.as(5).beginSnapshot("3"), wire.StatusTooManyLinks)
	p.snapshot("admin")

	q.setPolicy(&metapb.Policy{Interval: new(int64(0))})
	f.want(q.as(5).setSchedule(day/2, 2, 0), wire.StatusOK)
	f.want(q.beginScheduled(), wire.StatusOK)
	q.endPause()
	f.want(q.as(5).beginSnapshot("fourth"), wire.StatusTooManyLinks)
	f.want(q.beginScheduled(), wire.StatusTooManyLinks)
	q.as(5).setSchedule(day, 1, 0)
	f.want(q.beginScheduled(), wire.StatusOK) // it replaces one
	q.endPause()
	q.setSchedule(day, 9, 0)
	f.want(q.beginScheduled(), wire.StatusOK) // the schedule is the admin's
	f.checkBatched()
}

func TestUsersLeaveRoomForTheAdminsSnapshots(t *testing.T) {
	f := newFS(t)
	p, q := f.project("p"), f.project("q")
	p.setSchedule(day, maxSnapshots-2, 0)
	p.setPolicy(&metapb.Policy{Protect: new(true)})
	p.as(5).snapshot("1")
	f.want(p.as(5).beginSnapshot("2"), wire.StatusPermission)
	for tag := range uint32(usersTags) {
		f.s.catalog.tags[attr.LastTag-tag] = rfs.RootInode
	}
	f.want(q.as(5).beginSnapshot("1"), wire.StatusTooManyLinks)
	f.want(p.beginScheduled(), wire.StatusOK)
}

// The policy has the numbers of docs/admin/deploy.md.
func TestOneOwnersSpacesUseUpAllSnapshotsOnlyWithoutAPolicy(t *testing.T) {
	for _, c := range []struct {
		policy    *metapb.Policy
		taken     int
		neighbour wire.Status
	}{
		{nil, attr.LastTag - attr.FirstTag + 1, wire.StatusTooManyLinks},
		{&metapb.Policy{Snapshots: new(uint32(32)), UserSnapshots: new(uint32(128))}, 128, wire.StatusOK},
	} {
		f := newFS(t)
		f.want(f.admin().setPolicy(c.policy), wire.StatusOK)
		for i := range 128 {
			f.project(fmt.Sprint(i)).as(5).takeAllSnapshots()
		}
		if taken := len(f.s.catalog.tags); taken != c.taken {
			t.Errorf("with the policy {%v} one owner has %d snapshots, want %d", c.policy, taken, c.taken)
		}
		f.want(f.project("admin").beginSnapshot("s"), c.neighbour)
		f.want(f.admin().as(0).beginSnapshot("neighbour"), c.neighbour)
	}
}

// takeAllSnapshots makes snapshots until one is refused. It stores them at once, which is far quicker than commands.
func (u user) takeAllSnapshots() {
	u.s.mu.Lock()
	defer u.s.mu.Unlock()
	t := u.s.begin()
	dir := t.readNode(rfs.InodeID(u.dir))
	for {
		u.index++
		t.index = u.index
		op := &metapb.CreateSnapshot{Name: fmt.Append(nil, u.index)}
		if rep := u.s.snapshots.create(t, visitor{t.reader, permit.FromPB(u.caller)}, dir, op, false); rep.GetSubtree() == nil {
			u.want(rep, wire.StatusTooManyLinks)
			break
		}
		u.s.snapshots.endPause(t, &metapb.EndPause{Object: u.dir, Index: u.index})
	}
	metatest.OK(u.t, u.s.stage(t, u.index, 1))
	metatest.OK(u.t, u.s.Write(commitUnsynced))
}

func TestAPolicyLeavesAStreamToTheAdmin(t *testing.T) {
	f := newFS(t)
	f.play("mkdir plain; chmod plain 755")
	root, space := f.admin(), f.project("space")
	before := root.as(5).watch()
	root.setPolicy(&metapb.Policy{NoWatch: new(true)})
	if _, behind := before.read(true); !behind {
		t.Error("the stream goes on")
	}
	for _, u := range []user{root.as(5), root.in("plain").as(5), root.withClientsKey()} {
		f.want(u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: &metapb.OpenStream{}}}), wire.StatusPermission)
	}
	space.as(5).watch()
	root.watch()
	f.wait(6 * day)
	root.as(5).watch()
	if f.wait(2 * day); f.s.Upkeep().Streams != 0 {
		t.Error("a user has prolonged the admin's stream")
	}
	f.checkBatched()
}

func TestProtectionClosesEachWay(t *testing.T) {
	f := newFS(t)
	f.project("other")
	f.project("up")
	p, inner := f.project("up/p"), f.project("up/p/inner")
	p.setTrash(day)
	p.setSchedule(day, 1, 0)
	f.play("mkdir up/p/d; touch up/p/d/f; unlink up/p/d/f; rename up/p/d other/d")
	p.snapshot("s")
	p.setPolicy(&metapb.Policy{Protect: new(true)})
	forget := func(u user) wire.Status {
		u = u.in("other")
		rep := u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_Forget{Forget: routes(u.scan(theTrash))}})
		return wire.Status(rep.GetSubtree().GetOutcomes()[0])
	}
	for _, u := range []user{p.as(5), p.withClientsKey()} {
		f.want(u.removeSnapshot("s"), wire.StatusPermission)
		f.want(u.setSchedule(day, 1, 1), wire.StatusPermission)
		f.want(u.setTrash(1), wire.StatusPermission)
		f.want(u.in("up/p/inner").setTrash(1), wire.StatusPermission)
		f.want(u.setPolicy(&metapb.Policy{Protect: new(false)}), wire.StatusPermission)
		if f.want(u.beginScheduled(), wire.StatusOK).GetSubtree().GetSnapshot().GetScheduled() {
			t.Error("a snapshot poses as a scheduled one")
		}
		u.endPause()
	}
	if client, admin := forget(p.withClientsKey()), forget(p); client != wire.StatusPermission || admin != wire.StatusOK {
		t.Errorf("a client's key empties the trash with %v, and a member's with %v", client, admin)
	}
	inner.setPolicy(&metapb.Policy{Protect: new(true)})
	f.play("mkdir up/p/empty; rename up/p up/q; rename up/q up/p")
	for _, line := range []string{"rename up/p other/p", "rename up other/up", "rmdir up/p/inner", "rename up/p/empty up/p/inner"} {
		if st := f.run(line); st != wire.StatusPermission {
			t.Errorf("%s: %v", line, st)
		}
	}
	if st := f.run("rename up/p/empty other/empty"); st != wire.StatusCrossDevice {
		t.Errorf("a directory leaves with its ghosts: %v", st)
	}
	exchange := &metapb.Rename{Parent: f.ino("other"), Name: []byte("d"), NewParent: f.ino("up"), NewName: []byte("p"), Flags: uint32(attr.RenameExchange)}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Rename{Rename: exchange}}), wire.StatusPermission)
	rmdir := &metapb.Command{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: p.dir, Name: []byte("inner"), Dir: true}}}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Batch{Batch: &metapb.Batch{Commands: []*metapb.Command{rmdir}}}}).GetBatch()[0], wire.StatusPermission)
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: inner.dir, Remove: true}}}), wire.StatusPermission)
	f.want(p.removeSnapshot("s"), wire.StatusOK)
	inner.setPolicy(&metapb.Policy{Protect: new(false)})
	if f.play("rmdir up/p/inner"); f.s.Policies()[rfs.InodeID(inner.dir)] != nil {
		t.Error("a policy outlives its directory")
	}
	f.checkBatched()
}

func TestARestoredDirectoryHasItsPolicy(t *testing.T) {
	f := newFS(t)
	root := f.admin()
	root.setTrash(day)
	f.project("p").setPolicy(&metapb.Policy{Held: new(int64(7))})
	f.play("rmdir p")
	root.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_Restore{Restore: routes(root.scan(theTrash))}})
	if set := root.in("p").snapshotSet(); set.GetBound() != 7 {
		t.Errorf("the set is %v", set)
	}
	f.checkBatched()
}

func TestSnapshotsAreListedForThoseWhoReachTheirAccount(t *testing.T) {
	f := newFS(t)
	p := f.project("p")
	f.play("mkdir p/secret; mkdir p/secret/open; chmod p/secret 711; chmod p/secret/open 700")
	u := p.in("p/secret/open").as(6)
	if way := fmt.Sprintf("%s", u.listSnapshots().GetSubtree().GetWay()); way != "[secret open]" {
		t.Errorf("the way is %s", way)
	}
	for _, story := range []string{"chmod p/secret 700", "chmod p/secret 755; chmod p 700"} {
		f.play(story)
		f.want(u.listSnapshots(), wire.StatusAccess)
	}
}
