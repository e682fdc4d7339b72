package main

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// reloadAll has all daemons read their configuration, keys and certificates again.
func (m *machines) reloadAll() {
	m.t.Helper()
	for i := range m.proc {
		if err := m.proc[i].Process.Signal(syscall.SIGHUP); err != nil {
			m.t.Fatal(err)
		}
	}
}

// reachErrors connects to each replica alone with the key, and returns the errors: "" if all answer.
func (m *machines) reachErrors(key string) (errs string) {
	m.t.Helper()
	for i := range m.host {
		cfg := m.clientConfig(key, "node.pem")
		cfg.Meta = []string{m.address(i)}
		if err := node.Reach(m.t.Context(), cfg); err != nil {
			errs += err.Error() + "\n"
		}
	}
	return errs
}

// asComputeNode uses the cluster with a client's key, which allows the use of files and no change of the cluster.
func (m *machines) asComputeNode(key string) {
	t := m.t
	c := m.connect(key, "node.pem")
	defer c.Close()
	fs, err := c.Files(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	check(t, fs, "/one", 3<<20)
	put(t, fs, "/computed", 1<<20)
	if err := fs.Close(t.Context()); err != nil {
		t.Error(err)
	}
	for what, err := range map[string]error{
		"make a pool": func() error {
			_, err := c.Meta.CreatePool(t.Context(), attr.PoolSpec{Name: "mine", Scheme: placement.Scheme{K: 2, M: 1}, Slots: 4})
			return err
		}(),
		"add a replica": func() error {
			_, err := c.Meta.AddMember(t.Context(), node.ParseAddr(m.address(0)))
			return err
		}(),
	} {
		if err == nil || !strings.Contains(err.Error(), "its cluster key is a client's") {
			t.Errorf("a compute node may %s: %v", what, err)
		}
	}
}

// The cluster's keys and certificates change while a client keeps writing.
func TestKeysChangeWhileTheClusterRuns(t *testing.T) {
	m := newMachines(t)
	_, fs := m.startCluster()
	put(t, fs, "/one", 3<<20)

	must := func(args ...string) string {
		t.Helper()
		code, out := rfsd(t, args...)
		if code != 0 {
			t.Fatalf("rfsd %s: exit %d: %s", strings.Join(args, " "), code, out)
		}
		return out
	}
	old, now := filepath.Join(m.dir, "old.key"), filepath.Join(m.dir, "new.key")
	must("cluster", "key", "export", "--role", "member", m.key(), old)
	name := strings.Fields(strings.Split(must("cluster", "key", "ls", m.key()), "\n")[1])[0]
	must("cluster", "key", "add", m.key())
	must("cluster", "key", "export", "--role", "member", m.key(), now)
	must("cluster", "key", "retire", now, name)
	m.reloadAll()
	m.waitFor("the new key is valid", func() bool { return m.reachErrors(now) == "" })
	m.waitFor("the old key is valid beside it", func() bool { return m.reachErrors(old) == "" })
	put(t, fs, "/two", 3<<20)

	must("cluster", "key", "retire", m.key(), name)
	m.reloadAll()
	m.waitFor("the old key is not valid", func() bool { return strings.Count(m.reachErrors(old), "cluster key") == 3 })
	check(t, fs, "/one", 3<<20)
	put(t, fs, "/three", 3<<20)

	asComputeNode := filepath.Join(m.dir, "compute.key")
	if code, out := rfsd(t, "cluster", "key", "export", m.key(), asComputeNode); code != cli.ExitNotFound || !strings.Contains(out, "add --role client "+m.key()) {
		t.Errorf("export of a role without a key: exit %d: %s", code, out)
	}
	must("cluster", "key", "add", "--role", "client", m.key())
	must("cluster", "key", "export", m.key(), asComputeNode)
	m.reloadAll()
	m.waitFor("the key for clients is valid", func() bool { return m.reachErrors(asComputeNode) == "" })
	m.asComputeNode(asComputeNode)

	writeCertificates(t, m.dir, m.host[:]) // from another authority
	m.reloadAll()
	m.waitFor("the new certificates are used", func() bool { return m.reachErrors(now) == "" })
	put(t, fs, "/four", 3<<20)
	if err := fs.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	for i := range m.proc {
		if code := m.stop(i, syscall.SIGTERM); code != 0 {
			t.Errorf("rfsd %d ended with %d:\n%s", i, code, m.logs[i])
		}
		if log := m.logs[i].String(); !strings.Contains(log, "were read again") {
			t.Errorf("rfsd %d does not say that it read its files again:\n%s", i, log)
		}
	}
}

func TestChangedConfiguration(t *testing.T) {
	a := config.DefaultDaemon()
	b := a
	b.Log.Level, b.Transport.Arena.Bytes, b.Storage.Targets = "debug", 1<<30, []config.Target{{Dir: "/t"}}
	if changed := strings.Join(config.Changed(a, b), " "); changed != "transport.arena storage.target log.level" {
		t.Errorf("changed: %s", changed)
	}
}
