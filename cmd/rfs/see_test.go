package main

import (
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"rfs/cmd/internal/admin"
	"rfs/cmd/internal/doctor"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/diskcache"
	"rfs/internal/host/hosttest"
	"rfs/internal/observe/overview"
	"rfs/mount"
	"rfs/node"
	"rfs/verbs/roce/rocetest"
)

func fetch(t *testing.T, address string) (string, error) {
	req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, address, nil)
	if err != nil {
		return "", err
	}
	rep, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer rep.Body.Close()
	text, err := io.ReadAll(rep.Body)
	return string(text), err
}

// putAndGet writes and reads a file, so that the metadata leader has a load.
func (s *story) putAndGet() {
	local := filepath.Join(s.t.TempDir(), "f")
	randomFile(s.t, local, 3<<20)
	s.must("put", local, "/f")
	s.must("get", "/f", local+".back")
}

// `rfs top` and the status page show what programs did, and a target that has stopped.
func TestTopAndStatusPage(t *testing.T) {
	t.Parallel()
	o := smallCluster
	o.HTTP = "127.0.0.1:0"
	s, d := newStory(t, o)
	s.putAndGet()
	var top overview.Overview
	if err := json.Unmarshal([]byte(s.must("top", "--json")), &top); err != nil || len(top.Nodes) != 3 || len(top.Jobs) != 1 || top.Jobs[0].Written == 0 {
		t.Errorf("top: %+v, %v", top, err)
	}
	if out := s.must("status"); !regexp.MustCompile(`fuse +0 B +0 B *\nring +0 B +0 B *\ncopy +3.00 MiB +3.00 MiB`).MatchString(out) {
		t.Errorf("status prints %s", out)
	}
	s.fails(cli.ExitUsage, "want load, requests", "top", "--sort", "size")
	other := filepath.Join(t.TempDir(), "other.key")
	if err := config.NewIdentity().Write(other); err != nil {
		t.Fatal(err)
	}
	s.fails(cli.ExitUnavailable, "cluster", "top", "--key-file", other)
	if err := d.StopTarget(1); err != nil {
		t.Fatal(err)
	}
	s.until("the page shows the target down, and what was written", func() bool {
		page, err := fetch(t, fmt.Sprint("http://", d.HTTPAddr()))
		return err == nil && strings.Contains(page, `title="node2/t0: down`) && regexp.MustCompile(`peak \d+ KiB/s`).MatchString(page)
	})
	if out := s.must("top"); !strings.Contains(out, "3 targets, 1 down") || !strings.Contains(out, "node2 X") {
		t.Errorf("top prints %s", out)
	}
}

func TestDoctor(t *testing.T) {
	t.Parallel()
	s, d := newStory(t, smallCluster)
	bundle := filepath.Join(t.TempDir(), "bundle.tar.gz")
	var checks []doctor.Check
	_, out, _ := s.rfs("doctor", "--json", "--bundle", bundle)
	if err := json.Unmarshal([]byte(out), &checks); err != nil {
		t.Fatal(err, out)
	}
	for _, name := range []string{"configuration", "keys", "metadata", "clocks", "versions", "links", "disks", "cluster"} {
		if !slices.ContainsFunc(checks, func(c doctor.Check) bool { return c.Name == name && c.Severity == doctor.OK }) {
			t.Errorf("%s is not ok: %s", name, out)
		}
	}
	f, err := os.Open(bundle)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	unzipped, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	text, err := io.ReadAll(unzipped)
	if err != nil || !strings.Contains(string(text), "node3/t0") {
		t.Errorf("the bundle has %q, %v", text, err)
	}
	keys, err := os.ReadFile(d.ClientConfig().KeyFile)
	secrets := regexp.MustCompile(`[\w+/]{40,}`).FindAllString(string(keys), -1)
	if err != nil || len(secrets) == 0 || slices.ContainsFunc(secrets, func(x string) bool { return strings.Contains(string(text), x) }) {
		t.Errorf("the bundle has one of %d secrets, %v", len(secrets), err)
	}
	s.fails(cli.ExitError, "choose a new name", "doctor", "--bundle", bundle)
	if code, out, _ := s.rfs("doctor", "--config", bundle+".none"); code != cli.ExitError || !strings.Contains(out, "critical  configuration") || !strings.Contains(out, " fuse ") {
		t.Errorf("without a configuration: exit %d: %s", code, out)
	}
}

