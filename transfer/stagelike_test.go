package transfer

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/internal/tree/access"
)

const testUser, testGroup, otherGroup = 1234, 1234, 4321

// asUser reports whether the test runs without root's rights. If it does not, asUser runs it again as a user who is in two groups.
func asUser(t *testing.T) bool {
	if os.Geteuid() != 0 {
		return true
	}
	c := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$", fmt.Sprint("-seed=", testseed.Of(t)))
	c.Dir, c.Env = "/", []string{"PATH=" + os.Getenv("PATH"), "GORACE=atexit_sleep_ms=0"}
	c.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: testUser, Gid: testGroup, Groups: []uint32{otherGroup}}}
	if out, err := c.CombinedOutput(); err != nil {
		t.Errorf("as a user: %v\n%s", err, out)
	}
	return false
}

// workDir is a temporary directory that may get read-only directories.
func workDir(t *testing.T) string {
	dir := t.TempDir()
	t.Cleanup(func() { exec.Command("chmod", "-R", "u+rwX", dir).Run() })
	return dir
}

// aclFor77 is the stored form of "user::rwx user:77:r-- group::--- mask::r-x other::---".
const aclFor77 = "\x02\x00\x00\x00" + "\x01\x00\x07\x00\xff\xff\xff\xff" + "\x02\x00\x04\x00\x4d\x00\x00\x00" +
	"\x04\x00\x00\x00\xff\xff\xff\xff" + "\x10\x00\x05\x00\xff\xff\xff\xff" + "\x20\x00\x00\x00\xff\xff\xff\xff"

// generate makes a tree of all kinds of names, files and attributes.
func generate(t *testing.T, r *rand.Rand, top string) {
	ok(t, os.Mkdir(top, 0o755))
	odd := []string{"plain", "two words", "-dash", "\xff\xfe", "new\nline", `back\slash`, "é*?[", ".dot", strings.Repeat("long", 60)}
	all, dirs, files := []string{top}, []string{top}, []string{}
	for i := range 50 {
		path := filepath.Join(dirs[r.IntN(len(dirs))], fmt.Sprint(odd[r.IntN(len(odd))], i))
		switch kind := r.IntN(10); {
		case kind < 3:
			ok(t, os.Mkdir(path, 0o755))
			dirs = append(dirs, path)
		case kind == 3 && len(files) > 0:
			ok(t, os.Link(files[r.IntN(len(files))], path))
		case kind == 4:
			ok(t, os.Symlink([]string{"..", "/", odd[r.IntN(len(odd))]}[r.IntN(3)], path))
		case kind == 5:
			ok(t, unix.Mkfifo(path, 0o640))
		default:
			ok(t, os.WriteFile(path, []byte(strings.Repeat(path, r.IntN(3))), 0o644))
			if r.IntN(4) == 0 {
				ok(t, os.Truncate(path, r.Int64N(1<<18)))
			}
		}
		if all = append(all, path); !slices.Contains(dirs, path) {
			files = append(files, path)
		}
	}
	for _, path := range all {
		info, err := os.Lstat(path)
		ok(t, err)
		if r.IntN(3) == 0 {
			os.Lchown(path, -1, otherGroup) // where this user may
			os.Lchown(path, 77, -1)
		}
		if info.IsDir() || info.Mode().IsRegular() {
			for name, value := range map[string]string{"user.empty": "", "user.\xff": strings.Repeat("v", 300), access.AccessACL: aclFor77, access.DefaultACL: aclFor77} {
				if r.IntN(3) == 0 {
					unix.Setxattr(path, name, []byte(value), 0) // where the file system and the type allow it
				}
			}
			ok(t, unix.Chmod(path, []uint32{0o755, 0o555, 0o500, 0o2750, 0o1777, 0o4711}[r.IntN(6)]))
		}
		ok(t, unix.UtimesNanoAt(unix.AT_FDCWD, path, []unix.Timespec{{Sec: 1}, unix.NsecToTimespec(r.Int64N(1.7e18))}, unix.AT_SYMLINK_NOFOLLOW))
	}
}

// portrait lists all that cp -a keeps of a tree, and the inodes of its names.
func portrait(t *testing.T, top string) (lines []string, inodes []uint64) {
	t.Helper()
	first := map[uint64]string{}
	ok(t, filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		ok(t, err)
		st, rel := access.StatOf(info), strings.TrimPrefix(path, top)
		line := fmt.Sprintf("%q %o %d:%d %d, also %q", rel, st.Mode, st.Uid, st.Gid, info.ModTime().UnixNano(), first[st.Ino])
		first[st.Ino] = rel
		if info.Mode().IsRegular() {
			line += fmt.Sprintf(" %.6x", sha256.Sum256(read(t, path)))
		}
		target, _ := os.Readlink(path)
		buf := make([]byte, 4096)
		n, _ := unix.Llistxattr(path, buf)
		for _, name := range slices.Sorted(strings.SplitSeq(string(buf[:max(n, 0)]), "\x00")) {
			if n, err := unix.Lgetxattr(path, name, buf); err == nil {
				line += fmt.Sprintf(" %q=%.4x", name, sha256.Sum256(buf[:n]))
			}
		}
		lines, inodes = append(lines, line+" "+target), append(inodes, st.Ino)
		return nil
	}))
	return lines, inodes
}

