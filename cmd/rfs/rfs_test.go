package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"flag"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host/hosttest"
	"rfs/node"
	"rfs/transfer"
)

// story runs the rfs command as a user does, on one cluster.
type story struct {
	t      *testing.T
	config string
	env    []string // if not nil, each command is a process with these variables added, so that the test can run beside others
}

// rfs runs the command and returns its exit code and what it printed.
func (s *story) rfs(args ...string) (code int, stdout, stderr string) {
	s.t.Helper()
	var out, errs bytes.Buffer
	if !slices.Contains(args, "--config") {
		args = append([]string{"--config", s.config}, args...)
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*time.Minute)
	defer cancel()
	if s.env != nil {
		c := exec.CommandContext(ctx, testBinary, args...)
		c.Env, c.Stdout, c.Stderr = append(os.Environ(), s.env...), &out, &errs
		if err := c.Run(); c.ProcessState == nil {
			s.t.Fatal(err)
		}
		return c.ProcessState.ExitCode(), out.String(), errs.String()
	}
	root := newRoot()
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs(args)
	code = cli.Execute(ctx, root)
	return code, out.String(), errs.String()
}

// must runs the command and fails the test if the command fails.
func (s *story) must(args ...string) string {
	s.t.Helper()
	code, out, errs := s.rfs(args...)
	if code != 0 {
		s.t.Fatalf("rfs %s: exit %d: %s", strings.Join(args, " "), code, errs)
	}
	return out
}

// fails runs the command and wants its exit code, and one line of error that contains says.
func (s *story) fails(want int, says string, args ...string) {
	s.t.Helper()
	code, _, errs := s.rfs(args...)
	if code != want || !strings.Contains(errs, says) {
		s.t.Errorf("rfs %s: exit %d: %q; want %d: %q", strings.Join(args, " "), code, errs, want, says)
	}
	errs = waitNotice.ReplaceAllString(errs, "")
	if strings.Count(strings.TrimSpace(errs), "\n") > 0 {
		s.t.Errorf("rfs %s: the error has more than a line: %q", strings.Join(args, " "), errs)
	}
}

var waitNotice = regexp.MustCompile(`(?m)^rfs: the metadata service does not answer.*\n(  .*\n)+`)

// until asks again and again until a condition is met. The commands have no way to wait for these events.
func (s *story) until(what string, met func() bool) {
	s.t.Helper()
	pace := time.NewTicker(50 * time.Millisecond)
	defer pace.Stop()
	for end := time.Now().Add(time.Minute); !met(); <-pace.C {
		if time.Now().After(end) {
			s.t.Fatalf("waited a minute until %s", what)
		}
	}
}

// testBinary is the path of this program, which is rfs in the processes that tests start.
var testBinary string

// TestMain lets the test binary be rfs, so that mount(8) can call it.
func TestMain(m *testing.M) {
	if os.Getenv("RFS_TEST_IS_RFS") == "1" {
		main()
	}
	mountPoints = func() ([]string, error) { return nil, nil }
	var err error
	testBinary, err = os.Executable()
	err = errors.Join(err, os.Setenv("RFS_TEST_IS_RFS", "1"),
		os.Setenv("GORACE", "atexit_sleep_ms=0 "+os.Getenv("GORACE")), // else each process waits for a second at its end
		flag.Set("test.parallel", "8"))                                // the tests mostly wait for leases and timeouts
	if err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// newStory starts an embedded cluster, until the test ends.
func newStory(t *testing.T, o node.DevOptions) (*story, *node.DevCluster) {
	d, err := node.Dev(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	s := &story{t: t}
	if s.config, err = config.WriteClient(t.TempDir(), d.ClientConfig()); err != nil {
		t.Fatal(err)
	}
	return s, d
}

// smallCluster is enough for tests that are not about replicas or targets.
var smallCluster = node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4, Capacity: 256 << 20}

// TestStory is a session at the command line, on an embedded cluster.
func TestStory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, d := newStory(t, node.DevOptions{Slots: 8, Capacity: 512 << 20})
	in := func(t *testing.T) *story { return &story{t: t, config: s.config} }
	t.Run("listings", func(t *testing.T) { in(t).listings(t) })
	t.Run("completion", func(t *testing.T) { in(t).completion() })
	t.Run("clients", func(t *testing.T) { in(t).clients() })
	t.Run("files", func(t *testing.T) { in(t).files(dir) })
	t.Run("many files", func(t *testing.T) { in(t).manyFiles(dir) })
	t.Run("jobs", func(t *testing.T) { in(t).jobs(dir) })
	t.Run("scrub", func(t *testing.T) { in(t).scrub(d.Dir(), dir) })
	t.Run("fsck", func(t *testing.T) { in(t).fsck() })
	t.Run("owners", func(t *testing.T) { in(t).owners(dir) })
	t.Run("interrupted", func(t *testing.T) { in(t).interrupted(dir) })
	t.Run("mount(8)", func(t *testing.T) { in(t).mount8(dir) })
	t.Run("mistakes", func(t *testing.T) { in(t).mistakes(dir) })
}

