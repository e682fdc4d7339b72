package state

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func createJob(name string, uid uint32, until int64) *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{Name: name, Uid: uid, Gid: uid, Until: until}}}
}

func endJob(name string, until int64) *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Name: name, Until: until}}}
}

func mkdirIn(dir uint64, name string) *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: dir, Name: []byte(name), Mode: attr.TypeDir | 0o755}}}
}

func createIn(dir uint64, name string, open attr.OpenMode) *metapb.Command {
	return &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: []byte(name), Mode: 0o644, Open: uint32(open)}}}
}

func (m *machine) lookup(dir uint64, name string) *metapb.Response {
	m.t.Helper()
	return m.query(&metapb.Query{Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: dir, Name: []byte(name)}}})
}

func (m *machine) jobs() []*metapb.Job {
	m.t.Helper()
	return m.query(&metapb.Query{Op: &metapb.Query_ListJobs{ListJobs: &metapb.ListJobs{}}}).GetJobs()
}

// removeAll removes the files of ended spaces, as the leader does, and returns how many commands that took.
func (m *machine) removeAll() (steps int) {
	m.t.Helper()
	for _, removed := m.s.DueJobs(0); len(removed) > 0; _, removed = m.s.DueJobs(0) {
		for _, ino := range removed {
			rep := m.do(0, &metapb.Command{Op: &metapb.Command_RemoveFiles{RemoveFiles: &metapb.RemoveFiles{Space: uint64(ino)}}})
			m.want(rep, wire.StatusOK)
			if rep.GetDelegated() != 0 {
				m.t.Fatalf("directory %x is delegated", rep.GetDelegated())
			}
			steps++
		}
	}
	return steps
}

func TestCreateJobIsIdempotent(t *testing.T) {
	m := newMachine(t).pool()
	x := m.want(m.do(0, createJob("4711", 1000, 5e9)), wire.StatusOK).GetJobs()[0]
	a := m.want(m.lookup(m.lookup(1, JobsDir).GetAttr().GetInode(), "4711"), wire.StatusOK).GetAttr()
	if a.GetInode() != x.GetInode() || a.GetMode() != attr.TypeDir|0o700 || a.GetUid() != 1000 || a.GetGid() != 1000 {
		t.Errorf("the directory is %v, the space %v", a, x)
	}
	if again := m.want(m.do(0, createJob("4711", 1000, 9e9)), wire.StatusOK).GetJobs()[0]; !proto.Equal(again, x) {
		t.Errorf("the second time it is %v, the first time %v", again, x)
	}
	m.want(m.do(0, createJob("4711", 1001, 5e9)), wire.StatusExist)
	small := createJob("small", 1000, 0)
	small.GetCreateJob().Files = 2
	y := m.want(m.do(0, small), wire.StatusOK).GetJobs()[0]
	m.want(m.do(0, createIn(y.GetInode(), "one", 0)), wire.StatusOK)
	m.want(m.do(0, createIn(y.GetInode(), "two", 0)), wire.StatusQuota)
	small.GetCreateJob().Files = -1
	small.GetCreateJob().Name = "less"
	m.want(m.do(0, small), wire.StatusInvalid)
	for _, bad := range []string{"", ".", "..", ".x", "-x", "a/b", "a~1", "a b", "ä", "a\x00"} {
		m.want(m.do(0, createJob(bad, 1000, 0)), wire.StatusInvalid)
	}
	m.want(m.do(0, mkdirIn(m.lookup(1, JobsDir).GetAttr().GetInode(), "by-hand")), wire.StatusOK)
	m.want(m.do(0, createJob("by-hand", 0, 0)), wire.StatusExist)
	m.want(m.do(0, endJob("by-hand", 0)), wire.StatusNotFound)
	xattr := m.query(&metapb.Query{Op: &metapb.Query_Getxattr{Getxattr: &metapb.Getxattr{Inode: x.GetInode(), Name: []byte(expiresName)}}})
	if string(xattr.GetValue()) != "1970-01-01T00:00:05Z" {
		t.Errorf("the space says that it ends at %q", xattr.GetValue())
	}
	m.check()
}

