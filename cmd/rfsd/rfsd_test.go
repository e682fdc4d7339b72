package main

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/host"
	"rfs/node"
)

// TestMain lets the test binary run as rfsd, so that the tests start real daemons.
func TestMain(m *testing.M) {
	if id := os.Getenv("RFSD_TEST_HOST"); id != "" {
		host.ID = func() string { return id } // as if on a machine of its own, without Unix sockets to the others
		main()
	}
	os.Exit(m.Run())
}

// rfsd runs a command of rfsd in this process.
func rfsd(t *testing.T, args ...string) (code int, out string) {
	t.Helper()
	var b bytes.Buffer
	root := newRoot()
	root.SetOut(&b)
	root.SetErr(&b)
	root.SetArgs(args)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	return cli.Execute(ctx, root), b.String()
}

// Three daemons make a cluster, and a client writes a file. One daemon is killed;
// the client reads the file and writes another. The daemon comes back. All daemons
// stop and start again, and both files are there.
func TestThreeProcesses(t *testing.T) {
	m := newMachines(t)
	c, fs := m.startCluster()
	m.refuses("", "set transport.tls_cert")
	m.refuses("stranger.pem", "certificate")
	put(t, fs, "/one", 5<<20)
	m.stop(2, syscall.SIGKILL)
	m.waitUp(c, 2)
	check(t, fs, "/one", 5<<20)
	put(t, fs, "/two", 3<<20)
	m.start(2)
	m.waitUp(c, 3)
	m.waitSynced(c)
	m.waitFor("health is ok", func() bool { return m.get(2, "/healthz") == "ok\n" })
	text := m.get(0, "/metrics")
	for _, want := range []string{"rfs_raft_lag", `rfs_request_seconds_count{op="prepare",side="server"`, "rfs_target_bytes", "rfs_transport_links"} {
		if !strings.Contains(text, want) {
			t.Errorf("/metrics lacks %s", want)
		}
	}
	if err := fs.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range m.proc {
		if code := m.stop(i, syscall.SIGTERM); code != 0 {
			t.Errorf("rfsd %d ended with %d:\n%s", i, code, m.logs[i])
		}
	}
	for i := range m.proc {
		m.start(i)
	}
	again := m.connect(m.key(), "node.pem")
	defer again.Close()
	m.waitUp(again, 3)
	fs, err := again.Files(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	check(t, fs, "/one", 5<<20)
	check(t, fs, "/two", 3<<20)
	if err := fs.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	m.recover(again)
	m.mistakes()
}

// recover loses two of the three metadata replicas for good, and continues with the third.
func (m *machines) recover(c *node.Cluster) {
	t := m.t
	if code, out := rfsd(t, "cluster", "recover", "--yes", "--config", m.config(0)); code != cli.ExitError || !strings.Contains(out, "is another rfsd using it?") {
		t.Errorf("recover beside a daemon: exit %d: %s", code, out)
	}
	for i := range m.proc {
		m.stop(i, syscall.SIGKILL)
	}
	for _, lost := range []string{"1", "2"} {
		if err := os.RemoveAll(filepath.Join(m.dir, lost, "meta")); err != nil {
			t.Fatal(err)
		}
	}
	if code, out := rfsd(t, "cluster", "recover", "--config", m.config(1)); code != cli.ExitNotFound || !strings.Contains(out, "has no metadata store") {
		t.Errorf("recover of nothing: exit %d: %s", code, out)
	}
	if code, out := rfsd(t, "cluster", "recover", "--config", m.config(0)); code != cli.ExitError || !strings.Contains(out, "last command") || !strings.Contains(out, "nothing was changed") {
		t.Errorf("recover without an answer: exit %d: %s", code, out)
	}
	if code, out := rfsd(t, "cluster", "recover", "--yes", "--json", "--config", m.config(0)); code != 0 || !strings.Contains(out, `"members"`) {
		t.Fatalf("recover: exit %d: %s", code, out)
	}
	for i := range m.proc {
		m.start(i)
	}
	m.waitUp(c, 3)
	m.waitSynced(c)
	fs, err := c.Files(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	check(t, fs, "/one", 5<<20)
	put(t, fs, "/three", 2<<20)
	check(t, fs, "/three", 2<<20)
	if err := fs.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// refuses connects with a certificate, or none, that the cluster must refuse.
func (m *machines) refuses(cert, says string) {
	c := m.connect(m.key(), cert)
	defer c.Close()
	ctx, cancel := context.WithTimeout(m.t.Context(), 5*time.Second)
	defer cancel()
	if _, err := c.Meta.RefreshMap(ctx); err == nil || !strings.Contains(err.Error(), says) {
		m.t.Errorf("a client with the certificate %q: %v, want %q", cert, err, says)
	}
}

// mistakes starts daemons with wrong configurations. Each must name its mistake, and not disturb the others.
func (m *machines) mistakes() {
	t := m.t
	other := filepath.Join(m.dir, "other.key")
	if code, out := rfsd(t, "cluster", "key", other); code != 0 {
		t.Fatal(out)
	}
	full := filepath.Join(m.dir, "full")
	if err := os.MkdirAll(full, 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(full, "thesis.tex"), []byte("mine"), 0o644); err != nil {
		t.Fatal(err)
	}
	target := filepath.Join(m.dir, "2", "t0")
	if code, out := m.run(0); code != cli.ExitError || !strings.Contains(out, "is another rfsd running") {
		t.Errorf("a second rfsd: exit %d: %s", code, out)
	}
	m.stop(2, syscall.SIGTERM)
	for _, c := range []struct{ name, key, target, says string }{
		{"a disk of another cluster", other, target, "belongs to another cluster"},
		{"a directory with something else", m.key(), full, "directory is not empty"},
	} {
		m.write(2, c.key, c.target)
		m.start(2)
		m.waitFor(c.name, func() bool { return strings.Contains(m.get(2, "/healthz"), c.says) })
		m.stop(2, syscall.SIGTERM)
	}
	// The disk is not mounted: where the target was, there is an empty directory.
	m.write(2, m.key(), target)
	if err := os.Rename(target, target+".away"); err != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(target, 0o755); err != nil {
		t.Fatal(err)
	}
	m.start(2)
	m.waitFor("an empty directory where a target was is refused", func() bool { return strings.Contains(m.get(2, "/healthz"), "is its disk mounted?") })
	if code, out := rfsd(t, "target", "forget", target, "--config", m.config(2)); code != 0 {
		t.Error(out)
	}
	m.waitFor("the directory becomes a new target", func() bool { return !strings.Contains(m.get(2, "/healthz"), "is not served") })
}

// `config check` accepts the printed configuration and the examples once all required keys are set.
func TestConfigCommands(t *testing.T) {
	code, text := rfsd(t, "config", "init")
	if code != 0 || text != config.DefaultTOML {
		t.Fatalf("config init: exit %d", code)
	}
	path := filepath.Join(t.TempDir(), "rfsd.toml")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	code, out := rfsd(t, "config", "check", path)
	if code != cli.ExitUsage || !strings.Contains(out, "cluster.meta is empty") || !strings.Contains(out, "node.roles is empty") {
		t.Errorf("config check of the bare file: exit %d: %s", code, out)
	}
	key := filepath.Join(t.TempDir(), "cluster.key")
	for _, f := range []string{"node1", "node6"} {
		text, err := os.ReadFile("../../examples/six-nodes/" + f + ".toml")
		if err != nil {
			t.Fatal(err)
		}
		// The key is the test's, and no replica listens at the address.
		here := strings.NewReplacer("/etc/rfs/cluster.key", key, `"node1:7440", "node2:7440", "node3:7440"`, `"unix:`+key+`.socket"`).Replace(string(text))
		if err := os.WriteFile(path, []byte(here), 0o600); err != nil {
			t.Fatal(err)
		}
		if f == "node1" { // no key file exists yet
			if code, out := rfsd(t, "config", "check", path); code != cli.ExitUsage || !strings.Contains(out, key+" does not exist") {
				t.Errorf("without a key: exit %d: %s", code, out)
			}
			if code, out := rfsd(t, "cluster", "key", key); code != 0 {
				t.Fatal(out)
			}
		}
		if code, out := rfsd(t, "config", "check", path); code != 0 || !strings.HasSuffix(out, ": ok\n") {
			t.Errorf("%s: exit %d: %s", f, code, out)
		}
	}
	if code, _ := rfsd(t, "config", "check", "/nonexistent"); code != cli.ExitUsage {
		t.Errorf("config check of a missing file: exit %d", code)
	}
}
