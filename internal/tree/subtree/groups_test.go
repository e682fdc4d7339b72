package subtree

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/simnet"
	"rfs/internal/tree/access"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session"
	"rfs/transport/wire"
)

// A site is a cluster with one or three Raft groups, and a transcript of what a story has seen there.
type site struct {
	*testing.T
	*client.FS
	ctx    context.Context
	meta   *session.Client
	groups int
	caller *metapb.Caller // of the subtree requests; nil: the admin
	seen   []string
}

func withSite(t *testing.T, groups int, story func(*site)) (seen []string) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		d := must(node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Replicas: 1, Targets: 2, Scheme: "replica:2", Slots: 1, Groups: groups}))
		defer d.Close()
		c := must(d.Connect())
		defer c.Close()
		s := &site{T: t, FS: must(c.Files(ctx)), ctx: ctx, meta: c.Meta, groups: groups}
		defer s.FS.Close(ctx)
		story(s)
		seen = s.seen
	})
	return seen
}

// likeOneGroup plays a story with one group and with three, and compares the transcripts.
func likeOneGroup(t *testing.T, story func(*site)) {
	want, got := withSite(t, 1, story), withSite(t, 3, story)
	t.Log(strings.Join(want, "\n"))
	for i := range min(len(want), len(got)) {
		if got[i] != want[i] {
			t.Errorf("with three groups:\n%s\nwith one:\n%s", got[i], want[i])
		}
	}
}

func (s *site) note(what string, lines ...string) {
	slices.Sort(lines)
	s.seen = append(s.seen, what+": "+strings.Join(lines, " "))
}

func (s *site) inode(name string) rfs.InodeID { return must(s.Walk(s.ctx, "/"+name)).Inode }

func (s *site) in(name string) (rfs.InodeID, string) { return s.inode(path.Dir(name)), path.Base(name) }

// make makes files, "dir/", "dir/2" in group 2, and "link>target". User 7 owns them.
func (s *site) make(names string) {
	for name := range strings.FieldsSeq(names) {
		spec := attr.MknodSpec{Mode: attr.TypeFile | 0o644, UID: 7}
		if name, spec.Target, _ = strings.Cut(name, ">"); spec.Target != "" {
			spec.Mode = attr.TypeLink | 0o777
		} else if dir, group := path.Split(name); dir != "" && strings.Contains("12", group) {
			if name, spec.Mode = path.Clean(dir), attr.TypeDir|0o755; group != "" && s.groups > 1 {
				spec.Birth = attr.Birth{InGroup: true, Group: uint32(group[0] - '0')}
			}
		}
		dir, last := s.in(name)
		must(s.Mknod(s.ctx, dir, last, spec))
		must(0, s.meta.Settle(s.ctx, dir))
	}
}

func (s *site) job(name string, group uint32) {
	must(s.meta.CreateJob(s.ctx, attr.JobSpec{Name: name, UID: 7, Birth: attr.Birth{InGroup: s.groups > 1, Group: group}}))
}

func (s *site) quota(name string) {
	must(0, s.meta.SetQuota(s.ctx, s.inode(name), attr.Quota{Files: 1000}))
}

func (s *site) move(from, to string) error {
	a, old := s.in(from)
	b, name := s.in(to)
	return s.Rename(s.ctx, a, old, b, name, 0)
}

func (s *site) list(dir rfs.InodeID) []attr.DirEntry {
	list, _, err := s.meta.Readdir(s.ctx, dir, 0, 0, true)
	slices.SortFunc(list, func(a, b attr.DirEntry) int { return strings.Compare(a.Name, b.Name) })
	return must(list, err)
}

// rm is rm -r.
func (s *site) rm(names ...string) {
	for _, name := range names {
		dir, last := s.in(name)
		if a := must(s.Lookup(s.ctx, dir, last)); a.IsDir() {
			for _, e := range s.list(a.Inode) {
				s.rm(name + "/" + e.Name)
			}
			must(s.Rmdir(s.ctx, dir, last))
		} else {
			must(s.Unlink(s.ctx, dir, last))
		}
		must(0, s.meta.Settle(s.ctx, dir))
	}
}

func (s *site) tree(dir rfs.InodeID, prefix string) (all []string) {
	for _, e := range s.list(dir) {
		all = append(all, fmt.Sprintf("%s%s,%o", prefix, e.Name, e.Attr.Mode&0o777))
		if e.Attr.IsDir() {
			all = append(all, s.tree(e.Inode, prefix+e.Name+"/")...)
		}
	}
	return all
}

func (s *site) noteTree() { s.note("tree", s.tree(rfs.RootInode, "")...) }

