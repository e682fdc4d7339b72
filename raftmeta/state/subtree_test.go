package state

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

const day = int64(24 * time.Hour)

// A user asks about the subtree of a directory. Without a caller it is an admin.
type user struct {
	*fs
	dir    uint64
	caller *metapb.Caller
	client bool   // it has a client's key
	bytes  uint32 // of a page
}

func (f *fs) admin() user { return user{fs: f, dir: uint64(rfs.RootInode)} }

func (u user) as(uid uint32) user  { u.caller = &metapb.Caller{Uid: uid, Gid: uid}; return u }
func (u user) in(path string) user { u.dir = u.ino(path); return u }

// play runs the lines of a story, which must all work.
func (f *fs) play(story string) {
	f.t.Helper()
	for line := range strings.SplitSeq(story, ";") {
		if w := strings.Fields(line); w[0] == "chmod" {
			var mode uint32
			metatest.Must[int](f.t)(fmt.Sscanf(w[2], "%o", &mode))
			f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: f.ino(w[1]), Mode: &mode}}}), wire.StatusOK)
		} else if st := f.run(line); st != wire.StatusOK {
			f.t.Fatalf("%s: %v", line, st)
		}
	}
}

func (f *fs) shut(ino uint64, mode attr.OpenMode, size int64) {
	one := &metapb.CloseOne{Inode: ino, Mode: uint32(mode)}
	if size > 0 {
		one.Commit = &metapb.Commit{Inode: ino, Size: size}
	}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{one}}}}), wire.StatusOK)
}

func (f *fs) write(path string, size int64) {
	f.play("create " + path)
	f.shut(f.ino(path), attr.OpenWrite, size)
}

func (f *fs) limit(dir uint64, files int64) {
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: dir, Limit: &metapb.Amount{Files: files}}}}), wire.StatusOK)
	for step := f.s.Uncounted(8); step != nil; step = f.s.Uncounted(8) {
		f.do(0, &metapb.Command{Op: &metapb.Command_CountStep{CountStep: step}})
	}
}

// wait lets time pass, as the leader sees it.
func (f *fs) wait(ns int64) { f.jump(ns, ns) }

func (f *fs) jump(by, elapsed int64) {
	f.clock += by
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_Tick{Tick: &metapb.Tick{Elapsed: elapsed}}}), wire.StatusOK)
}

func (u user) ask(q *metapb.SubtreeQuery) *metapb.Response {
	q.Dir, q.Caller, q.Bytes = u.dir, u.caller, u.bytes
	return u.query(&metapb.Query{Op: &metapb.Query_Subtree{Subtree: q}})
}

func (u user) change(cmd *metapb.SubtreeCommand) *metapb.Response {
	cmd.Dir, cmd.Caller, cmd.Client = u.dir, u.caller, u.client
	return u.do(0, &metapb.Command{Op: &metapb.Command_Subtree{Subtree: cmd}})
}

type hit struct {
	path string
	*metapb.Found
}

// scan returns all that a scan finds, by path. between runs after each page.
func (u user) scan(op *metapb.Scan, between ...func()) (all []hit) {
	u.t.Helper()
	for op = proto.CloneOf(op); ; {
		rep := u.want(u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: op}}), wire.StatusOK).GetSubtree()
		for path, f := range rep.Paths() {
			all = append(all, hit{path, f})
		}
		if op.Cursor = rep.GetCursor(); op.Cursor == nil {
			slices.SortStableFunc(all, func(a, b hit) int { return cmp.Compare(a.path, b.path) })
			return all
		}
		for _, f := range between {
			f()
		}
	}
}

func paths(all []hit) string {
	var words []string
	for _, h := range all {
		words = append(words, cmp.Or(h.path, ".")+map[bool]string{true: "!"}[h.GetClosed()])
	}
	return strings.Join(words, " ")
}

func (u user) wantScan(op *metapb.Scan, want string) []hit {
	u.t.Helper()
	var all []hit
	for _, u.bytes = range []uint32{1, 0} {
		if all = u.scan(op); paths(all) != want {
			u.t.Errorf("pages of %d bytes of %v have %q, want %q", u.bytes, op, paths(all), want)
		}
	}
	return all
}

var (
	everything = &metapb.Scan{}
	theTrash   = &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}}
)

func (u user) setTrash(keep int64) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: keep}}})
}

