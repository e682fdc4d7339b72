package transfer

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"rfs/internal/base/testseed"
	"rfs/internal/tree/exclude"
)

// memoryDir is a temporary directory in which fsync costs nothing, if the system has one.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "rfs-test")
	if err != nil {
		return workDir(t)
	}
	t.Cleanup(func() {
		exec.Command("chmod", "-R", "u+rwX", dir).Run()
		ok(t, os.RemoveAll(dir))
	})
	return dir
}

// trySync syncs two local paths, and returns its changes and failures as sorted lines.
func trySync(ctx context.Context, s Syncing, from, to string) (r SyncResult, lines []string, err error) {
	s.From.Path, s.To.Path = from, to
	also := s.Changed
	s.Changed = func(c SyncChange) {
		line := strings.TrimSpace(fmt.Sprint(c.Action, " ", c.From) + " " + c.Path)
		if c.Err != nil {
			line = fmt.Sprint("failed ", c.Path, ": ", c.Err)
		}
		if lines = append(lines, strings.Join(strings.Fields(line), " ")); also != nil {
			also(c)
		}
	}
	r, err = s.Run(ctx)
	slices.Sort(lines)
	return r, lines, err
}

// expectSync syncs, and compares the changes with some that are separated by commas.
func expectSync(t *testing.T, s Syncing, from, to, want string) SyncResult {
	t.Helper()
	r, lines, err := trySync(t.Context(), s, from, to)
	if err != nil {
		lines = append(lines, err.Error())
	}
	if have := strings.Join(lines, ", "); !regexp.MustCompile("^" + strings.ReplaceAll(regexp.QuoteMeta(want), `\*`, "[^,]*") + "$").MatchString(have) {
		t.Fatalf("sync %s %s:\nhave %s\nwant %s", from, to, have, want)
	}
	return r
}

func sh(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v: %s", script, err, out)
	}
}

func excluding(t *testing.T, patterns ...string) func([]string, bool) bool {
	var l exclude.List
	for _, p := range patterns {
		ok(t, l.Add(p))
	}
	return l.Match
}

func without(all, others []string) []string {
	return slices.DeleteFunc(slices.Clone(all), func(s string) bool { return slices.Contains(others, s) })
}

func TestSyncMakesAnyTreeLikeAnother(t *testing.T) {
	asUser(t)
	r, dir := rand.New(rand.NewPCG(testseed.Of(t), 0)), memoryDir(t)
	to, also := filepath.Join(dir, "to"), regexp.MustCompile(`, also "(\\.|[^"\\])*"`)
	for i := range testseed.Steps(3, 30) {
		from := filepath.Join(dir, fmt.Sprint(i))
		generate(t, r, from)
		s := Syncing{Delete: true, ACLs: true, Xattrs: true, Checksum: i%2 == 1, DryRun: true}
		_, planned, err := trySync(t.Context(), s, from+"/", to)
		ok(t, err)
		s.DryRun = false
		_, done, err := trySync(t.Context(), s, from+"/", to)
		if ok(t, err); !slices.Equal(planned, done) {
			t.Fatalf("only the dry run lists %q, and only the run %q", without(planned, done), without(done, planned))
		}
		have, _ := portrait(t, to)
		want, _ := portrait(t, from)
		for k := range max(len(have), len(want)) {
			if a, b := also.ReplaceAllString(have[k], ""), also.ReplaceAllString(want[k], ""); a != b { // each name becomes a file of its own
				t.Fatalf("tree %d:\nhave %s\nwant %s", i, a, b)
			}
		}
		expectSync(t, s, from+"/", to, "")
	}
}