// Two of three replicas stop during a put. Commands say so, and work again when the replicas are back.
func TestNoQuorum(t *testing.T) {
	t.Parallel()
	o := smallCluster
	o.Replicas, o.SessionLease = 3, 10*time.Second // the last command waits until the session of the put has ended
	s, d := newStory(t, o)
	src := filepath.Join(t.TempDir(), "half")
	randomFile(t, src, 12<<20)
	var others sync.WaitGroup
	err := s.cut(4<<20, func() {
		for i := range 2 {
			if err := d.StopMeta(i); err != nil {
				t.Error(err)
			}
		}
		others.Go(func() {
			// A change needs the quorum at once; a leader may answer questions until its lease ends.
			s.fails(cli.ExitUnavailable, "service unavailable", "pool", "create", "late", "replica:3", "--timeout", "5s")
			others.Go(func() { s.fails(cli.ExitUnavailable, "service unavailable", "status", "--timeout", "5s") })
			s.fails(cli.ExitUnavailable, "service unavailable", "ls", "/", "--timeout", "2s")
		})
	}, func(ctx context.Context, c *transfer.Copier) error {
		_, err := c.Put(ctx, []string{src}, "/half", false)
		return err
	})
	if err == nil {
		t.Error("a client that could not end its session does not say so")
	}
	others.Wait()
	for i := range 2 {
		if err := d.StartMeta(t.Context(), i); err != nil {
			t.Fatal(err)
		}
	}
	s.must("mkdir", "/back", "--timeout", "60s")
}

func (s *story) listings(t *testing.T) {
	for _, args := range [][]string{{"status"}, {"pool", "ls"}, {"target", "ls"}, {"meta", "members"}} {
		if out := s.must(args...); len(out) < 20 {
			t.Errorf("rfs %s printed %q", strings.Join(args, " "), out)
		}
		var v any
		if out := s.must(append(args, "--json")...); json.Unmarshal([]byte(out), &v) != nil {
			t.Errorf("rfs %s --json printed %q", strings.Join(args, " "), out)
		}
	}
	var st admin.Status
	if err := json.Unmarshal([]byte(s.must("status", "--json")), &st); err != nil {
		t.Fatal(err)
	}
	if len(st.Targets) != 7 || len(st.Nodes) != 7 || len(st.Replicas) != 3 || len(st.Pools) != 1 || len(st.Health) != 0 {
		t.Errorf("status: %+v", st)
	}
	for _, n := range st.Nodes {
		if n.Transport != "unix" || n.Reason != "same host" {
			t.Errorf("node %s is reached by %q, because %q", n.Name, n.Transport, n.Reason)
		}
	}
	for _, x := range []struct {
		args []string
		on   bool
	}{{[]string{"--for", "1h"}, true}, {[]string{"--end"}, false}} {
		s.must(append([]string{"node", "maintenance", st.Nodes[0].Name}, x.args...)...)
		var now admin.Status
		if err := json.Unmarshal([]byte(s.must("status", "--json")), &now); err != nil {
			t.Fatal(err)
		}
		if on := now.Nodes[0].Maintenance != nil; on != x.on {
			t.Errorf("after %v: in maintenance: %v", x.args, on)
		}
	}
	s.must("cluster", "rebuild", "--within", "4h")
	if out := s.must("status") + s.must("cluster", "rebuild"); strings.Count(out, "within 4h") != 2 {
		t.Errorf("the time of rebuilds is not shown:\n%s", out)
	}
	s.must("cluster", "rebuild", "--reset")
	if out := s.must("cluster", "rebuild", "--json"); !strings.Contains(out, `"rebuild_within_ns": 0`) {
		t.Errorf("after --reset: %s", out)
	}
	s.must("pool", "create", "copies", "replica:3", "--slots", "4")
	s.fails(4, "rfs pool ls", "mkdir", "--pool", "copy", "/copies")
	s.must("mkdir", "--pool", "copies", "/copies")
	s.fails(cli.ExitError, `used by the directory "copies"`, "pool", "rm", "copies")
	if out := s.must("pool", "create", "trial", "replica:2", "--slots", "48"); !strings.Contains(out, "up to 3 targets") {
		t.Errorf("pool create: %s", out)
	}
	s.must("pool", "rm", "trial")
	s.fails(4, "rfs pool ls", "pool", "rm", "trial")
}