func samePortraits(t *testing.T, what, have, want string) {
	t.Helper()
	a, _ := portrait(t, have)
	b, _ := portrait(t, want)
	for i := range min(len(a), len(b)) {
		if a[i] != b[i] {
			t.Fatalf("%s:\nhave %s\nwant %s", what, a[i], b[i])
		}
	}
	if len(a) != len(b) {
		t.Fatalf("%s: %d names, want %d", what, len(a), len(b))
	}
}

func TestStagingIsLikeCpAndRsync(t *testing.T) {
	asUser(t)
	s := testseed.Of(t)
	r, dir := rand.New(rand.NewPCG(s, 0)), workDir(t)
	from, to := filepath.Join(dir, "from"), filepath.Join(dir, "to")
	generate(t, r, from)
	unix.Setxattr(dir, access.DefaultACL, []byte(aclFor77), 0) // which copies inherit, and must lose
	stage := func(shares int) (files, same int) {
		for i := range shares {
			r, err := (&Staging{From: from, To: to, Share: i, Shares: shares}).Run(t.Context())
			ok(t, err)
			files, same = files+r.Files, same+r.Same
		}
		return files, same
	}
	stage(1 + r.IntN(2))
	samePortraits(t, "the copy and its source", to, from)
	unix.Removexattr(dir, access.DefaultACL)
	tools := [][]string{{"cp", "-a"}}
	if os.Geteuid() == 0 { // for other users, rsync itself fails in some of the read-only directories
		tools = append(tools, []string{"rsync", "-aHAX"})
	}
	for _, tool := range tools {
		if _, err := exec.LookPath(tool[0]); err != nil {
			t.Logf("not compared: %v", err)
			continue
		}
		other := filepath.Join(dir, tool[0])
		if out, err := exec.Command(tool[0], tool[1], from+"/", other).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", tool, err, out)
		}
		samePortraits(t, "the copy and that of "+tool[0], to, other)
	}

	_, before := portrait(t, to)
	files, same := stage(1)
	if _, after := portrait(t, to); same != files || !slices.Equal(before, after) {
		t.Errorf("a second run copies %d of %d files; inodes %v, then %v", files-same, files, before, after)
	}
	samePortraits(t, "after a second run", to, from)

	// Bytes change under the same size and mtime, attributes change, and the directories are read-only by now.
	ok(t, filepath.Walk(from, func(path string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() && r.IntN(2) == 0 {
			ok(t, os.Chmod(path, 0o600))
			unix.Removexattr(path, "user.empty")
			unix.Setxattr(path, "user.new", []byte("new"), 0)
			if r.IntN(2) == 0 {
				ok(t, os.WriteFile(path, make([]byte, info.Size()), 0))
			}
			err = errors.Join(os.Chmod(path, 0o440), os.Chtimes(path, info.ModTime(), info.ModTime()))
		}
		return err
	}))
	stage(1)
	samePortraits(t, "after changes", to, from)
}

// An unreadable file keeps neither links nor the attributes of directories from arriving, and there is no manifest of an earlier run.
func TestStagingPastAnUnreadableFile(t *testing.T) {
	if !asUser(t) {
		return
	}
	for shares := 1; shares <= 2; shares++ {
		from, to := sourceTree(t), t.TempDir()
		ok(t, errors.Join(os.Remove(filepath.Join(from, "sparse")), os.Remove(filepath.Join(from, "big"))))
		manifest, secret := filepath.Join(t.TempDir(), "manifest"), filepath.Join(from, "secret")
		ok(t, errors.Join(os.WriteFile(manifest, []byte("old"), 0o600), os.WriteFile(secret, []byte("x"), 0), os.Link(secret, secret+"2")))
		var r StageResult
		var err error
		for i := range shares {
			r, err = (&Staging{From: from, To: to, Manifest: manifest, Share: i, Shares: shares}).Run(t.Context())
		}
		if err == nil || r.Sealed || len(r.Failed) != 2 {
			t.Errorf("%d shares: %+v, %v; want both names of the file to fail", shares, r, err)
		}
		if _, err := os.Stat(manifest); err == nil {
			t.Error("the old manifest is still there")
		}
		ok(t, errors.Join(os.Remove(secret), os.Remove(secret+"2")))
		compareTrees(t, to, from)
	}
}