// asCaller is a service that adds the ids of a user, as a mount does.
type asCaller struct {
	access.Service
	caller *metapb.Caller
}

func (c asCaller) AskSubtree(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	q.Caller, q.Bytes = c.caller, 300
	return c.Service.AskSubtree(ctx, q)
}

func (c asCaller) ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	cmd.Caller = c.caller
	return c.Service.ChangeSubtree(ctx, cmd)
}

func (s *site) opener() Opener {
	return ByNames(asCaller{s.meta, s.caller}, func(ctx context.Context, name string, _ bool) (attr.Attr, error) { return s.Walk(ctx, name) })
}

func (s *site) scope(name string) *Scope { return must(s.opener()(s.ctx, "/"+name, true)) }

func (s *site) find(p *Scope, scan *metapb.Scan) (all []Hit) {
	must(0, p.Scan(s.ctx, scan, func(rep *metapb.SubtreeReply) error {
		for name, f := range rep.Paths() {
			all = append(all, Hit{name, f})
		}
		return nil
	}))
	return all
}

func (s *site) noteHits(what string, p *Scope, all []Hit) {
	var names []string
	for _, h := range all {
		names = append(names, p.Name(h.Path))
	}
	s.note(what, names...)
}

func (s *site) ghosts(name string) (*Scope, []Hit) {
	p := must(s.opener().Removed(s.ctx, "/"+name))
	all := s.find(p, &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}})
	SortGhosts(all)
	s.noteHits("trash of "+name, p, all)
	return p, all
}

func (s *site) undelete(name string, forget bool) {
	p, all := s.ghosts(name)
	var lines []string
	done := func(h Hit, st wire.Status) { lines = append(lines, fmt.Sprint(h.Path, "=", st)) }
	if forget {
		must(0, p.Forget(s.ctx, all, done))
	} else {
		back, _, err := p.Mistaken(s.ctx, all, nil)
		must(0, errors.Join(err, p.Restore(s.ctx, back, done)))
	}
	s.note("outcomes", lines...)
}

func (s *site) noteSettings(name string) {
	rep := must(must(s.opener().Nearest(s.ctx, "/"+name, true)).Settings(s.ctx))
	bin := rep.GetTrash()
	s.note("settings of "+name, fmt.Sprint(time.Duration(bin.GetKeep()), bin.GetOff(), bin.GetFiles(), len(rep.GetRules())))
}

func (s *site) noteError(what string, err error) {
	for _, kind := range []error{rfs.ErrPermission, rfs.ErrQuota, rfs.ErrCrossDevice, rfs.ErrTooManyLinks} {
		if errors.Is(err, kind) {
			err = kind
		}
	}
	s.note(what, fmt.Sprint(err))
}

// wantEmptyGroups checks that nothing is left in the further groups.
func (s *site) wantEmptyGroups() {
	time.Sleep(3 * time.Second)
	for _, g := range must(s.meta.Groups(s.ctx))[1:] {
		if n := must(must(s.meta.Group(s.ctx, g.Number)).Statfs(s.ctx)).Inodes; n != 1 {
			s.Errorf("group %d has %d inodes", g.Number, n)
		}
	}
}

const bordered = "run/ run/f run/a/1 run/a/f run/a/sub/ run/a/sub/f run/a/sub/b/2 run/a/sub/b/f run/a/sub/b/c/1 run/a/sub/b/c/f run/empty/2 run/own/2 run/own/f"

func TestARemovedTreeComesBackAcrossBorders(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		s.make(bordered + " run/a/early")
		s.quota("run")
		s.quota("run/own")
		must(s.meta.Setattr(s.ctx, s.inode("run/a"), attr.SetAttr{Mode: new(uint32(0o750))}))
		s.rm("run/a/early")
		must(0, s.scope("").SetTrash(s.ctx, time.Hour))
		s.rm("run/a/sub/b/c/f")
		s.noteSettings("run/a/sub/b/c/gone")
		s.caller = &metapb.Caller{Uid: 7}
		s.undelete("run", false)
		for _, name := range []string{"run", "run/a/sub/b/c/f", "run/a"} {
			s.rm("run")
			s.noteSettings("")
			s.caller = nil
			s.undelete(name, false)
			s.noteTree()
			s.undelete("run", false)
		}
		s.noteTree()
		time.Sleep(3 * time.Second)
		for _, name := range []string{"run", "run/own"} {
			a := must(s.meta.Usage(s.ctx, s.inode(name)))
			s.note("quota", fmt.Sprint(a.Limit, a.Used))
		}
		s.rm("run/a")
		s.undelete("run/a/sub/b", true)
		s.rm("run")
		s.undelete("", true)
		s.ghosts("")
		s.wantEmptyGroups()
	})
}

