package main

// TestCopiersAgainstRsync judges all commands that copy trees by `rsync -aHAXS`.
//
// A scene has a random source, once on a local disk and once in rfs. Each copier gets a destination of its own, and
// rsync gets an equal one on the local disk. Both copy, and the two results must be equal in all that treetest reads.
// Then the source changes and both copy again, which tries renames and what the first run has recorded.
//
// The differences that are meant are in rsyncmeant_test.go. To see one copier with other trees:
//
//	go test ./cmd/rfs -run 'TestCopiersAgainstRsync/delete/^put' -seed 7

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"rfs/cmd/internal/treetest"
	"rfs/internal/base/testseed"
	"rfs/internal/cli"
)

// A route is the way by which a command reaches one of its sides.
type route string

const (
	onDisk     route = "disk"
	byMount    route = "mount"
	byKey      route = "key"
	inJob      route = "space"
	inSnapshot route = "snapshot"
)

// A copier is a command as docs/user/copying.md names it, with its sides.
type copier struct {
	command  string
	from, to route
	quick    string // the only scene that it plays without -seed
}

var copiers = []copier{
	{"sync -aHAXS", onDisk, byMount, "user"},
	{"sync -aHAXS", byKey, onDisk, "several"},
	{"sync -aHAXS", byMount, byKey, "delete"},
	{"sync -aHAXS", inSnapshot, byMount, "delete"},
	{"sync", onDisk, byKey, "fresh"},
	{"sync", byMount, byMount, "delete"},
	{"put -r", onDisk, byKey, "several"},
	{"put -a", onDisk, byKey, "fresh"},
	{"get -r", byKey, onDisk, "fresh"},
	{"get -a", byKey, onDisk, "several"},
	{"clone -r", byKey, byKey, "several"},
	{"clone -r", byMount, byMount, "user"},
	{"stage-in", onDisk, inJob, "fresh"},
	{"stage-out", inJob, onDisk, "several"},
}

func (c copier) is(name string) bool { return strings.HasPrefix(c.command, name) }

// A scene says what is copied, and into what.
type scene struct {
	name    string
	fresh   bool     // there is no destination yet
	several bool     // the names at the top are the sources, for the commands that take several
	flags   []string // of sync and rsync
	user    int      // owns all and copies, unless it is root
	seed    uint64
}

var scenes = []scene{
	{name: "fresh", fresh: true},
	{name: "delete", flags: []string{"--delete", "--exclude=*.o", "--exclude=tmp/", "--exclude=/a/**.h5"}},
	{name: "several", several: true, flags: []string{"-u", "--delete", "--exclude=/b/run[[:digit:]]"}},
	{name: "user", user: 1234, flags: []string{"--delete"}},
}

const (
	judgedDisk  = "/mnt/disk"
	judgedMount = "/mnt/all"
	judgedSpace = judgedMount + "/jobs/1"

	innerAccount = "/a/" + treetest.Fixed + "account"
	innerMount   = "/b/" + treetest.Fixed + "mount"
	extraMount   = "/b/" + treetest.Fixed + "extra" // only destinations have it
	syncState    = "/a/.rfs-sync"
	topFile      = "/" + treetest.Fixed + "file"
)

// judgedScript runs the test again within the script's mount namespace, with which all mounts end.
const judgedScript = `trap 'umount -l /mnt/all' EXIT
umask 022; mkdir disk; mount --bind '%s' disk; chmod 755 disk
admin job create 1 --owner 0:0 > /dev/null
admin mount -o log=/mnt/all.log --background all > /dev/null; chmod 755 all/jobs/1
RFS_TEST_IS_RFS= RFS_JOB_DIR=` + judgedSpace + ` /mnt/rfs -test.run '^TestCopiersAgainstRsync$/%s' %s`

func TestCopiersAgainstRsync(t *testing.T) {
	if _, err := exec.LookPath("rsync"); err != nil {
		t.Skipf("%v: `make deps` installs it", err)
	}
	seed := testseed.Of(t)
	if testBinary != "/mnt/rfs" {
		_, subtests, _ := strings.Cut(flag.Lookup("test.run").Value.String(), t.Name()+"/")
		subtests, _, _ = strings.Cut(subtests, "|Test")
		runAsUsers(t, fmt.Sprintf(judgedScript, t.TempDir(), subtests, testseed.Steps("", fmt.Sprint("-seed=", seed))))
		return
	}
	for i, s := range scenes {
		s.seed = seed*uint64(len(scenes)) + uint64(i)
		t.Run(s.name, s.play)
	}
}