func TestSyncHasTheHabitsOfRsync(t *testing.T) {
	t.Chdir(memoryDir(t))
	sh(t, "mkdir -p a/d/tmp a/build; echo 1 > a/f; echo 22 > a/d/x.o; echo 333 > a/d/tmp/g; ln -s f a/l")
	some := Syncing{Exclude: excluding(t, "*.o", "tmp/", "/a/build")}
	expectSync(t, some, "a", "b", "create b, create b/a, create b/a/d, create b/a/f, create b/a/l")
	expectSync(t, some, "a/", "b/a", "create b/a/build")
	expectSync(t, Syncing{}, "a/f", "b", "create b/f")
	expectSync(t, Syncing{}, "a/f", "b/other", "create b/other")
	expectSync(t, Syncing{}, "a/f", "b/other", "")
	expectSync(t, Syncing{}, "a/f", "c/", "create c/, create c/f")
	expectSync(t, Syncing{}, "a/f", "no/f", "open no/: no such file or directory")
	expectSync(t, Syncing{}, "a", "no/b", "make no/b: no such file or directory")
	expectSync(t, Syncing{}, "nothing", "b", "open nothing: no such file or directory")

	sh(t, "echo 2 > a/f; touch -r b/a/f a/f; mkdir b/a/old; touch b/a/old/keep.o b/a/old/g; rmdir a/build; touch a/build b/a/build/g; chmod 700 a/d")
	expectSync(t, some, "a/", "b/a", "attributes b/a/d, failed b/a/build: a directory has the name of this file: move it away, or give --delete")
	some.Delete, some.Checksum = true, true
	expectSync(t, some, "a/", "b/a", "create b/a/build, remove b/a/build, remove b/a/build/g, remove b/a/old/g, replace b/a/f")
	sh(t, "mv a/f a/d/moved; mkdir empty")
	if r := expectSync(t, some, "a/", "b/a", "move b/a/f b/a/d/moved"); r.Copied != 0 {
		t.Errorf("a rename has copied %d bytes", r.Copied)
	}

	expectSync(t, Syncing{}, "a/", "a/d/copy", "a/d/copy is inside a/: *")
	expectSync(t, Syncing{DryRun: true}, "a", "a/d/new", "a/d/new/a is inside a: *")
	expectSync(t, some, "a/d/", "a", "a/d/ is inside a: *")
	expectSync(t, some, "empty/", "c", "empty/ is empty, so all in c would be removed: *")
	expectSync(t, Syncing{Delete: true, Force: true}, "empty/", "c", "remove c/f")
}

func TestASyncWaitsForAnother(t *testing.T) {
	for _, both := range []bool{false, true} {
		t.Chdir(memoryDir(t))
		sh(t, "mkdir a b; echo 1 > a/f")
		ctx, cancel := context.WithCancel(t.Context())
		first, second := Syncing{BothWays: both}, Syncing{BothWays: both, Waits: func(string) { cancel() }}
		first.Copier.Planned = func(int, int64) {
			if _, lines, err := trySync(ctx, second, "a/", "b"); !errors.Is(err, context.Canceled) {
				t.Errorf("the second sync has not waited: %q, %v", lines, err)
			}
		}
		expectSync(t, first, "a/", "b", "create b/f")
		expectSync(t, second, "a/", "b", "")
		cancel()
	}
}

func TestASyncRunsUnderAUsersFlock(t *testing.T) {
	t.Chdir(memoryDir(t))
	sh(t, "mkdir a b; echo 1 > a/f")
	dir, err := os.Open("b")
	if err == nil {
		defer dir.Close()
		err = syscall.Flock(int(dir.Fd()), syscall.LOCK_EX)
	}
	if err != nil {
		t.Fatal(err)
	}
	expectSync(t, Syncing{Waits: func(string) { t.Error("the sync waits"); dir.Close() }}, "a/", "b", "create b/f")
}

func TestSyncGoesPastWhatItCannotRead(t *testing.T) {
	if !asUser(t) {
		return
	}
	t.Chdir(memoryDir(t))
	sh(t, "mkdir -p a/d; echo 1 > a/d/f; echo 2 > a/g; cp -a a b; echo 33 > a/g; echo 4 > a/h; chmod 0 a/d a/g")
	expectSync(t, Syncing{Delete: true}, "a/", "b", "create b/h, failed a/d: permission denied, failed a/g: permission denied")
	sh(t, `test "$(cat b/d/f b/g; ls -A b | xargs)" = "$(printf '1\n2\nd g h')"`)
}

func TestSyncCopiesOnlyTheChunksThatDiffer(t *testing.T) {
	t.Chdir(memoryDir(t))
	sh(t, "mkdir a; seq 2500000 > a/f")
	const size = 18888896
	ctx, cancel := context.WithCancel(t.Context())
	var interrupted Syncing
	moved := make(chan int64, 10)
	interrupted.Copier.Moved = func(_ int, bytes int64) {
		if moved <- bytes; len(moved) == 3 {
			cancel()
		}
	}
	if _, _, err := trySync(ctx, interrupted, "a/", "b"); !errors.Is(err, context.Canceled) {
		t.Fatalf("an interrupted sync returns %v", err)
	}
	step := func(change, want string, most int64) {
		t.Helper()
		sh(t, change)
		if r := expectSync(t, Syncing{Delete: true}, "a/", "b", want); r.Copied > most {
			t.Errorf("after %s: %d bytes were copied, want at most %d", change, r.Copied, most)
		}
		sh(t, "diff -r a b")
	}
	step("test ! -e b/f", "create b/f", size-3*chunk)
	step("printf x | dd of=a/f bs=1 seek=5000000 conv=notrunc status=none", "replace b/f", chunk)
	step("echo more >> a/f", "replace b/f", size%chunk+5)
	step("truncate -s 12M a/f", "replace b/f", 0)
	step("truncate -s 40M a/f; touch -r b/f a/.f; rm a/.f", "replace b/f", 0)
	sh(t, "test $(du -k b/f | cut -f 1) -le 13000")
}