func routes(all []hit) *metapb.Routes {
	out := &metapb.Routes{}
	for _, h := range all {
		out.All = append(out.All, &metapb.Route{Path: []byte(h.path), Numbers: h.GetNumbers(), Inode: h.GetFacts().GetInode()})
	}
	return out
}

func outcomes(rep *metapb.Response) string {
	var words []string
	for _, st := range rep.GetSubtree().GetOutcomes() {
		words = append(words, wire.Status(st).String())
	}
	return strings.Join(words, ", ")
}

func (u user) restore(all ...hit) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_Restore{Restore: routes(all)}})
}

func (u user) forget(all ...hit) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_Forget{Forget: routes(all)}})
}

func (f *fs) wantOutcomes(rep *metapb.Response, want string) {
	f.t.Helper()
	if got := outcomes(rep); got != want {
		f.t.Errorf("outcomes %q (%v), want %q", got, rep, want)
	}
	f.check()
}

func (f *fs) freeTrash(account uint64, until, bytes int64) int64 {
	return f.want(f.do(0, &metapb.Command{Op: &metapb.Command_FreeTrash{FreeTrash: &metapb.FreeTrash{Account: account, Until: until, Bytes: bytes}}}), wire.StatusOK).GetOffset()
}

func TestScans(t *testing.T) {
	f := newFS(t)
	f.play("mkdir a; mkdir a/b; touch a/b/x.tmp; symlink a/l x; mkdir c; touch c/y.tmp; chown c/y.tmp 7; mkdir c/d; touch c/d/z; chmod c/d 711")
	f.clock += 3 * day
	f.write("a/big", 5000)
	f.play("link a/big c/big")
	u := f.admin()
	u.wantScan(everything, ". a a/b a/b/x.tmp a/big a/l c c/big c/d c/d/z c/y.tmp")
	u.wantScan(&metapb.Scan{Depth: new(uint32(1))}, ". a c")
	u.wantScan(&metapb.Scan{Below: [][]byte{[]byte("a"), []byte("b")}}, "a/b a/b/x.tmp")
	u.wantScan(&metapb.Scan{Below: [][]byte{[]byte("..")}}, "")
	for want, filter := range map[string]*metapb.Filter{
		"a/b/x.tmp c/y.tmp": {Names: [][]byte{[]byte("*.tmp")}},
		"c/y.tmp":           {Uids: []uint32{7}},
		"a/l":               {Types: []uint32{attr.TypeLink}},
		"a/big c/big":       {LeastSize: 5000, MostSize: new(int64(5000))},
		"a a/big c c/big":   {After: day},
		"a/b/x.tmp c/d/z":   {Before: day, Types: []uint32{attr.TypeFile}, Uids: []uint32{0}},
	} {
		u.wantScan(&metapb.Scan{Filter: filter}, want)
	}
	u.as(7).in("c").wantScan(everything, ". big d d! y.tmp")
	u.as(7).in("c").wantScan(&metapb.Scan{Below: [][]byte{[]byte("d"), []byte("z")}}, "d/z")

	// A cursor of another caller leads into no closed directory.
	u.bytes = 1
	for op := proto.CloneOf(everything); ; {
		if op.Cursor = u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: op}}).GetSubtree().GetCursor(); op.Cursor == nil {
			break
		}
		if got := paths(u.as(7).scan(op)); strings.Contains(got, "c/d/z") {
			t.Errorf("from %v on a user finds %s", op.Cursor, got)
		}
	}

	u.bytes = 0
	rep := u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: &metapb.Scan{Kind: &metapb.Scan_Sums{Sums: &metapb.Sums{}}}}}).GetSubtree()
	if got := fmt.Sprint(rep.GetSums()[0].GetFiles(), rep.GetSums()[1].GetKey(), rep.GetSums()[1].GetFiles(), len(rep.GetFound())); got != "8 7 1 2" {
		t.Errorf("sums by user: %v", rep)
	}
	f.want(u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: &metapb.Scan{Filter: &metapb.Filter{Names: [][]byte{[]byte("[")}}}}}), wire.StatusInvalid)
	f.want(u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: &metapb.Scan{Cursor: &metapb.ScanCursor{Group: 1}}}}), wire.StatusInvalid)
}