func (s *story) files(dir string) {
	t := s.t
	tree := filepath.Join(dir, "tree")
	big := randomFile(t, filepath.Join(tree, "big"), 9<<20+77)
	small := randomFile(t, filepath.Join(tree, "sub", "small"), 100)
	if err := os.Symlink("sub/small", filepath.Join(tree, "link")); err != nil {
		t.Fatal(err)
	}
	s.must("mkdir", "-p", "/a/b")
	s.must("put", "-r", "--verify", tree, "/a/b")
	if out := s.must("ls", "/a/b/tree"); out != "big\nlink\nsub\n" {
		t.Errorf("ls: %q", out)
	}
	if out := s.must("put", "-r", tree, "/a/b"); !strings.Contains(out, "2 were unchanged") {
		t.Errorf("the same put again: %q", out)
	}
	var st []admin.FileStatus
	if err := json.Unmarshal([]byte(s.must("stat", "--json", "/a/b/tree/big")), &st); err != nil {
		t.Fatal(err)
	}
	if st[0].Size != int64(len(big)) || st[0].Scheme != "ec:4+2" || len(st[0].Stripes) != 3 || len(st[0].Stripes[0].Shards) != 6 {
		t.Errorf("stat: %+v", st[0])
	}
	s.must("put", filepath.Join(tree, "sub", "small"), "/copies/")
	if out := s.must("stat", "/copies/small"); !strings.Contains(out, "replica:3") {
		t.Errorf("stat in a directory with a pool of its own: %s", out)
	}

	back := filepath.Join(dir, "back")
	if err := os.Mkdir(back, 0o755); err != nil {
		t.Fatal(err)
	}
	s.must("get", "-r", "--verify", "/a/b/tree", back)
	sameFile(t, filepath.Join(back, "tree", "big"), big)
	sameFile(t, filepath.Join(back, "tree", "link"), small)
	if out := s.must("get", "-r", "/a/b/tree", back); !strings.Contains(out, "2 were unchanged") {
		t.Errorf("the same get again: %q", out)
	}
	s.must("rm", "-r", "/a/b/tree")
	s.fails(cli.ExitNotFound, "ls /a/b/tree", "ls", "/a/b/tree")
	s.must("rm", "-f", "/a/b/tree")
}