func TestASpaceThatAnAdministratorRemovedIsNone(t *testing.T) {
	m := newMachine(t).pool()
	first := m.want(m.do(0, createJob("1", 7, 0)), wire.StatusOK).GetJobs()[0]
	jobs := m.lookup(1, JobsDir).GetAttr().GetInode()
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: jobs, Name: []byte("1"), Dir: true}}}), wire.StatusOK)
	if left := m.jobs(); len(left) > 0 {
		t.Errorf("listed without a directory: %v", left)
	}
	if second := m.want(m.do(0, createJob("1", 8, 0)), wire.StatusOK).GetJobs()[0]; second.GetInode() == first.GetInode() {
		t.Error("the space has no directory")
	}
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_Rename{Rename: &metapb.Rename{Parent: jobs, Name: []byte("1"), NewParent: 1, NewName: []byte("saved")}}}), wire.StatusOK)
	if left := m.jobs(); len(left) > 0 {
		t.Errorf("listed though its directory is elsewhere: %v", left)
	}
	m.want(m.do(0, endJob("1", 0)), wire.StatusNotFound)
	m.want(m.lookup(1, "saved"), wire.StatusOK)
	if left := m.jobs(); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
	m.check()
}

func TestKeptSpacesHaveNamesOfTheirOwn(t *testing.T) {
	m := newMachine(t).pool()
	for i := range 3 { // the job is queued again and again
		x := m.want(m.do(0, createJob("9_1", 5, 0)), wire.StatusOK).GetJobs()[0]
		m.want(m.do(0, createIn(x.GetInode(), fmt.Sprint("result", i), 0)), wire.StatusOK)
		kept := m.want(m.do(0, endJob("9_1", 1e15)), wire.StatusOK).GetJobs()[0]
		if kept.GetName() != fmt.Sprint("9_1~", i+1) || kept.GetInode() != x.GetInode() || !kept.GetKept() {
			t.Errorf("kept as %v", kept)
		}
		dir := m.want(m.lookup(m.lookup(1, JobsDir).GetAttr().GetInode(), kept.GetName()), wire.StatusOK).GetAttr()
		m.want(m.lookup(dir.GetInode(), fmt.Sprint("result", i)), wire.StatusOK)
	}
	m.want(m.do(0, endJob("9_1~2", 0)), wire.StatusOK)
	m.removeAll()
	if left := m.jobs(); len(left) != 2 || left[0].GetName() != "9_1~1" || left[1].GetName() != "9_1~3" {
		t.Errorf("left: %v", left)
	}
	if over, _ := m.s.DueJobs(1e15); len(over) != 2 {
		t.Errorf("over: %v", over)
	}
	m.check()
}

// A space that is mounted lasts longer than its time, unless it is forced to end.
func TestAMountKeepsASpace(t *testing.T) {
	m := newMachine(t).pool()
	x := m.want(m.do(0, createJob("1", 5, 1)), wire.StatusOK).GetJobs()[0]
	open := func(job string) *metapb.Response {
		return m.do(0, &metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{Name: "s", Job: job}}})
	}
	m.want(open("2"), wire.StatusNotFound)
	rep := m.want(open("1"), wire.StatusOK)
	if got := rep.GetJobs(); len(got) != 1 || got[0].GetInode() != x.GetInode() || got[0].GetMounts() != 1 {
		t.Errorf("the session hears %v", got)
	}
	m.check()
	expire := &metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Expired: x.GetInode()}}}
	m.want(m.do(0, expire), wire.StatusOK)
	if over, _ := m.s.DueJobs(1e18); len(over) > 0 || m.jobs()[0].GetEnded() {
		t.Error("it ends although it is mounted")
	}
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_ExtendJob{ExtendJob: &metapb.ExtendJob{Name: "1", Until: 1, Force: true}}}), wire.StatusOK)
	if over, _ := m.s.DueJobs(2); len(over) != 1 {
		t.Error("force does not end it")
	}
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_ExtendJob{ExtendJob: &metapb.ExtendJob{Name: "1", Until: 1}}}), wire.StatusOK)
	m.want(m.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{rep.GetSession()}}}}), wire.StatusOK)
	if over, _ := m.s.DueJobs(2); len(over) != 1 {
		t.Error("it does not end after the session")
	}
	m.want(m.do(0, expire), wire.StatusOK)
	m.removeAll()
	if left := m.jobs(); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
	m.check()
}