// A mount cannot pass on a page that is much longer than it has asked for.
func TestLongPathsEndAPage(t *testing.T) {
	f := newFS(t)
	for _, dir := range []string{"a", "b"} {
		for range 10 {
			f.play("mkdir " + dir)
			dir += "/" + strings.Repeat("d", 100)
		}
		f.play("touch " + dir + "f")
	}
	u, op := f.admin(), &metapb.Scan{Filter: &metapb.Filter{Types: []uint32{attr.TypeFile}}}
	u.bytes = 1200
	if first := u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Scan{Scan: op}}).GetSubtree().GetFound(); len(first) != 1 || len(u.scan(op)) != 2 {
		t.Errorf("the first page has %d of %d paths", len(first), len(u.scan(op)))
	}
}

// Names that stay are found once, while others come and go between the pages.
func TestScanWhileNamesChange(t *testing.T) {
	f, rnd := newFS(t), metatest.Seeded(t)
	stay := []string{""}
	for i := range 300 {
		dir := stay[rnd.IntN(min(len(stay), 6))]
		stay = append(stay, fmt.Sprint(dir, "s", i))
		if i < 5 {
			f.play("mkdir " + stay[i+1])
			stay[i+1] += "/"
		} else {
			f.play("touch " + stay[i+1])
		}
	}
	u := f.admin()
	u.bytes = 40
	found := u.scan(&metapb.Scan{Filter: &metapb.Filter{Names: [][]byte{[]byte("s*")}}}, func() {
		for range 5 {
			f.run(fmt.Sprint([]string{"mkdir", "touch", "rmdir", "unlink"}[rnd.IntN(4)], " ", stay[rnd.IntN(6)], "x", rnd.IntN(30)))
		}
	})
	for i := range stay {
		stay[i] = strings.TrimSuffix(stay[i], "/")
	}
	if slices.Sort(stay); paths(found) != strings.Join(stay[1:], " ") {
		t.Errorf("found %s\nwant %v", paths(found), stay)
	}
}

func TestTrash(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	f.play("mkdir p; mkdir p/d; touch early; unlink early")
	f.want(u.in("p").setTrash(day), wire.StatusInvalid)
	p := f.ino("p")
	f.limit(p, 5)
	f.want(u.as(7).in("p").setTrash(day), wire.StatusPermission)
	f.want(u.in("p").setTrash(day), wire.StatusOK)
	f.write("p/d/a", 100)
	f.play("link p/d/a p/d/b; symlink p/d/l target; chown p/d/a 7; chmod p/d 750; touch outside")
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Inode: f.ino("p/d"), Name: []byte("user.x"), Value: []byte("y")}}}), wire.StatusOK)
	before, dir := f.stat("p/d/a").GetAttr(), f.ino("p/d")
	f.play("unlink p/d/a; unlink p/d/b; unlink p/d/l; rmdir p/d; unlink outside")
	f.check()

	// The files are out of reach, count for nothing, and keep their bytes.
	f.want(f.query(&metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: before.GetInode()}}}), wire.StatusStale)
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: before.GetInode(), Mode: uint32(attr.OpenRead)}}}), wire.StatusStale)
	if used := f.s.accounts.byID[rfs.InodeID(p)].used; used != (attr.Quota{Files: 1}) || f.s.Summary().Purges != 0 {
		t.Errorf("the quota counts %+v, and %d files are to be deleted", used, f.s.Summary().Purges)
	}
	ghosts := u.wantScan(theTrash, "p/d p/d/a p/d/b p/d/l")
	u.as(8).wantScan(theTrash, "p/d!")
	f.wantOutcomes(u.as(7).restore(ghosts[1]), "access denied")

	// One file brings its directory along, and the quota stops the last one.
	f.play("touch p/1; touch p/2")
	f.wantOutcomes(u.restore(ghosts[1:]...), "ok, ok, quota exceeded")
	after := f.stat("p/d/a").GetAttr()
	if before.Ctime, before.Change = after.GetCtime(), after.GetChange(); !proto.Equal(before, after) {
		t.Errorf("the file is\n%v, and was\n%v", after, before)
	}
	x := f.query(&metapb.Query{Op: &metapb.Query_Getxattr{Getxattr: &metapb.Getxattr{Inode: f.ino("p/d"), Name: []byte("user.x")}}})
	if d := f.stat("p/d").GetAttr(); d.GetInode() == dir || d.GetMode() != attr.TypeDir|0o750 || d.GetSize() != 2 || string(x.GetValue()) != "y" {
		t.Errorf("the directory is %v, with the attribute %q", d, x.GetValue())
	}
	f.play("unlink p/1")
	f.wantOutcomes(u.restore(ghosts...), "not found, not found, not found, ok")

	// A replaced file comes back when its name is free, the newest first.
	f.play("unlink p/d/b; rename p/2 p/d/a")
	ghosts = u.wantScan(theTrash, "p/1 p/d/a p/d/b")
	f.wantOutcomes(u.restore(ghosts[1]), "exists")
	f.play("unlink p/d/a")
	if ghosts = u.wantScan(theTrash, "p/1 p/d/a p/d/a p/d/b"); ghosts[2].GetFacts().GetInode() != before.GetInode() {
		t.Errorf("the older file of the name is %v", ghosts[2])
	}

	// Time frees the oldest names, and a file goes with its last one.
	if freed := f.freeTrash(p, ghosts[3].GetTime(), 0); freed != 0 {
		t.Errorf("%d bytes are freed while the file has another name in the trash", freed)
	}
	u.wantScan(theTrash, "p/d/a p/d/a")
	f.want(u.in("p").setTrash(0), wire.StatusOK)
	f.play("unlink p/d/l")
	if freed := f.freeTrash(p, 1<<62, 1); freed != 100 || f.s.Summary().Purges != 1 {
		t.Errorf("%d bytes are freed, and %d files to be deleted", freed, f.s.Summary().Purges)
	}
	f.wantOutcomes(u.forget(u.wantScan(theTrash, "p/d/a")...), "ok")
	if f.s.Summary().Counters.Inodes != 3 || len(f.s.Upkeep().Trash) != 0 {
		t.Errorf("%d inodes are left, and %v", f.s.Summary().Counters.Inodes, f.s.Upkeep())
	}
}

