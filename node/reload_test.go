package node

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"rfs"
	"rfs/internal/config"
	"rfs/internal/connect"
)

// The key file of a compute node, copied to a server by mistake, does not take the server out of the cluster.
func TestAServerKeepsAMembersKey(t *testing.T) {
	path := filepath.Join(t.TempDir(), "key")
	id, _, err := config.NewIdentity().Add(rfs.KeyClient, time.Now())
	if err == nil {
		err = id.WithRole(rfs.KeyClient).Write(path)
	}
	if err != nil {
		t.Fatal(err)
	}
	if _, err := config.ReadKey(path); err != nil {
		t.Errorf("a compute node: %v", err)
	}
	cfg := config.DefaultDaemon()
	cfg.Cluster.KeyFile = path
	d := &Daemon{cfg: cfg, network: &connect.DaemonNetwork{Network: new(Network)}}
	if err := d.Reload(cfg); err == nil || !strings.Contains(err.Error(), "compute nodes") {
		t.Errorf("reload: %v", err)
	}
	if _, err := Start(t.Context(), cfg, slog.New(slog.DiscardHandler)); err == nil || !strings.Contains(err.Error(), "compute nodes") {
		t.Errorf("start: %v", err)
	}
}