func TestGhostsFollowTheirDirectoryToAnotherTop(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		s.make("run/ run/a/1 run/b/1 run/a/d/ run/a/d/f run/a/d/g")
		s.quota("run")
		must(0, s.scope("run").SetTrash(s.ctx, time.Hour))
		time.Sleep(time.Second)
		s.rm("run/a/d/f")
		must(0, s.move("run/a/d", "run/b/d"))
		s.rm("run/a", "run/b/d/g")
		s.undelete("run/b", false)
		s.noteTree()
	})
}

func TestGhostsBeyondBordersExpireInTheirTime(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		s.make(bordered)
		s.quota("run/own")
		must(0, s.scope("").SetTrash(s.ctx, time.Hour))
		must(0, s.scope("run/own").SetTrash(s.ctx, 16*time.Second))
		s.rm("run")
		must(0, s.scope("").SetTrash(s.ctx, 4*time.Second))
		for range 3 {
			s.ghosts("")
			time.Sleep(11 * time.Second)
		}
		s.wantEmptyGroups()
	})
}

func TestTheEndOfASpaceTakesItsGhostsInAllGroups(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		must(0, s.scope("").SetTrash(s.ctx, time.Hour))
		s.job("j", 1)
		s.make("jobs/j/f jobs/j/a/2 jobs/j/a/f jobs/j/a/b/1 jobs/j/a/b/f")
		s.rm("jobs/j/f", "jobs/j/a")
		s.ghosts("jobs")
		must(s.meta.EndJob(s.ctx, "j", 0))
		s.wantEmptyGroups()
		s.ghosts("")
		s.noteSettings("")
	})
}

func TestAPolicyHoldsBeyondBorders(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		s.make("safe/ safe/a/1 safe/a/f safe/a/q/ safe/a/r/ safe/a/r/x/ safe/b/2")
		s.job("j", 2)
		for _, name := range []string{"safe", "safe/a/q", "safe/a/r"} {
			s.quota(name)
		}
		must(0, s.scope("safe").SetTrash(s.ctx, time.Hour))
		s.rm("safe/a/f", "safe/b")
		must(0, s.scope("safe").SetPolicy(s.ctx, &metapb.SetPolicy{Policy: &metapb.Policy{Protect: new(true), NoWatch: new(true)}}))
		must(0, s.scope("").SetPolicy(s.ctx, &metapb.SetPolicy{Policy: &metapb.Policy{Snapshots: new(uint32(1))}}))
		time.Sleep(time.Second)
		s.caller = &metapb.Caller{Uid: 7}
		s.undelete("safe", true)
		s.noteError("a trash further in", s.scope("safe/a/q").SetTrash(s.ctx, time.Second))
		s.noteError("a move out of the account", s.move("safe/a/q", "safe/a/r/q"))
		_, err := s.scope("safe/a").Watch(s.ctx, true, "")
		s.noteError("watch", err)
		for _, name := range []string{"first", "second"} {
			_, err := s.scope("jobs/j").CreateSnapshot(s.ctx, name)
			s.noteError("snapshot", err)
		}
		s.caller = nil
		s.undelete("safe", true)
	})
}

func TestTheSnapshotsOfAUserCountInAllGroups(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		jobs := []string{"a", "b", "c"}
		for group, name := range jobs {
			s.job(name, uint32(group))
		}
		must(0, s.scope("").SetPolicy(s.ctx, &metapb.SetPolicy{Policy: &metapb.Policy{UserSnapshots: new(uint32(2))}}))
		time.Sleep(time.Second)
		s.caller = &metapb.Caller{Uid: 7}
		for _, name := range []string{"first", "second"} {
			for _, job := range jobs {
				_, err := s.scope("jobs/"+job).CreateSnapshot(s.ctx, name)
				s.noteError("snapshot", err)
			}
			must(0, s.scope("jobs/a").RemoveSnapshot(s.ctx, name))
		}
	})
}