func TestTrashOfUsers(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	u.setTrash(day)
	f.play("mkdir t; chmod t 1777; touch t/7; chown t/7 7; touch t/8; chown t/8 8; unlink t/7; unlink t/8")
	f.play("mkdir h; chown h 7; touch h/root; chmod h/root 4755; unlink h/root; chmod h 555")
	all := u.wantScan(theTrash, "h/root t/7 t/8")
	u.as(7).wantScan(theTrash, "h/root t/7")
	f.wantOutcomes(u.as(8).forget(all[:2]...), "not found, not found")
	f.wantOutcomes(u.as(7).restore(all...), "ok, ok, not found")
	if mode := f.stat("h/root").GetAttr().GetMode(); mode != attr.TypeFile|0o755 {
		t.Errorf("a user has restored root's program with mode %o", mode)
	}

	// A directory that was made anew takes the files, unless it is another user's.
	f.play("mkdir t/d; touch t/d/f; unlink t/d/f; rmdir t/d; mkdir t/d; chown t/d 8")
	all = u.wantScan(&metapb.Scan{Below: [][]byte{[]byte("t"), []byte("d")}, Kind: theTrash.Kind}, "t/d t/d/f")
	f.wantOutcomes(u.restore(all...), "exists, exists")
	f.wantOutcomes(u.forget(all[0]), "not empty")
	f.play("chown t/d 0")
	f.wantOutcomes(u.restore(all...), "is a directory, ok")
	f.ino("t/d/f")
}

// A removed file counts while it is open, and keeps what its writer wrote before it died.
func TestTrashOfOpenFiles(t *testing.T) {
	f := newFS(t)
	u, root := f.admin(), rfs.RootInode
	f.limit(uint64(root), 0)
	u.setTrash(day)
	f.play("create a")
	ino := f.ino("a")
	f.play("unlink a")
	if used := f.s.accounts.byID[root].used.Files; used != 2 {
		t.Errorf("%d files count", used)
	}
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: true}}})
	if !f.s.Recovers(rfs.InodeID(ino)) {
		t.Fatal("the size is not recovered")
	}
	f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: ino, Size: 77}}})
	f.wantOutcomes(u.restore(u.scan(theTrash)...), "ok")
	if used := f.s.accounts.byID[root].used; used != (attr.Quota{Bytes: 77, Files: 2}) {
		t.Errorf("the quota counts %+v", used)
	}
}

func (f *fs) delegate(path string, shared bool) {
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: f.ino(path), Shared: shared}}}), wire.StatusOK)
}