// Whatever a space has is removed: deep and wide trees, hard links from outside, open files, delegated directories.
// Nothing else is. The state is read from the disk again in the middle.
func TestRemoveFilesOfRandomTrees(t *testing.T) {
	r := metatest.Seeded(t)
	for range 20 {
		m := newMachine(t).pool()
		m.want(m.do(0, mkdirIn(1, "other")), wire.StatusOK)
		other := m.lookup(1, "other").GetAttr().GetInode()
		session, before := m.session(), m.s.cluster.counters.Inodes
		x := m.want(m.do(0, createJob("1", 5, 0)), wire.StatusOK).GetJobs()[0]
		outside := r.IntN(2) == 0
		if outside { // without a quota, files may have names outside
			m.want(m.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: x.GetInode(), Remove: true}}}), wire.StatusOK)
		} else {
			other = m.want(m.do(0, mkdirIn(x.GetInode(), "links")), wire.StatusOK).GetAttr().GetInode()
		}
		dirs, files, opened, linked := []uint64{x.GetInode()}, []uint64{}, []uint64{}, map[string]bool{}
		for i := range 3 * removeStep {
			dir := dirs[r.IntN(len(dirs))]
			if r.IntN(2) == 0 {
				dir = dirs[len(dirs)-1]
			}
			name := fmt.Sprint(i)
			switch k := r.IntN(20); {
			case k < 8:
				dirs = append(dirs, m.want(m.do(session, mkdirIn(dir, name)), wire.StatusOK).GetAttr().GetInode())
			case k == 8 && len(files) > 0:
				ino := files[r.IntN(len(files))]
				m.want(m.do(session, &metapb.Command{Op: &metapb.Command_Link{Link: &metapb.Link{Inode: ino, Parent: other, Name: []byte(name)}}}), wire.StatusOK)
				if outside {
					linked[name] = true
				}
			case k == 9:
				opened = append(opened, m.want(m.do(session, createIn(dir, name, attr.OpenWrite)), wire.StatusOK).GetAttr().GetInode())
			default:
				files = append(files, m.want(m.do(session, createIn(dir, name, 0)), wire.StatusOK).GetAttr().GetInode())
			}
		}
		m.want(m.do(0, endJob("1", 0)), wire.StatusOK)
		m.want(m.lookup(m.lookup(1, JobsDir).GetAttr().GetInode(), "1"), wire.StatusNotFound)
		m.want(m.do(session, createIn(x.GetInode(), "late", 0)), wire.StatusNotFound)
		m.want(m.do(0, &metapb.Command{Op: &metapb.Command_RemoveFiles{RemoveFiles: &metapb.RemoveFiles{Space: x.GetInode()}}}), wire.StatusOK)
		m.check()
		metatest.OK(t, m.s.OpenHalf(HalfA))
		if steps := m.removeAll(); steps < 2 {
			t.Errorf("%d commands remove all", steps)
		}
		for _, ino := range opened { // they last until they are closed
			m.want(m.query(&metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: ino}}}), wire.StatusOK)
			m.want(m.do(session, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: ino, Mode: uint32(attr.OpenWrite)}}}}}), wire.StatusOK)
		}
		inodes := map[uint64]bool{}
		for name := range maps.Keys(linked) {
			inodes[m.want(m.lookup(other, name), wire.StatusOK).GetAttr().GetInode()] = true
		}
		if got, want := m.s.cluster.counters.Inodes, before+1+uint64(len(inodes)); got != want {
			t.Errorf("%d inodes are left, want %d", got, want)
		}
		for _, kind := range []byte{kJob, kRemoved, kMount, kAccount, kUncounted} {
			metatest.OK(t, reader{r: m.s.staged.db, half: m.s.half}.scan(keyOf(m.s.half, kind), nil, func(k, _ []byte) (bool, error) {
				return false, fmt.Errorf("key %c%x is left", kind, k)
			}))
		}
		m.check()
	}
}