// A real Prometheus scrapes a cluster, and answers the query of each panel of the dashboard with data.
//
// The test runs alone, because metrics are those of the process. A scrape would ask the daemons of all other tests, one after the other,
// and take longer than Prometheus waits. Their data could also answer a query.
func TestDashboard(t *testing.T) {
	if _, err := exec.LookPath("prometheus"); err != nil {
		t.Skip("prometheus is missing: scripts/deps.sh test installs it")
	}
	o := smallCluster
	o.HTTP, o.Groups = "127.0.0.1:0", 2
	s, d := newStory(t, o)
	server := startPrometheus(t, d.HTTPAddr())
	defer func() {
		if t.Failed() {
			targets, err := fetch(t, server+"/api/v1/targets")
			t.Logf("Prometheus says of its last scrape: %s (error: %v)", targets, err)
		}
	}()
	s.putAndGet()
	s.must("mkdir", "/full")
	s.must("quota", "set", "/full", "--files", "1")
	putByRoCE(s, d)
	mountBeside(t, d)
	dashboard, err := os.ReadFile("../../examples/grafana/rfs.json")
	queries := regexp.MustCompile(`"expr": (".*")`).FindAllSubmatch(dashboard, -1)
	if err != nil || len(queries) < 50 {
		t.Fatal(len(queries), err)
	}
	queries = append(queries, [][]byte{nil, []byte(`"sum(rfs_rdma_bytes_total) > 0"`)})
	for _, quoted := range queries {
		var query string
		if err := json.Unmarshal(quoted[1], &query); err != nil {
			t.Fatal(err)
		}
		s.until("Prometheus has data for "+query, func() bool {
			text, err := fetch(t, server+"/api/v1/query?query="+url.QueryEscape(strings.ReplaceAll(query, "$__rate_interval", "5m")))
			return err == nil && strings.Contains(text, `"status":"success"`) && strings.Contains(text, `"value"`)
		})
	}
}

// mountBeside gives the process the metrics of a mount with a holder and of a cache on disk, until the test ends.
func mountBeside(t *testing.T, d *node.DevCluster) {
	hosttest.Needs(t, hosttest.Mounts)
	log := slog.New(slog.DiscardHandler)
	files, err := admin.Open(t.Context(), d.ClientConfig(), log)
	if err != nil {
		t.Fatal(err)
	}
	m, err := mount.Mount(mount.Config{FS: files.FS, Point: t.TempDir(), Source: "rfs", Options: mount.DefaultOptions(os.Geteuid() == 0), Log: log, Successor: exec.Command("true")})
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	cache := diskcache.Open(diskcache.Config{Dir: func() (diskcache.Dir, error) { return diskcache.Private(dir) }, Name: dir, Size: 64 << 20})
	t.Cleanup(func() {
		cache.Close()
		if err := errors.Join(m.Unmount(context.Background()), files.End()); err != nil {
			t.Error(err)
		}
	})
}

// putByRoCE adds a node with RoCE in software to the cluster, until the test ends, and writes a file to it by RDMA.
func putByRoCE(s *story, d *node.DevCluster) {
	t, dir, addr, client := s.t, s.t.TempDir(), rocetest.Loopback(6).String(), d.ClientConfig()
	c := config.DefaultDaemon()
	c.Cluster, c.HTTP.Listen = config.Cluster{KeyFile: client.KeyFile, Meta: client.Meta}, ""
	c.Node.Roles, c.Node.FailureDomain, c.Node.StateDir, c.Node.Socket = []string{config.RoleStorage}, "roce", filepath.Join(dir, "state"), filepath.Join(dir, "sock")
	c.Node.Listen, c.Node.Advertise = addr+":7440", addr+":7440"
	c.Transport.Mode, c.Transport.Devices = config.ModeRoCE, []string{addr}
	c.Transport.Arena, c.Transport.Window = config.Size{Bytes: 96 << 20}, config.Size{Bytes: 32 << 20}
	c.Storage.Targets = []config.Target{{Dir: t.TempDir(), Capacity: config.Size{Bytes: 256 << 20}}}
	daemon, err := node.Start(t.Context(), c, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := daemon.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	client.Transport.Mode, client.Transport.Devices = config.ModeRoCE, []string{rocetest.Loopback(7).String()}
	file, err := config.WriteClient(dir, client)
	// Without its Unix socket the node is as far away as one on another host.
	if err = errors.Join(err, os.Remove(c.Node.Socket), d.WaitUp(t.Context(), smallCluster.Targets+1)); err != nil {
		t.Fatal(err)
	}
	s.must("pool", "create", "all", "ec:3+1", "--slots", "4")
	s.must("mkdir", "--pool", "all", "/roce")
	randomFile(t, filepath.Join(dir, "f"), 1<<20)
	s.must("put", "--config", file, filepath.Join(dir, "f"), "/roce/f")
}

// startPrometheus has Prometheus scrape an address until the test ends, and returns its URL.
func startPrometheus(t *testing.T, target net.Addr) string {
	dir := t.TempDir()
	text := fmt.Sprintf("scrape_configs: [{job_name: rfs, scrape_interval: 4s, static_configs: [{targets: [%q]}]}]\n", target) // a scrape must end within its interval
	if err := os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	own := fmt.Sprintf("127.%d.%d.90:9090", 1+os.Getpid()>>8%250, os.Getpid()%256) // an address of this process, since Prometheus cannot tell a free port
	c := exec.CommandContext(t.Context(), "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address="+own)
	if c.Dir = dir; c.Start() != nil {
		t.Fatal("prometheus does not start")
	}
	t.Cleanup(func() { _ = c.Wait() }) // the end of the context has killed it
	return "http://" + own
}