// The same command comes again after the recall, and is applied then.
func TestRestoreWaitsForDelegations(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	u.setTrash(day)
	f.play("mkdir d; touch a; touch d/b; unlink a; unlink d/b")
	d := f.ino("d")
	f.delegate("d", true)
	all := u.scan(theTrash)
	f.wantOutcomes(u.restore(all...), "ok")
	cmd := &metapb.Command{Nonce: 5, Seq: 1, Op: &metapb.Command_Subtree{Subtree: &metapb.SubtreeCommand{Dir: u.dir, Op: &metapb.SubtreeCommand_Restore{Restore: routes(all[1:])}}}}
	if rep := f.apply(cmd); rep.GetDelegated() != d {
		t.Fatalf("the answer is %v", rep)
	}
	f.shut(d, attr.OpenRead, 0)
	f.wantOutcomes(f.apply(cmd), "ok")
}

func TestPurge(t *testing.T) {
	f := newFS(t)
	f.clock = 1000 * day
	u := f.admin()
	f.play("mkdir s; mkdir s/soft; mkdir s/q; touch s/soft/a; touch s/q/soft; touch s/x.keep; touch s/ada; chown s/ada 7; touch s/read; touch s/open; open s/open; touch s/old; touch other")
	f.limit(f.ino("s/q"), 0)
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{Name: "1"}}}), wire.StatusOK)
	f.play("touch jobs/1/f")
	f.apply(&metapb.Command{Session: uint32(f.id), Time: 5, Served: f.clock + 9*day, Op: &metapb.Command_Create{Create: &metapb.Create{Parent: u.dir, Name: []byte("slow-clock")}}})
	rule := &metapb.AgeRule{Account: u.dir, Older: 10 * day, Warn: day, Exempt: [][]byte{[]byte("s/soft"), []byte("*.keep"), []byte("/other")}, ExemptUids: []uint32{7}}
	set := func() *metapb.Response { return f.do(0, &metapb.Command{Op: &metapb.Command_AgeRule{AgeRule: rule}}) }
	f.want(set(), wire.StatusInvalid)
	u.setTrash(day)
	from := f.want(set(), wire.StatusOK).GetSubtree().GetRules()[0].GetFrom()
	f.want(u.setTrash(0), wire.StatusInvalid)
	due := func() *metapb.Scan { return &metapb.Scan{Kind: &metapb.Scan_Due{Due: &metapb.Due{Now: f.clock}}} }
	expire := func(all []hit) *metapb.Response {
		return f.do(0, &metapb.Command{Op: &metapb.Command_Expire{Expire: &metapb.Expire{Account: u.dir, From: from, Files: routes(all)}}})
	}
	u.wantScan(due(), "")
	f.wait(9*day + day/2)
	if again := set().GetSubtree().GetRules()[0].GetFrom(); again != from {
		t.Errorf("the same rule begins at %d, and began at %d", again, from)
	}
	all := u.wantScan(due(), "s/old s/open s/q/soft s/read")
	u.in("s").wantScan(due(), "old open q/soft read")
	u.in("s/soft").wantScan(due(), "")
	f.wantOutcomes(expire(all[:1]), "stale inode")

	// A clock that jumps purges nothing, until it is right again.
	f.jump(365*day, 0)
	f.want(expire(all), wire.StatusStale)
	f.wait(day)
	f.want(expire(all), wire.StatusStale)
	f.jump(-365*day, 0)

	// The recall brings a read that the scan has not seen.
	s, read := f.ino("s"), f.ino("s/read")
	f.delegate("s", true)
	if rep := expire(all); rep.GetDelegated() != s {
		t.Fatalf("the answer is %v", rep)
	}
	f.shut(read, attr.Accessed, 0)
	f.shut(s, attr.OpenRead, 0)
	all = append(all, u.scan(&metapb.Scan{Attrs: true, Filter: &metapb.Filter{Names: [][]byte{[]byte("f"), []byte("slow-clock")}}})...)
	f.wantOutcomes(expire(all), "ok, would block, ok, stale inode, stale inode, stale inode")
	if ghosts := u.wantScan(theTrash, "s/old s/q/soft"); !ghosts[0].GetPurged() {
		t.Errorf("the trash has %v", ghosts[0])
	}
	f.wantOutcomes(u.restore(u.scan(theTrash)...), "ok, ok")
	u.wantScan(due(), "s/open")
}

// A watcher reads a stream.
type watcher struct {
	user
	at *metapb.StreamCursor
}