func (s scene) play(t *testing.T) {
	disk, space := filepath.Join(judgedDisk, s.name), filepath.Join(judgedSpace, s.name)
	place := func(r route, name string) string {
		return filepath.Join(map[bool]string{true: disk, false: space}[r == onDisk], name, "tree")
	}
	local, stored := place(onDisk, "source"), place(byKey, "source")
	judged(t).must("mkdir", "-p", byKey.spell(filepath.Dir(stored)))
	judged(t).must("quota", "set", byKey.spell(filepath.Dir(stored)))
	s.plant(t, local, onDisk, false)
	s.plant(t, stored, byKey, false)
	for round := range uint64(2) {
		s.change(t, local, 2+round)
		s.change(t, stored, 2+round)
		judged(t).must("snapshot", "create", byKey.spell(filepath.Dir(stored)), fmt.Sprint("s", round))
		source := treetest.Read(t, local)
		for i, c := range copiers {
			if testseed.Steps(c.quick != s.name, false) || s.user != 0 && (c.from == byKey || c.to == byKey) {
				continue
			}
			x := &trial{scene: s, copier: c, source: source, original: local, src: place(c.from, "source"), dst: place(c.to, fmt.Sprint(i))}
			if c.from == inSnapshot {
				x.src = place(c.from, fmt.Sprint("source/.snapshots/s", round))
			}
			t.Run(fmt.Sprintf("%s,%s-%s,%d", c.command, c.from, c.to, round), func(t *testing.T) {
				if x.t = t; round == 0 {
					s.plant(t, x.dst, c.to, true)
				}
				x.run()
			})
		}
		for _, top := range []string{local, stored} {
			if lines := treetest.Diff(treetest.Read(t, top), source); len(lines) > 0 {
				t.Fatalf("the source %s has changed:\n%s", top, strings.Join(lines, "\n"))
			}
		}
	}
}

func judged(t *testing.T) *story { return &story{t: t, config: os.Getenv("CONFIG")} }

// spell returns the argument for a local path.
func (r route) spell(path string) string {
	return strings.TrimPrefix(path, map[route]string{byKey: judgedMount, inJob: judgedSpace + "/"}[r])
}

// plant makes a source or a destination. Both grow alike, and then change in different ways.
func (s scene) plant(t *testing.T, top string, r route, isDestination bool) {
	must := func(err error) {
		if t.Helper(); err != nil {
			t.Fatal(err)
		}
	}
	write := func(name, text string) {
		must(os.WriteFile(top+name, []byte(text), 0o644))
		must(os.Chtimes(top+name, time.Time{}, time.Unix(1e9, 0)))
	}
	if must(os.MkdirAll(filepath.Dir(top), 0o755)); isDestination && s.fresh {
		return
	}
	for _, dir := range []string{innerAccount, innerMount, extraMount} {
		if dir == extraMount && !isDestination {
			continue
		}
		must(os.MkdirAll(top+dir, 0o755))
		if dir == innerAccount && r != onDisk {
			judged(t).must("quota", "set", byKey.spell(top+dir))
		} else if dir != innerAccount && (r == onDisk || r == byMount) {
			must(unix.Mount("inner", top+dir, "tmpfs", 0, "mode=755"))
		}
	}
	treetest.New(t, top, s.seed, 0).Grow()
	if isDestination { // two files seem to have been renamed, across borders that no rename crosses
		write(innerAccount+"/old", "goes to the mount")
		write(innerMount+"/old", "goes to the account")
		write(extraMount+"/f", "the only copy")
		must(os.Chmod(top, 0o750))
		s.change(t, top, 1)
		return
	}
	write(innerMount+"/new", "goes to the mount")
	write(innerAccount+"/new", "goes to the account")
	write(syncState, "of an inner directory")
	write("/a"+topFile, "sync --delete refuses a source without files")
	write(topFile, "a source by itself")
}

func (s scene) change(t *testing.T, top string, step uint64) {
	g := treetest.New(t, top, s.seed, step)
	if g.Change(); s.user != 0 {
		g.GiveTo(s.user)
	}
}

// A trial is one run of a copier, and that of rsync beside it.
type trial struct {
	scene
	copier
	t                  *testing.T
	original, src, dst string // rsync's source, and the copier's sides as local paths
	source, before     treetest.Tree
	plain              treetest.Tree // rsync's result without -A and -X, in which all files are new and have inherited

	// The differences that are meant change these.
	rsyncFlags []string
	named      []string // paths that the command must mention
	fails      bool
	got, want  treetest.Tree
}