func TestAPurgeCoversAllGroups(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		s.make(bordered + " run/a/x.keep run/a/sub/b/spared/ run/a/sub/b/spared/f run/soft/1 run/soft/f run/later/ run/later/d/2 run/later/d/f")
		s.make("run/a/up>../soft/f run/into>soft/f run/a/dangling>none")
		s.job("live", 1)
		s.job("kept", 2)
		s.make("jobs/live/f jobs/live/d/2 jobs/live/d/f jobs/kept/f jobs/kept/d/1 jobs/kept/d/f")
		must(0, s.scope("").SetTrash(s.ctx, time.Hour))
		rule := &metapb.AgeRule{Account: uint64(rfs.RootInode), Older: int64(time.Minute)}
		rule.Exempt = [][]byte{[]byte("*.keep"), []byte("/run/soft"), []byte("/run/a/sub/b/spared"), []byte("/run/saved")}
		due := func(name string, op *metapb.Due) {
			op.Now, op.Within = time.Now().UnixNano(), new(int64(time.Hour))
			p := s.scope(name)
			s.noteHits("due in "+name, p, s.find(p, &metapb.Scan{Kind: &metapb.Scan_Due{Due: op}}))
		}
		due("", &metapb.Due{Only: rule})
		must(s.meta.SetAgeRule(s.ctx, rule))
		must(s.meta.EndJob(s.ctx, "kept", time.Hour))
		must(0, s.move("run/later", "run/saved"))
		due("", &metapb.Due{})
		due("run/a/sub", &metapb.Due{})
		s.noteSettings("run/a/sub/b")
		time.Sleep(100 * time.Second)
		s.noteTree()
		time.Sleep(50 * time.Second)
		s.noteTree()
		s.ghosts("")
	})
}

func TestAPurgeKeepsASourceWhoseBytecodeIsInAnotherGroup(t *testing.T) {
	withSite(t, 3, func(s *site) {
		s.make("m.py f __pycache__/1")
		rule := &metapb.AgeRule{Account: uint64(rfs.RootInode), Older: 1}
		due := s.find(s.scope(""), &metapb.Scan{Kind: &metapb.Scan_Due{Due: &metapb.Due{Now: time.Now().UnixNano(), Only: rule}}})
		if len(due) != 1 || due[0].Path != "f" {
			s.Errorf("due are %v", due)
		}
	})
}

func TestASpaceInAFurtherGroupHasSnapshots(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		s.job("a", 1)
		s.job("b", 2)
		s.make("f jobs/a/f jobs/a/d/ jobs/a/d/f jobs/b/g project/1 project/f")
		s.quota("project")
		time.Sleep(time.Second)
		for _, name := range []string{"", "jobs/a", "jobs/b"} {
			must(s.scope(name).CreateSnapshot(s.ctx, "s"))
		}
		s.rm("jobs/a/d", "jobs/b/g")
		s.job("c", 1)
		for _, name := range []string{"", "jobs/a", "jobs/b"} {
			dir := s.inode(name + "/.snapshots/s")
			s.note("snapshot of "+name, s.tree(dir, "")...)
			s.note("..", fmt.Sprint(must(s.meta.Lookup(s.ctx, must(s.meta.Lookup(s.ctx, dir, "..")).Inode, "..")).Inode == s.inode(name)))
			var lines []string
			must(0, s.scope(name).Diff(s.ctx, "s", "", func(rep *metapb.SubtreeReply) error {
				for _, d := range rep.GetDifferences() {
					lines = append(lines, fmt.Sprint(d.GetKind(), string(d.GetPath())))
				}
				return nil
			}))
			s.note("diff", lines...)
		}
		s.make("plain/2 plain/d/ plain/d/e/1")
		set, way, err := s.scope("plain/d/e").Snapshots(s.ctx)
		s.note("list", fmt.Sprintf("%v %d %s %v", set.GetAccount(), len(set.GetAll()), way, err))
		_, err = s.Walk(s.ctx, "/plain/.snapshots")
		s.note(".snapshots in a plain directory", fmt.Sprint(errors.Is(err, rfs.ErrNotFound)))
		must(0, s.scope("jobs/c").SetSnapshotRule(s.ctx, &metapb.SnapshotRule{Every: int64(time.Second), Keep: 2}))
		time.Sleep(5500 * time.Millisecond)
		s.note("scheduled", fmt.Sprint(len(s.list(s.inode("jobs/c/.snapshots"))) >= 2))
	})
}