func (u user) watch() *watcher {
	rep := u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: &metapb.OpenStream{}}})
	return &watcher{u, u.want(rep, wire.StatusOK).GetSubtree().GetStream()}
}

func (w *watcher) read(recursive bool) (all []*metapb.Change, behind bool) {
	for {
		rep := w.want(w.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ReadStream{ReadStream: &metapb.ReadStream{Cursor: w.at, Recursive: recursive}}}), wire.StatusOK).GetSubtree()
		if all, w.at = append(all, rep.GetChanges()...), cmp.Or(rep.GetStream(), w.at); !rep.GetMore() {
			return all, rep.GetBehind()
		}
	}
}

func (w *watcher) wantChanges(recursive bool, want string) {
	w.t.Helper()
	all, behind := w.read(recursive)
	var words []string
	for _, c := range all {
		word := map[uint32]string{unix.IN_CREATE: "+", unix.IN_DELETE: "-", unix.IN_MODIFY: "~", unix.IN_ATTRIB: "@", unix.IN_CLOSE_WRITE: "!", unix.IN_MOVED_FROM: "<", unix.IN_MOVED_TO: ">"}
		words = append(words, word[c.GetKind()&^unix.IN_ISDIR]+string(c.GetPath())+map[bool]string{true: "/"}[c.GetKind()&unix.IN_ISDIR != 0])
	}
	if got := strings.Join(words, " "); got != want || behind {
		w.t.Errorf("changes %q, behind: %v; want %q", got, behind, want)
	}
}

func TestStreams(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	f.play("mkdir p; mkdir p/d; mkdir p/q; mkdir p/own; chmod p/own 700")
	f.limit(f.ino("p/q"), 0)
	all, flat, d, q, stranger := u.in("p").watch(), u.in("p").watch(), u.in("p/d").watch(), u.in("p/q").watch(), u.as(7).in("p").watch()
	f.write("p/d/a", 10)
	f.play("touch elsewhere; rename p/d p/e; chown p/e/a 7; rename p/e/a p/q/a; touch p/own/secret; link p/q/a p/q/b; truncate p/q/b; rmdir p/e")
	all.wantChanges(true, "+d/a ~d/a !d/a <d/ >e/ @e/a <e/a >q/a +own/secret !own/secret +q/b ~q/b -e/")
	flat.wantChanges(false, "<d/ >e/ -e/")
	q.wantChanges(false, ">a +b ~b")
	stranger.wantChanges(true, "<d/ >e/ >q/a +q/b ~q/b -e/")
	f.want(d.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ReadStream{ReadStream: &metapb.ReadStream{Cursor: d.at}}}), wire.StatusStale)
	if all.at.GetAccount() != uint64(rfs.RootInode) || q.at.GetAccount() != q.dir {
		t.Errorf("the cursors are %v and %v", all.at, q.at)
	}

	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: q.dir}}}), wire.StatusOK)
	f.shut(q.dir, attr.OpenWrite, 0)
	f.play("openw p/q/b")
	f.shut(f.ino("p/q/b"), attr.OpenWrite|attr.Passed, 0)
	all.wantChanges(true, "")

	// A client reports a small file and its rename in one command, and the death of a writer closes its file.
	rename := &metapb.Command{Op: &metapb.Command_Rename{Rename: &metapb.Rename{NewName: []byte("done")}}}
	f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: q.dir, Name: []byte("tmp"), Commit: &metapb.Commit{Size: 1}, Then: []*metapb.Command{rename}}}})
	f.play("openw p/q/done")
	f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(f.id)}, Expired: true}}})
	q.wantChanges(false, "+tmp ~tmp !tmp <tmp >done")
	f.do(0, &metapb.Command{Op: &metapb.Command_Recovered{Recovered: &metapb.Recovered{Inode: f.ino("p/q/done"), Size: 1}}})
	q.wantChanges(false, "!done")
	if done := q.scan(&metapb.Scan{Below: [][]byte{[]byte("done")}, Attrs: true}); done[0].GetFacts().GetWriters() {
		t.Error("the file has writers after its last event")
	}
	f.check()

	// A stream that nobody asks for ends, and a new one does not take old cursors.
	f.wait(streamLife + 1)
	for k := range f.pairs() {
		if k[0] == kChange || k[0] == kStream {
			t.Errorf("key %q is left", k)
		}
	}
	u.in("p/q").watch()
	if _, behind := q.read(false); !behind {
		t.Error("the reader of an earlier stream is not told")
	}
	f.check()
}