func (x *trial) run() {
	x.before, x.several = treetest.Read(x.t, x.dst), x.several && !x.is("stage")
	if x.is("sync") {
		x.rsyncFlags = slices.Clone(x.flags)
	}
	meant := slices.DeleteFunc(slices.Clone(differences), func(d difference) bool { return d.commands != nil && !slices.Contains(d.commands, x.command) })
	for _, d := range meant {
		if d.ask != nil {
			d.ask(x)
		}
	}
	if x.want = x.rsync(); slices.Contains(inheriting, x.command) {
		x.plain = x.rsync("--no-A", "--no-X", "--no-H", "--ignore-times")
	}
	code, out := x.start(x.user, testBinary, x.args()...)
	x.got = treetest.Read(x.t, x.dst)
	for _, d := range meant {
		if d.amend != nil {
			d.amend(x)
		}
	}
	for path, want := range x.want { // a directory that is not copied gets a new mtime from any temporary file in it
		if want.IsDir() && (!x.source[path].IsDir() || path == "" && x.several) {
			want["mtime"] = x.got[path]["mtime"]
		}
	}
	lines := treetest.Diff(x.got, x.want)
	if want := map[bool]int{true: cli.ExitError}[x.fails]; code != want {
		lines = append(lines, fmt.Sprintf("the exit code is %d, want %d", code, want))
	}
	for _, path := range x.named {
		if !strings.Contains(cli.Name(out), cli.Name(path[1:])) {
			lines = append(lines, fmt.Sprintf("%q is skipped and not named", path))
		}
	}
	if len(lines) > 0 {
		x.t.Errorf("rfs %s\n%sdiffers from rsync -aHAXS %q:\n%s", strings.Join(x.args(), " "), out, x.rsyncFlags, strings.Join(lines, "\n"))
	}
}

// sources returns the arguments that name the tree, or all at its top.
func (x *trial) sources(top, end string) []string {
	if x.several {
		return []string{top + "/a", top + "/b", top + topFile}
	}
	return []string{top + end}
}

func (x *trial) args() []string {
	words, src, dst := strings.Fields(x.command), x.from.spell(x.src), x.to.spell(x.dst)
	switch {
	case x.is("stage"):
		return []string{"job", x.command, "1", src, dst}
	case x.is("sync"):
		colon := map[route]string{byKey: ":"}
		return slices.Concat(words, x.flags, x.sources(colon[x.from]+src, "/"), []string{colon[x.to] + dst})
	case x.to == byMount:
		words = append(words, "--local")
	}
	if !x.several {
		dst = filepath.Dir(dst)
	}
	return slices.Concat(words, x.sources(src, ""), []string{dst})
}

// rsync returns what rsync makes of a copy of the destination.
func (x *trial) rsync(more ...string) treetest.Tree {
	const twin = judgedDisk + "/rsync"
	if err := os.RemoveAll(twin); err != nil {
		x.t.Fatal(err)
	}
	if len(x.before) > 0 {
		if code, out := x.start(0, "cp", "-a", x.dst, twin); code != 0 {
			x.t.Fatalf("cp -a: %s", out)
		}
	}
	args := slices.Concat([]string{"-aHAXS", "--numeric-ids"}, x.rsyncFlags, more, x.sources(x.original, "/"), []string{twin})
	const someNamesFailed = 23
	if code, out := x.start(0, "rsync", args...); code == someNamesFailed {
		// rsync also fails to read ACLs through a link that it has replaced, with the right result.
		x.fails = x.fails || strings.Contains(out, "could not make way")
		x.t.Log(out)
	} else if code != 0 {
		x.t.Fatalf("rsync %q: exit %d: %s", args, code, out)
	}
	return treetest.Read(x.t, twin)
}

// start runs a program as some user, and returns its exit code and all that it has printed. Only root has a key.
func (x *trial) start(user int, program string, args ...string) (int, string) {
	cmd := exec.CommandContext(x.t.Context(), program, args...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(user), Gid: uint32(user)}}
	cmd.Env = append(os.Environ(), "RFS_CONFIG="+map[bool]string{true: os.Getenv("CONFIG"), false: "/mnt/none"}[user == 0])
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		x.t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), string(out)
}
