package cluster

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"rfs/internal/base/testlogs"
	"rfs/internal/config"
	"rfs/internal/host/hosttest"
	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/placement"
)

const script = "../../../scripts/cluster.sh"

// dir is the cluster's directory (RFS_CLUSTER of the script). It is empty in the process that starts the cluster.
var dir = os.Getenv("RFS_CLUSTER")

func TestMain(m *testing.M) {
	if dir != "" || hosttest.RootMounts() != nil {
		os.Exit(m.Run())
	}
	code, err := onClient()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		code = 1
	}
	os.Exit(code)
}

// onClient starts a cluster and runs this binary again on the cluster's client. A
// guard process waits for the end of this one, and then removes the cluster, even
// if this process was killed.
func onClient() (int, error) {
	tmp, err := os.MkdirTemp(mounttest.FastDir(), "rfs-cluster")
	if err != nil {
		return 1, err
	}
	env := append(os.Environ(), "RFS_CLUSTER="+tmp+"/c", "RFS_BIN="+tmp+"/bin", "TARGET_LEASE=3s", "SESSION_LEASE=10s", "CGO_ENABLED=0")
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(name, args...)
		cmd.Env, cmd.Stdout, cmd.Stderr = env, os.Stdout, os.Stderr
		return cmd
	}
	guard := command("sh", "-c", `cat; "$0" down; rm -r "$1"`, script, tmp)
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	alive, err := guard.StdinPipe()
	if err != nil {
		return 1, err
	}
	if err := guard.Start(); err != nil {
		return 1, err
	}
	defer func() { _ = alive.Close(); _ = guard.Wait() }()
	if err := command("go", "mod", "download", zstdModule).Run(); err != nil { // the cluster has no route to outside
		return 1, fmt.Errorf("download %s: %w", zstdModule, err)
	}
	// `make test` and `make cover` have built the programs. They are copied to where other users can run them.
	programs := `mkdir "$RFS_BIN"; cd "$RFS_TEST_BIN"; cp rfs rfsd rfs-bench rfs-s3 "$RFS_BIN"`
	if os.Getenv("RFS_TEST_BIN") == "" {
		programs = `for module in . s3; do go build -C ../../../$module -ldflags '-s -w' -o "$RFS_BIN/" ./cmd/...; done`
	}
	if err := command("sh", "-ec", programs).Run(); err != nil {
		return 1, fmt.Errorf("build the programs: %w", err)
	}
	const libraries = `cd ../../../librfs; make -s OUT="$RFS_BIN" CFLAGS=-O0; cp -r python "$RFS_BIN"`
	if err := command("sh", "-ec", libraries).Run(); err != nil {
		return 1, fmt.Errorf("build the libraries: %w", err)
	}
	up := command(script, "up")
	old, err := buildReleases()
	if err != nil {
		return 1, err
	}
	if len(old) > 0 {
		env = append(env, "RFS_RELEASED="+strings.Join(old, ":"))
		if old[0] != "" {
			up.Env = append(env, "RFS_BIN="+old[0])
		}
	}
	if err := up.Run(); err != nil {
		return 1, fmt.Errorf("start the cluster: %w\n%s", err, keepLogs("cluster", tmp+"/c"))
	}
	tests := command(script, append([]string{"exec", "client"}, os.Args...)...)
	err = tests.Run()
	if tests.ProcessState == nil {
		return 1, err
	}
	return tests.ProcessState.ExitCode(), nil
}

// machines is the cluster, seen from the client's network.
type machines struct {
	*node.Cluster
	t *testing.T
}

// start returns the cluster when all its parts run and are in sync.
func start(t *testing.T) *machines {
	t.Helper()
	if dir == "" {
		t.Skip("network namespaces and mounts need root")
	}
	cfg, err := config.LoadClient(filepath.Join(dir, "client.toml"))
	mounttest.Check(t, err)
	c, err := node.Connect(cfg, slog.New(slog.DiscardHandler))
	mounttest.Check(t, err)
	m := &machines{c, t}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(keepLogs(t.Name(), dir))
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	upgraded.Do(m.upgrade)
	m.healthy()
	return m
}

// keepLogs keeps the logs of the cluster in a directory, and says where they are.
func keepLogs(test, cluster string) string {
	logs, _ := filepath.Glob(filepath.Join(cluster, "log", "*"))
	return testlogs.Keep(test, logs...)
}

// do runs a command of scripts/cluster.sh.
func (m *machines) do(args ...string) {
	m.t.Helper()
	if out, err := exec.Command(script, args...).CombinedOutput(); err != nil {
		m.t.Errorf("cluster.sh %s: %v\n%s", strings.Join(args, " "), err, out)
	}
}

// restart starts killed nodes again, and waits until the cluster is in sync.
func (m *machines) restart(nodes ...string) {
	m.t.Helper()
	for _, n := range nodes {
		m.do("start", n)
	}
	m.healthy()
}

// newest returns the newest map. It waits while the metadata service elects a leader.
func (m *machines) newest() *placement.Map {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 3*time.Minute)
	defer cancel()
	cmap, err := m.Meta.RefreshMap(ctx)
	mounttest.Check(m.t, err)
	return cmap
}

// healthy waits until every target is up and in sync.
func (m *machines) healthy() {
	m.t.Helper()
	mounttest.Eventually(m.t, "all targets are up and in sync", func() bool {
		cmap := m.newest()
		return len(cmap.Targets) == 7 && cmap.InSync(&cmap.Pools[0]) &&
			!slices.ContainsFunc(cmap.Pools[0].Slots, func(s placement.Slot) bool { return s.Incoming != nil })
	})
}