func TestReadersFallBehind(t *testing.T) {
	f := newFS(t)
	slow, quick := f.admin().watch(), f.admin().watch()
	f.s.streams.byAccount[rfs.RootInode].next += ringSize - 3 // the ring comes to its end
	quick.at.Number += ringSize - 3
	f.play("mkdir a; mkdir b; mkdir c; mkdir d; mkdir e")
	quick.wantChanges(true, "+a/ +b/ +c/ +d/ +e/")
	if _, behind := slow.read(true); !behind {
		t.Error("a reader whose changes are overwritten is not told")
	}
}

// Inodes from before version 4 learn their names after the upgrade.
func TestOldInodesLearnTheirNames(t *testing.T) {
	f := newMachineAt(t, placement.Version2).fs()
	f.play("mkdir d; mkdir d/e; touch d/e/f; link d/e/f d/e/g; unlink d/e/f")
	for i := range namingStep {
		f.play(fmt.Sprint("touch n", i))
	}
	f.raise()
	u := f.admin()
	f.want(u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: &metapb.OpenStream{}}}), wire.StatusWouldBlock)
	steps, change := 0, f.stat("d/e/g").GetAttr().GetChange()
	for ; f.s.IsNaming(); steps++ {
		f.do(0, &metapb.Command{Op: &metapb.Command_NoteNames{NoteNames: &metapb.NoteNames{}}})
		f.check()
	}
	if steps != 2 || f.stat("d/e/g").GetAttr().GetChange() != change {
		t.Errorf("%d steps, and the file is %v", steps, f.stat("d/e/g"))
	}
	w := u.watch()
	f.play("chown d/e/g 7; chown n500 7")
	w.wantChanges(true, "@d/e/g @n500")
}

// Random changes, with a trash and a stream. A scan and the stream after it give the final tree. The state does not
// depend on how the commands are batched. When all is removed and the trash is freed, nothing is left.
func TestSubtreeCommandsAtRandom(t *testing.T) {
	rnd := metatest.Seeded(t)
	for range 8 {
		f := newFS(t)
		u := f.admin()
		f.limit(u.dir, 0)
		u.setTrash(day)
		shuffle(f, rnd, 100)
		w, tree := u.watch(), treeOf(u)
		shuffle(f, rnd, 300)
		changes, _ := w.read(true)
		if replay(tree, changes); !maps.Equal(tree, treeOf(u)) {
			t.Fatalf("the stream gives\n%v, and the tree is\n%v", tree, treeOf(u))
		}
		if used, inodes := f.s.accounts.byID[rfs.RootInode].used.Files, slices.Compact(slices.Sorted(maps.Values(tree))); int(used) != len(inodes) {
			t.Fatalf("the quota counts %d files of %d", used, len(inodes))
		}
		f.check()
		if again := f.replayed(); !reflect.DeepEqual(again, f.pairs()) {
			t.Fatal("the same commands in one batch give other keys")
		}
		for _, h := range slices.Backward(u.scan(everything)[1:]) {
			if f.run("unlink "+h.path) != wire.StatusOK {
				f.play("rmdir " + h.path)
			}
		}
		for f.s.InTrash().Files > 0 {
			f.freeTrash(u.dir, 1<<62, 0)
		}
		for k := range f.pairs() {
			if strings.IndexByte("dxTE", k[0]) >= 0 || k[0] == kInode && inoAt([]byte(k[1:])) != rfs.RootInode {
				t.Fatalf("key %q is left", k)
			}
		}
		if n := f.s.Summary().Counters.Inodes; n != 1 {
			t.Fatalf("%d inodes are counted", n)
		}
	}
}

func treeOf(u user) map[string]uint64 {
	tree := map[string]uint64{}
	for _, h := range u.scan(&metapb.Scan{Attrs: true}) {
		tree[h.path] = h.GetFacts().GetInode()
	}
	return tree
}

