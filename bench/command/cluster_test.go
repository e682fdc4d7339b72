package command

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	results "rfs/bench/internal/cluster/report"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/mount"
	"rfs/mount/mounttest"
	"rfs/node"
)

// clusterBench runs the command in this process, and its workers in processes of their own. Each line of the progress
// goes to seen, if that is set.
func clusterBench(ctx context.Context, seen func(line string), args ...string) (code int, out, errs string) {
	var stdout, stderr bytes.Buffer
	root := newRoot()
	root.SetOut(&stdout)
	root.SetErr(&stderr)
	if seen != nil {
		root.SetErr(io.MultiWriter(&stderr, lineFunc(seen)))
	}
	root.SetArgs(args)
	return cli.Execute(ctx, root), stdout.String(), stderr.String()
}

type lineFunc func(string)

func (f lineFunc) Write(b []byte) (int, error) { f(string(b)); return len(b), nil }

func wantEmpty(t *testing.T, dir string) {
	t.Helper()
	if names, err := os.ReadDir(dir); err != nil || len(names) > 0 {
		t.Errorf("%s has %v, %v", dir, names, err)
	}
}

// mountTwice starts a cluster, and mounts it on DIR/a and DIR/b.
func mountTwice(t *testing.T) (dir, clientFile string) {
	skipWithout(t, "/dev/fuse")
	dir, err := os.MkdirTemp(mounttest.FastDir(), "rfs-")
	mounttest.Check(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	dev, err := node.Dev(t.Context(), node.DevOptions{Dir: dir + "/cluster", Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4, Capacity: 512 << 20})
	mounttest.Check(t, err)
	t.Cleanup(func() { dev.Close() })
	mounttest.Check(t, connect.OwnRoot(t.Context(), dev.Connect))
	for _, name := range []string{"a", "b"} {
		c, err := dev.Connect()
		mounttest.Check(t, err)
		t.Cleanup(func() { c.Close() })
		fs, err := c.Files(t.Context())
		mounttest.Check(t, err)
		t.Cleanup(func() { fs.Close(context.Background()) })
		mounttest.Check(t, os.Mkdir(dir+"/"+name, 0o755))
		s, err := mount.Mount(mount.Config{FS: fs, Point: dir + "/" + name, Source: "rfs:test"})
		mounttest.Check(t, err)
		t.Cleanup(func() { s.Unmount(context.Background()) })
	}
	clientFile, err = config.WriteClient(dir, dev.ClientConfig())
	mounttest.Check(t, err)
	return dir, clientFile
}

// All layers of a cluster and all phases run from two nodes, beside a local directory, and move what the options say.
func TestCluster(t *testing.T) {
	dir, clientFile := mountTwice(t)
	local, page := t.TempDir(), filepath.Join(t.TempDir(), "report.html")
	args := []string{"cluster", "--nodes", "a,b", "--launch", "env NODE={node}", "--dir", dir + "/{node}", "--config", clientFile, "--json", "-N2", "-t64k", "-b256k", "-s5", "-n12", "-R", "-i1"}
	measure := func(more ...string) (r *results.Report, path string) {
		code, out, errs := clusterBench(t.Context(), nil, append(args, more...)...)
		if code != 0 || json.Unmarshal([]byte(out), &r) != nil || len(r.Failures) > 0 {
			t.Fatalf("exit %d: %s%s", code, errs, out)
		}
		path = filepath.Join(t.TempDir(), "run.json")
		mounttest.Check(t, os.WriteFile(path, []byte(out), 0o644))
		return r, path
	}
	r, _ := measure("--only", "disks,network,metadata", "-D", "0.1")
	for _, name := range []string{"disks write", "disks read", "network write, a pair", "network read, all to all", "round trips", "look-ups", "commands"} {
		if res := r.Find(name); res == nil || res.Rate <= 0 {
			t.Errorf("%s: %+v", name, res)
		}
	}
	r, path := measure("--only", "files,scaling", "-D0", "--against", local+"=local disk", "--html", page)
	want := map[string][2]int64{
		"ior-easy-write": {16, 1 << 20}, "ior-easy-read": {16, 1 << 20}, "ior-random-4k-read": {256, 1 << 20},
		"ior-hard-write": {20, 20 * 47008}, "ior-hard-read": {20, 20 * 47008},
		"mdtest-easy-write": {48}, "mdtest-easy-stat": {48}, "find": {48}, "mdtest-easy-delete": {48},
		"mdtest-hard-write": {48, 48 * 3901}, "mdtest-hard-stat": {48}, "mdtest-hard-read": {48, 48 * 3901}, "mdtest-hard-delete": {48},
		"checkpoint-write": {4, 256 << 10}, "checkpoint-read": {4, 256 << 10}, "epoch-small": {4, 440_000}, "epoch-large": {4, 1 << 20}, "python-start": {4},
	}
	for _, res := range r.Results {
		if w, n := want[res.Name], int64(res.Nodes); res.Ops != w[0]*n/2 || res.Bytes != w[1]*n/2 || res.P50 <= 0 || res.System != "rfs" && res.System != "local disk" {
			t.Errorf("%+v", res)
		}
	}
	if len(r.Results) != 2*(len(want)+2*3) {
		t.Errorf("%d results", len(r.Results))
	}
	wantEmpty(t, dir+"/a")
	wantEmpty(t, local)
	if b, _ := os.ReadFile(page); !bytes.Contains(b, []byte("python-start, local disk")) {
		t.Errorf("the page: %s", b)
	}
	if code, out, errs := clusterBench(t.Context(), nil, "compare", path, path); code != 0 || !strings.Contains(out, "48 phases compared. Beyond noise: 0 slower, 0 faster.") {
		t.Errorf("compare: exit %d: %s%s", code, out, errs)
	}
}

// A run that ends in the middle leaves nothing, whichever of its processes is hit.
func TestClusterEndsEarly(t *testing.T) {
	for _, tt := range []struct {
		nodes, want string
		signal      syscall.Signal // for the worker of b; 0: Ctrl-C
		code        int
	}{
		{"a,b,c", "interrupted", 0, cli.ExitInterrupted},
		{"a,b,c", "b: its worker is gone: signal: killed", syscall.SIGKILL, cli.ExitError},
		{"a,b,c", "b: its worker is gone: a signal has ended it", syscall.SIGTERM, cli.ExitError},
		{"b", "b: its worker is gone", syscall.SIGKILL, cli.ExitError},
	} {
		dir, pids := t.TempDir(), t.TempDir()
		mounttest.Check(t, os.WriteFile(pids+"/launch", []byte(`echo $$ >"$1"; shift; exec "$@"`), 0o644))
		ctx, interrupt := context.WithCancel(t.Context())
		pidOf := func(node string) int {
			b, _ := os.ReadFile(pids + "/" + node)
			pid, _ := strconv.Atoi(strings.TrimSpace(string(b)))
			return pid
		}
		hit := sync.OnceFunc(func() {
			if tt.signal == 0 {
				interrupt()
			} else {
				syscall.Kill(pidOf("b"), tt.signal)
			}
		})
		code, _, errs := clusterBench(ctx, func(line string) {
			if strings.HasPrefix(line, "mdtest-hard-write") {
				hit()
			}
		}, "cluster", "--nodes", tt.nodes, "--launch", fmt.Sprintf("sh %s/launch %[1]s/{node}", pids), "--dir", dir, "--only", "mdtest-hard", "-N2", "-n20", "-i1000")
		interrupt()
		if code != tt.code || !strings.Contains(errs, tt.want) {
			t.Errorf("%+v: exit %d: %s", tt, code, errs)
		}
		wantEmpty(t, dir)
		for node := range strings.SplitSeq(tt.nodes, ",") {
			if syscall.Kill(pidOf(node), 0) == nil {
				t.Errorf("%+v: the worker of %s lives", tt, node)
			}
		}
	}
}

func TestClusterRefuses(t *testing.T) {
	dir := t.TempDir()
	for _, node := range []string{"a", "b"} {
		mounttest.Check(t, os.MkdirAll(filepath.Join(dir, "own", node), 0o755))
	}
	for args, want := range map[string]string{
		"":                                     "--dir is missing",
		"--dir DIR -t 1000":                    "multiple of 4 KiB",
		"--dir DIR -t 4m -b 1m":                "--block-size",
		"--dir DIR -D soon":                    "--stonewall",
		"--dir DIR -i 0":                       "--repetitions",
		"--dir DIR --only iorr":                "ior-easy-write",
		"--dir DIR --json --csv":               "choose one",
		"--dir DIR --html DIR/no/r.html":       "--html",
		"--dir DIR --nodes n[1-":               "--nodes",
		"--dir DIR --nodes=-oProxyCommand=x":   "names of hosts",
		"--dir DIR --nodes a;b":                "names of hosts",
		"--dir DIR --nodes a --launch ssh":     "{node}",
		"--dir DIR --against DIR=again":        "measured already",
		"--dir DIR/missing":                    "exists on all nodes",
		"--dir DIR -N 4096 -b 16t --only easy": "--block-size",
	} {
		code, _, errs := clusterBench(t.Context(), nil, strings.Fields("cluster "+strings.ReplaceAll(args, "DIR", dir))...)
		if code != cli.ExitUsage || !strings.Contains(errs, want) {
			t.Errorf("%s: exit %d: %s", args, code, errs)
		}
	}
	for args, want := range map[string]string{
		"--dir DIR/own/{node}":            "b: mkdir",
		"--dir DIR --program DIR/missing": "--program",
	} {
		code, _, errs := clusterBench(t.Context(), nil, append([]string{"cluster", "--nodes=a,b", "--launch", "env NODE={node}", "--only=find", "-n1"}, strings.Fields(strings.ReplaceAll(args, "DIR", dir))...)...)
		if code == 0 || !strings.Contains(errs, want) {
			t.Errorf("%s: exit %d: %s", args, code, errs)
		}
	}
	wantEmpty(t, dir+"/own/a")
}