// owners copies a user's files as root. Links in source and destination must not lead the copy elsewhere.
func (s *story) owners(dir string) {
	if os.Geteuid() != 0 {
		return
	}
	t, src := s.t, filepath.Join(dir, "in")
	secret := randomFile(t, filepath.Join(src, "sub", "secret"), 100)
	for path, mode := range map[string]os.FileMode{"sub/secret": 0o600, "sub": 0o750, ".": 0o711} {
		if err := errors.Join(os.Chown(filepath.Join(src, path), 1234, 1235), os.Chmod(filepath.Join(src, path), mode)); err != nil {
			t.Fatal(err)
		}
	}
	// In both destinations a link stands where the copy has a directory.
	back, victim := filepath.Join(dir, "out"), filepath.Join(dir, "victim")
	if err := errors.Join(os.MkdirAll(filepath.Join(back, "in"), 0o755), os.Mkdir(victim, 0o755), os.Symlink(victim, filepath.Join(back, "in", "sub"))); err != nil {
		t.Fatal(err)
	}
	s.must("mkdir", "-p", "/job", "/victim")
	links := filepath.Join(dir, "links", "in")
	if err := errors.Join(os.MkdirAll(links, 0o755), os.Symlink("/victim", filepath.Join(links, "sub"))); err != nil {
		t.Fatal(err)
	}
	s.must("put", "-r", links, "/job")
	for range 2 {
		s.must("put", "-r", src, "/job")
		s.must("get", "-r", "/job/in", back)
	}
	var st []admin.FileStatus
	if err := json.Unmarshal([]byte(s.must("stat", "--json", "/job/in/sub/secret", "/job/in/sub")), &st); err != nil {
		t.Fatal(err)
	}
	if st[0].UID != 1234 || st[0].GID != 1235 || st[0].Mode != "-rw-------" || st[1].UID != 1234 || st[1].Mode != "drwxr-x---" {
		t.Errorf("a user's files were put by root and are now %+v", st)
	}
	sameFile(t, filepath.Join(back, "in", "sub", "secret"), secret)
	for path, mode := range map[string]os.FileMode{"sub/secret": 0o600, "sub": 0o750 | os.ModeDir} {
		is, err := os.Lstat(filepath.Join(back, "in", path))
		if err != nil || is.Mode() != mode || is.Sys().(*syscall.Stat_t).Uid != 1234 {
			t.Errorf("%s was got by root and is now %v, %v", path, is, err)
		}
	}
	if list, err := os.ReadDir(victim); err != nil || len(list) > 0 {
		t.Errorf("get wrote through a link: %v, %v", list, err)
	}
	if out := s.must("ls", "/victim"); out != "" {
		t.Errorf("put wrote through a link: %s", out)
	}
	s.must("rm", "-r", "/job", "/victim")
}

// cut interrupts a copy once it has moved the given number of bytes. It calls then just before, and returns the error
// with which the client closes.
func (s *story) cut(after int64, then func(), copy func(ctx context.Context, c *transfer.Copier) error) error {
	s.t.Helper()
	ctx, interrupt := context.WithCancel(s.t.Context())
	fs, err := (&options{config: s.config}).files(ctx)
	if err != nil {
		s.t.Fatal(err)
	}
	moved := int64(0)
	c := &transfer.Copier{FS: fs.FS, Moved: func(_ int, n int64) {
		if moved += n; moved >= after && ctx.Err() == nil {
			then()
			interrupt()
		}
	}}
	if err := copy(ctx, c); !errors.Is(err, context.Canceled) {
		s.t.Errorf("interrupted: %v", err)
	}
	return fs.End()
}

// interrupted breaks off a put and a get half way. Started again, each resumes.
func (s *story) interrupted(dir string) {
	const size = 24 << 20
	src, back := filepath.Join(dir, "long"), filepath.Join(dir, "long.back")
	want := randomFile(s.t, src, size)
	again := func(args ...string) {
		s.t.Helper()
		var r transfer.Result
		if err := json.Unmarshal([]byte(s.must(append(args, "--json", "--verify")...)), &r); err != nil || r.Bytes != size || r.Resumed < size/2 {
			s.t.Errorf("rfs %s: %+v, %v; want %d bytes, half of them resumed", args[0], r, err, size)
		}
	}
	if err := s.cut(size/2, func() {}, func(ctx context.Context, c *transfer.Copier) error {
		_, err := c.Put(ctx, []string{src}, "/long", false)
		return err
	}); err != nil {
		s.t.Error(err)
	}
	s.fails(cli.ExitNotFound, "/long", "stat", "/long")
	again("put", src, "/long")
	if err := s.cut(size/2, func() {}, func(ctx context.Context, c *transfer.Copier) error {
		_, err := c.Get(ctx, []string{"/long"}, back, false)
		return err
	}); err != nil {
		s.t.Error(err)
	}
	again("get", "/long", back)
	sameFile(s.t, back, want)
	s.must("rm", "/long")
}