func shuffle(f *fs, rnd *rand.Rand, steps int) {
	u := f.admin()
	for range steps {
		dirs := u.scan(&metapb.Scan{Filter: &metapb.Filter{Types: []uint32{attr.TypeDir}}})
		path := func() string {
			return strings.TrimPrefix(fmt.Sprint(dirs[rnd.IntN(len(dirs))].path, "/", rnd.IntN(3)), "/")
		}
		verbs := []string{"mkdir", "touch", "unlink", "rmdir", "rmdir", "rename", "exchange", "link", "restore", "forget", "free"}
		switch verb, ghosts := verbs[rnd.IntN(len(verbs))], u.scan(theTrash); {
		case verb == "free":
			f.freeTrash(u.dir, int64(f.seq-40)*1000, 0)
		case verb != "restore" && verb != "forget":
			f.run(verb + " " + path() + " " + path())
		case len(ghosts) > 0 && verb == "restore":
			u.restore(ghosts[rnd.IntN(len(ghosts))])
		case len(ghosts) > 0:
			u.forget(ghosts[rnd.IntN(len(ghosts))])
		}
	}
}

// replay applies changes to a tree, which has the inodes by their paths.
func replay(tree map[string]uint64, changes []*metapb.Change) {
	moving := map[uint64]map[string]uint64{}
	for _, c := range changes {
		path := string(c.GetPath())
		switch c.GetKind() &^ unix.IN_ISDIR {
		case unix.IN_CREATE:
			tree[path] = c.GetInode()
		case unix.IN_DELETE:
			delete(tree, path)
		case unix.IN_MOVED_FROM:
			moving[c.GetInode()] = map[string]uint64{}
			for p, ino := range tree {
				if strings.HasPrefix(p+"/", path+"/") {
					moving[c.GetInode()][p[len(path):]] = ino
					delete(tree, p)
				}
			}
		case unix.IN_MOVED_TO:
			for rest, ino := range moving[c.GetInode()] {
				tree[path+rest] = ino
			}
		}
	}
}

// pairs returns all keys of the state, without their half.
func (m *machine) pairs() map[string]string {
	v, all := m.s.View(), map[string]string{}
	defer v.Close()
	for kind := range byte(128) {
		metatest.OK(m.t, v.scan(keyOf(v.half, kind), nil, func(k, value []byte) (bool, error) {
			all[string(kind)+string(k)] = string(value)
			return true, nil
		}))
	}
	return all
}

// replayed returns the pairs of a new machine that has applied all commands in one batch.
func (m *machine) replayed() map[string]string {
	again := newMachine(m.t)
	_, err := again.s.Update(m.index, 1, func(t *Tx) error {
		for i, cmd := range m.log {
			again.s.Apply(t, attr.InitIndex+uint64(i)+1, cmd)
		}
		return t.Err
	})
	metatest.OK(m.t, err)
	all := again.pairs()
	if !maps.Equal(all, m.pipelined()) {
		m.t.Error("the same commands in other batches store other bytes")
	}
	return all
}

// The bytes of an inode that has an extension.
func TestValueWithAPast(t *testing.T) {
	n := &Inode{Attr: attr.Attr{Inode: 5, Mode: attr.TypeDir, Parent: 1}, ext: extension{cookie: 0x100, dir: 2, used: 3, ghosts: 4, trashed: true, origin: 6}}
	b, plain := n.encode(), (&Inode{Attr: n.Attr}).encode()
	const want = "023f" + "0001000000000000" + "0200000000000000" + "03000000" + "04000000" + "0600000000000000"
	if got := fmt.Sprintf("%x", b); got != want+fmt.Sprintf("%x", plain[1:]) || plain[0] != 1 {
		t.Errorf("the value is %s", got)
	}
	if back := metatest.Must[*Inode](t)(decodeNode(5, b)); back.ext != n.ext {
		t.Errorf("it reads as %+v", back.ext)
	}
}

// BenchmarkScan shows what a name costs that the filter needs the inode of.
func BenchmarkScan(b *testing.B) {
	const dirs, files = 100, 1000
	f := newFS(b)
	for i := range dirs {
		f.play(fmt.Sprint("mkdir ", i))
		batch := &metapb.Batch{}
		for j := range files {
			batch.Commands = append(batch.Commands, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: f.ino(fmt.Sprint(i)), Name: fmt.Append(nil, "file", j)}}})
		}
		f.do(f.id, &metapb.Command{Op: &metapb.Command_Batch{Batch: batch}})
	}
	metatest.OK(b, f.s.staged.db.Compact(b.Context(), []byte{0}, []byte{255}, false))
	for b.Loop() {
		f.admin().scan(&metapb.Scan{Filter: &metapb.Filter{LeastSize: 1}})
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*dirs*files), "ns/name")
}