// A client may have names in an ended space that it has not told of. It is asked for them before their directory is
// removed.
func TestRemovalWaitsForDelegatedDirectories(t *testing.T) {
	m := newMachine(t).pool()
	x := m.want(m.do(0, createJob("1", 5, 0)), wire.StatusOK).GetJobs()[0]
	session := m.session()
	m.want(m.do(session, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: x.GetInode()}}}), wire.StatusOK)
	m.want(m.do(0, endJob("1", 0)), wire.StatusOK)
	remove := &metapb.Command{Op: &metapb.Command_RemoveFiles{RemoveFiles: &metapb.RemoveFiles{Space: x.GetInode()}}}
	if rep := m.do(0, remove); rep.GetDelegated() != x.GetInode() {
		t.Fatalf("it goes on: %v", rep)
	}
	m.want(m.do(session, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: x.GetInode(), Mode: uint32(attr.OpenWrite)}}}}}), wire.StatusOK)
	if got := m.s.jobs.spaces[rfs.InodeID(x.GetInode())]; !got.GetEnded() {
		t.Fatalf("the space is %v", got)
	}
	m.removeAll()
	m.check()
}

// The status names spaces on their last day, but none that was made for so short a time, that was kept, or that has
// ended.
func TestEndingJobs(t *testing.T) {
	m := newMachine(t).pool()
	day, made := int64(24*time.Hour), m.want(m.do(0, createJob("forever", 5, 0)), wire.StatusOK).GetJobs()[0].GetMade()
	for name, until := range map[string]int64{"short": day / 2, "third": 3 * day, "second": 2 * day, "kept": 2 * day, "ended": 2 * day} {
		m.want(m.do(0, createJob(name, 5, made+until)), wire.StatusOK)
	}
	m.want(m.do(0, endJob("kept", made+2*day)), wire.StatusOK)
	m.want(m.do(0, endJob("ended", 0)), wire.StatusOK)
	for _, c := range []struct {
		at   int64
		want []string
	}{{0, nil}, {day + 1, []string{"second"}}, {2*day + 1, []string{"second", "third"}}} {
		var have []string
		for _, x := range m.s.EndingJobs(made + c.at) {
			have = append(have, x.GetName())
		}
		if !slices.Equal(have, c.want) {
			t.Errorf("after %v: %v, want %v", time.Duration(c.at), have, c.want)
		}
	}
	for i := range 2 * maxEnding {
		m.want(m.do(0, createJob(fmt.Sprint(i), 5, made+2*day)), wire.StatusOK)
	}
	if n := len(m.s.EndingJobs(made + 2*day)); n != maxEnding {
		t.Errorf("%d are named", n)
	}
}

// The directory of a space, and that of all spaces, count for the quotas of their owners.
func TestCreateJobWaitsForReservedFiles(t *testing.T) {
	for _, uid := range []uint32{0, 1000} {
		f, account := newFS(t), attr.UserAccount(uid)
		limit := func(files int64) {
			if st := f.setQuota(account, &metapb.SetQuota{Limit: &metapb.Amount{Files: files}}); st != wire.StatusOK {
				t.Fatal(st)
			}
		}
		limit(100)
		for f.count() {
		}
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: uint64(account), Need: &metapb.Amount{Files: 1}}}}), wire.StatusOK)
		limit(10) // the session has reserved all of that

		cmd, reserved := createJob("1", uid, 0), uint64(attr.ReservedFiles(account))
		if rep := f.do(0, cmd); rep.GetDelegated() != reserved {
			t.Fatalf("user %d: %v, want a recall of the reserved files", uid, rep)
		}
		f.want(f.apply(&metapb.Command{Session: uint32(f.id), Op: &metapb.Command_RecallDone{RecallDone: &metapb.RecallDone{Inode: reserved}}}), wire.StatusOK)
		if rep := f.want(f.apply(cmd), wire.StatusOK); len(rep.GetJobs()) != 1 || len(f.jobs()) != 1 {
			t.Fatalf("user %d: after the recall: %v", uid, rep)
		}
		f.check()
	}
}