// mount8 mounts as an administrator does, with mount(8) and fstab. It works in a mount namespace of its own, where /sbin has only the helper.
func (s *story) mount8(dir string) {
	hosttest.Needs(s.t, hosttest.RootMounts)
	l, err := net.Listen("tcp", "127.2.0.8:0") // a free port; on 127.0.0.1 any connection could take it
	if err != nil {
		s.t.Fatal(err)
	}
	_ = l.Close()
	const script = `set -e
mkdir m sbin; ln -s "$EXE" sbin/mount.rfs
mount --make-rprivate /; mount --bind sbin /sbin
ended() { while pgrep -f -- "-- $PWD/m\$" > pid; do sleep 0.02; done; }
mount -t rfs -o _netdev,nofail,soft,timeo=600,noatime,suid,metrics="$HTTP",log="$PWD/log" "$CONFIG" "$PWD/m"
grep " $PWD/m fuse.rfs rw,nodev,noatime" /proc/mounts
echo mounted > m/by-mount8
exec 3<> "/dev/tcp/${HTTP/://}"; printf 'GET /metrics HTTP/1.0\r\n\r\n' >&3
grep -q 'rfs_request_seconds_count{op="prepare",side="client"' <&3
umount m; ended
echo "$CONFIG $PWD/m rfs ro,_netdev,nofail,x-systemd.automount,log=$PWD/log 0 0" > fstab
mount -T fstab "$PWD/m"
cat m/by-mount8
! touch m/new 2> /dev/null
mount -T fstab -a -v | grep -q "$PWD/m *: already mounted"
mount -T fstab -o remount,rw "$PWD/m"
grep -q " $PWD/m fuse.rfs rw,nosuid,nodev,relatime" /proc/mounts
touch m/new; rm m/new
mkdir m/me; touch m/out m/me/out
(cd m/me; "$EXE" --config "$CONFIG" rm out 2>&1 || true) | grep -q 'give the whole path'
(cd m; "$EXE" --config "$CONFIG" rm out me/out); rmdir m/me
pkill -TERM -f -- "-- $PWD/m\$"; ended
! grep " $PWD/m " /proc/mounts`
	c := exec.CommandContext(s.t.Context(), "unshare", "--mount", "bash", "-c", script)
	c.Dir, c.Env = dir, append(os.Environ(), "EXE="+testBinary, "CONFIG="+s.config, "HTTP="+l.Addr().String())
	var notices strings.Builder // on a slow machine any command may say that it is waiting
	c.Stderr = &notices
	if out, err := c.Output(); err != nil || !bytes.HasSuffix(out, []byte("\nmounted\n")) {
		s.t.Errorf("%v: %s%s", err, out, &notices)
	}
	s.must("rm", "/by-mount8")
}

// completion asks for names as a shell does.
func (s *story) completion() {
	for line, want := range map[string]string{
		"target drain":          "node1/t0",
		"target scrub node1/t0": "node7/t0",
		"node maintenance":      "node3",
		"mkdir /a --pool":       "default",
		"job create x --pool":   "default",
	} {
		if out := s.must(append(append([]string{"__complete", "--timeout=15s"}, strings.Fields(line)...), "")...); !strings.Contains(out, want+"\n") {
			s.t.Errorf("completion of %q: %q, want %s", line, out, want)
		}
	}
}