func TestAnAccountInSeveralGroupsHasNoSnapshots(t *testing.T) {
	withSite(t, 3, func(s *site) {
		refused := func(what string, err error) {
			if !errors.Is(err, rfs.ErrUnsupported) || !strings.Contains(err.Error(), "metadata group") {
				s.Errorf("%s: %v", what, err)
			}
		}
		root, schedule := s.scope(""), &metapb.SnapshotRule{Every: int64(time.Second), Keep: 2}
		must(root.CreateSnapshot(s.ctx, "before"))
		must(s.Mknod(s.ctx, rfs.RootInode, "spread", attr.MknodSpec{Mode: attr.TypeDir, Birth: attr.Birth{Spread: true}}))
		s.make("spread/d/2")
		must(root.CreateSnapshot(s.ctx, "beside a spread directory"))
		s.make("a/1")
		_, err := root.CreateSnapshot(s.ctx, "")
		if refused("snapshot", err); !strings.Contains(fmt.Sprint(err), `directory "a"`) {
			s.Errorf("the refusal lacks the path: %v", err)
		}
		refused("schedule", root.SetSnapshotRule(s.ctx, schedule))
		refused("diff", root.Diff(s.ctx, "before", "", func(*metapb.SubtreeReply) error { return nil }))
		must(s.meta.CreateJob(s.ctx, attr.JobSpec{Name: "wide", Birth: attr.Birth{Spread: true}}))
		refused("schedule of a spread space", s.scope("jobs/wide").SetSnapshotRule(s.ctx, schedule))

		s.quota("a")
		time.Sleep(time.Second)
		must(0, root.SetSnapshotRule(s.ctx, schedule))
		_, err = s.Mknod(s.ctx, rfs.RootInode, "b", attr.MknodSpec{Mode: attr.TypeDir, Birth: attr.Birth{InGroup: true, Group: 2}})
		refused("a border under a schedule", err)
		s.job("j", 2)
		must(0, s.meta.RemoveQuota(s.ctx, s.inode("a")))
		time.Sleep(3 * time.Second)
		if set, _, _ := root.Snapshots(s.ctx); !strings.Contains(set.GetFailure(), "metadata group") {
			s.Errorf("the schedule has stopped, and says %q", set.GetFailure())
		}
	})
}

// noteChanges reads until the watcher has been quiet for two seconds.
func (s *site) noteChanges(w *Watcher) (all []Change) {
	var lines []string
	for began := time.Now(); time.Since(began) < 2*time.Second; {
		for _, c := range must(w.read(s.ctx)) {
			all, lines = append(all, c), append(lines, fmt.Sprintf("%s,%x", c.Path, c.Kind&^unix.IN_ISDIR))
		}
	}
	s.seen = append(s.seen, "changes: "+strings.Join(lines, " "))
	return all
}

func TestAWatchCoversAllGroups(t *testing.T) {
	likeOneGroup(t, func(s *site) {
		slowly := func(names string) { // the clocks of the leaders order the changes of different groups
			for name := range strings.FieldsSeq(names) {
				s.make(name)
				time.Sleep(100 * time.Millisecond)
			}
		}
		s.make("run/ other/")
		early := must(s.scope("run").Watch(s.ctx, true, ""))
		old := early.Cursor()
		slowly("run/a/1 run/a/f run/a/d/ run/a/d/b/2 run/a/d/b/c/1 run/private/ run/private/p/2 other/o/1")
		must(s.meta.Setattr(s.ctx, s.inode("run/private"), attr.SetAttr{Mode: new(uint32(0o700))}))
		s.job("j", 2)
		time.Sleep(100 * time.Millisecond)
		all := []*Watcher{early, must(s.scope("run").Watch(s.ctx, true, "")), must(s.scope("run/a").Watch(s.ctx, true, "")),
			must(s.scope("run/a").Watch(s.ctx, false, "")), must(s.scope("jobs/j").Watch(s.ctx, true, "")), must(s.scope("").Watch(s.ctx, true, ""))}
		s.caller = &metapb.Caller{Uid: 8}
		all = append(all, must(s.scope("run").Watch(s.ctx, true, "")))
		s.caller = nil
		slowly("run/a/d/b/f run/f run/a/d/b/c/f run/private/p/f other/o/f jobs/j/f")
		must(s.meta.Setattr(s.ctx, s.inode("run/a/d/b"), attr.SetAttr{Mode: new(uint32(0o775))}))
		time.Sleep(100 * time.Millisecond)
		must(0, s.move("run/a/d", "run/a/e"))
		slowly("run/a/g run/a/e/b/c/g")
		for _, w := range all {
			s.noteChanges(w)
		}
		changes := s.noteChanges(must(s.scope("run").Watch(s.ctx, true, old)))
		s.noteChanges(must(s.scope("run").Watch(s.ctx, true, changes[len(changes)/2].Cursor)))

		time.AfterFunc(300*time.Millisecond, func() { s.rm("run/a/e/b/f") })
		began := time.Now()
		s.note("woken by", must(early.Next(s.ctx))[0].Path, fmt.Sprint(time.Since(began) < 500*time.Millisecond))
		time.Sleep(time.Second)
	})
}