func TestStagingIntoASetGroupIDDirectory(t *testing.T) {
	asUser(t)
	from, project := t.TempDir(), t.TempDir()
	if err := os.Chown(project, -1, otherGroup); err != nil {
		t.Skipf("needs root or a second group: %v", err)
	}
	ok(t, errors.Join(unix.Chmod(project, 0o2775), os.Mkdir(filepath.Join(from, "d"), 0o750)))
	for _, to := range []string{project, filepath.Join(project, "new", "run")} {
		for _, name := range []string{"d/first", "d/second"} { // d does not give the group when the second run comes
			ok(t, os.WriteFile(filepath.Join(from, name), nil, 0o600))
			tick := time.Now() // both directories were last changed in one tick of the clock
			ok(t, errors.Join(os.Chtimes(from, tick, tick), os.Chtimes(project, tick, tick)))
			_, err := (&Staging{From: from, To: to}).Run(t.Context())
			ok(t, err)
			if info, err := os.Stat(filepath.Join(to, name)); err != nil || access.StatOf(info).Gid != otherGroup {
				t.Errorf("%s/%s: %+v, %v; want the project's group", to, name, info, err)
			}
		}
		ok(t, os.Remove(filepath.Join(from, "d/second")))
	}
	if info, err := os.Stat(project); err != nil || access.StatOf(info).Mode&0o7777 != 0o2775 {
		t.Errorf("the project's directory is changed: %+v, %v", info, err)
	}
}

// The tasks of an array copy to one place at once: their own results, and the same input.
func TestStagingsShareADestination(t *testing.T) {
	const tasks = 6
	dir := t.TempDir()
	to := filepath.Join(dir, "to")
	var begun, ended sync.WaitGroup
	begun.Add(tasks)
	for i := range tasks {
		from := filepath.Join(dir, fmt.Sprint(i))
		ok(t, os.MkdirAll(from+"/d", 0o755))
		ok(t, errors.Join(os.WriteFile(fmt.Sprint(from, "/d/task", i), []byte(from), 0o600), os.WriteFile(from+"/input", []byte("input"), 0o600), os.Symlink("input", from+"/link")))
		ok(t, unix.UtimesNano(from+"/input", []unix.Timespec{{Sec: 1}, {Sec: 1}}))
		ended.Go(func() {
			meet := sync.OnceFunc(func() { begun.Done(); begun.Wait() })
			defer meet()
			if r, err := (&Staging{From: from, To: to, Planned: func(int, int64) { meet() }}).Run(t.Context()); err != nil || !r.Sealed {
				t.Errorf("task %d: %+v, %v", i, r, err)
			}
		})
	}
	ended.Wait()
	if lines, _ := portrait(t, to); len(lines) != tasks+4 {
		t.Errorf("the destination has\n%s", strings.Join(lines, "\n"))
	}
}

// A share does not seal on the word of an earlier attempt, or for copies that are gone.
func TestStagingDistrustsOldShares(t *testing.T) {
	for _, attempts := range [][]string{{"", ""}, {"1", "2", "2"}} {
		from, to, manifest := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "manifest")
		ok(t, errors.Join(os.WriteFile(from+"/a", nil, 0o600), os.WriteFile(from+"/b", nil, 0o600)))
		for i, attempt := range attempts {
			r, err := (&Staging{From: from, To: to, Manifest: manifest, Share: i % 2, Shares: 2, Attempt: attempt}).Run(t.Context())
			if err != nil || r.Sealed != (i == len(attempts)-1) {
				t.Errorf("run %d of %q: %+v, %v", i, attempts, r, err)
			}
			if i == 0 {
				ok(t, os.Remove(to+"/a"))
			}
		}
		compareTrees(t, to, from)
	}
}

func TestStagingOfNamedSources(t *testing.T) {
	dir := t.TempDir()
	ok(t, errors.Join(os.MkdirAll(dir+"/d", 0o755), os.WriteFile(dir+"/f", []byte("bytes"), 0o600), unix.Mkfifo(dir+"/d/pipe", 0o600),
		os.Symlink("../f", dir+"/d/relative"), os.Symlink(dir+"/f", dir+"/d/absolute"), os.Symlink("nothing", dir+"/d/dangling")))
	for _, name := range []string{"relative", "absolute"} {
		to := t.TempDir()
		_, err := (&Staging{From: dir + "/d/" + name, To: to}).Run(t.Context())
		ok(t, err)
		if info, err := os.Lstat(to + "/" + name); err != nil || !info.Mode().IsRegular() || string(read(t, to+"/"+name)) != "bytes" {
			t.Errorf("the copy of the %s link: %+v, %v", name, info, err)
		}
	}
	for _, s := range []Staging{{From: dir + "/d/dangling", To: t.TempDir()}, {From: dir + "/d/pipe", To: t.TempDir()},
		{From: dir, To: dir}, {From: dir, To: dir + "/d/copy"}, {From: dir + "/f", To: dir}} {
		s.Manifest = filepath.Join(t.TempDir(), "manifest")
		ok(t, os.WriteFile(s.Manifest, []byte("old"), 0o600))
		if _, err := s.Run(t.Context()); err == nil {
			t.Errorf("%s is staged to %s", s.From, s.To)
		}
		if left, _ := filepath.Glob(s.Manifest + "*"); len(left) > 0 {
			t.Errorf("%s to %s leaves %s", s.From, s.To, left)
		}
	}
}