func (s *story) mistakes(dir string) {
	for _, c := range []struct {
		code int
		says string
		args []string
	}{
		{cli.ExitUsage, "accepts 2 arg(s)", []string{"pool", "create", "x"}},
		{cli.ExitUsage, "ec:0+2", []string{"pool", "create", "x", "ec:0+2"}},
		{cli.ExitUsage, "255", []string{"pool", "create", "x", "ec:250+6"}},
		{cli.ExitUsage, "raid6", []string{"pool", "create", "x", "raid6"}},
		{cli.ExitUsage, "--unit 7", []string{"pool", "create", "x", "ec:2+1", "--unit", "7"}},
		{cli.ExitError, "targets", []string{"pool", "create", "x", "ec:8+4"}},
		{cli.ExitNotFound, "`rfs target ls` lists them", []string{"target", "drain", "nowhere/t9"}},
		{cli.ExitNotFound, "`rfs status` lists them", []string{"node", "maintenance", "nowhere", "--for", "1h"}},
		{cli.ExitUsage, "want 1s to 30 days", []string{"cluster", "rebuild", "--within", "0"}},
		{cli.ExitUsage, "either --within or --reset", []string{"cluster", "rebuild", "--within", "1h", "--reset"}},
		{cli.ExitUsage, "--for 1h, or --end", []string{"node", "maintenance", "node1"}},
		{cli.ExitUsage, "want at most 720h0m0s", []string{"node", "maintenance", "node1", "--for", "9999h"}},
		{cli.ExitUsage, "`rfs meta members` lists them", []string{"meta", "remove", "x"}},
		{cli.ExitNotFound, "put", []string{"put", filepath.Join(dir, "missing"), "/"}},
		{cli.ExitNotFound, "get", []string{"get", "/missing", dir}},
		{cli.ExitNotFound, "leave the mount point out", []string{"stock", "public", dir}},
		{cli.ExitError, "give -r", []string{"put", dir, "/"}},
		{cli.ExitError, "name longer than 255 bytes", []string{"mkdir", "/" + strings.Repeat("n", 256)}},
		{cli.ExitError, "does not exist: create it", []string{"mount", filepath.Join(dir, "missing")}},
		{cli.ExitUsage, "want HOST:PORT", []string{"meta", "add", "nonsense"}},
		{cli.ExitNotFound, "no such file", []string{"meta", "backup", filepath.Join(dir, "missing", "file")}},
		{cli.ExitUsage, "want a time above 0", []string{"ls", "/", "--timeout=-3s"}},
		{cli.ExitUsage, "want 1 or more", []string{"dev", "--replicas", "0"}},
		{cli.ExitError, "mount option metrics=", []string{"mount", "-o", "metrics=nowhere", dir}},
		{cli.ExitUsage, "mount option", []string{"mount", "-o", "colour=blue", dir}},
		{cli.ExitError, `transport.mode is "rdma": `, []string{"mount", "-o", "transport=rdma", dir}},
		{cli.ExitNotFound, "no rfs is mounted there", []string{"umount", dir}},
		{cli.ExitUsage, "does not exist: write it", []string{"ls", "--config", filepath.Join(dir, "missing.toml")}},
	} {
		s.fails(c.code, c.says, c.args...)
	}
	// The right id with a wrong secret.
	wrong := config.NewIdentity()
	cfg, err := config.LoadClient(s.config)
	if err != nil {
		s.t.Fatal(err)
	}
	right, err := config.ReadKey(cfg.KeyFile)
	if err != nil {
		s.t.Fatal(err)
	}
	wrong.ID = right.ID
	key := filepath.Join(dir, "wrong.key")
	if err := wrong.Write(key); err != nil {
		s.t.Fatal(err)
	}
	code, _, errs := s.rfs("ls", "/", "--key-file", key)
	if code == 0 || !strings.Contains(errs, "key") {
		s.t.Errorf("with a wrong key: exit %d: %s", code, errs)
	}
	here, err := os.Getwd()
	if err != nil {
		s.t.Fatal(err)
	}
	if key, err = filepath.Rel(here, cfg.KeyFile); err != nil {
		s.t.Fatal(err)
	}
	s.must("ls", "/", "--key-file", key)
}

func randomFile(t *testing.T, path string, n int) []byte {
	t.Helper()
	b := make([]byte, n)
	_, _ = rand.Read(b)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, b, 0o644); err != nil {
		t.Fatal(err)
	}
	return b
}

func sameFile(t *testing.T, path string, want []byte) {
	t.Helper()
	have, err := os.ReadFile(path)
	if err != nil || !bytes.Equal(have, want) {
		t.Errorf("%s: %d bytes, %v; want the %d that were written", path, len(have), err, len(want))
	}
}

// Every command has a sentence, an example, and a man page.
func TestEveryCommandIsDocumented(t *testing.T) {
	dir := t.TempDir()
	s := &story{t: t}
	s.must("man", dir)
	for _, c := range newRoot().Commands() {
		if c.Name() == "help" || c.Name() == "completion" {
			continue
		}
		if c.Short == "" || c.Example == "" {
			t.Errorf("rfs %s has no sentence or no example", c.Name())
		}
		if _, err := os.Stat(filepath.Join(dir, "rfs-"+c.Name()+".1")); err != nil {
			t.Error(err)
		}
	}
}
