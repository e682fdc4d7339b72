package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/config"
	"rfs/placement"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
)

// The tables of both groups go bad on one host. Its daemon gets new copies by itself, and its target serves.
func TestDamagedReplicasHeal(t *testing.T) { synctest.Test(t, testDamagedReplicasHeal) }

func testDamagedReplicasHeal(t *testing.T) {
	o := onFiles(t)
	o.Groups, o.Targets, o.Scheme = 2, 3, "ec:2+1"
	d := startDev(t, o)
	if err := errors.Join(d.StopMeta(1), d.StartMeta(t.Context(), 1), d.StopMeta(1)); err != nil { // makes tables
		t.Fatal(err)
	}
	files := func(group uint32, pattern string) []string {
		names, _ := filepath.Glob(filepath.Join(replica.StoreDir(d.daemon("meta", 1).Meta.Dir, group), pattern))
		return names
	}
	for _, name := range append(files(0, "*.sst"), files(1, "*.sst")...) {
		b, _ := os.ReadFile(name)
		b[20]++
		os.WriteFile(name, b, 0o600)
	}
	c := d.daemon("meta", 1)
	c.Node.Roles, c.Node.Cache = []string{config.RoleMeta, config.RoleStorage}, config.Size{Bytes: 16 << 20}
	c.Transport.Arena, c.Transport.Window = config.Size{Bytes: 96 << 20}, config.Size{Bytes: 32 << 20}
	c.Storage.Targets = []config.Target{{Dir: t.TempDir(), Capacity: config.Size{Bytes: d.capacity()}}}
	d.replicas[1] = metatest.Must[*Daemon](t)(startNamed(t.Context(), c, d.id, d.opts.Log))
	d.Meta(1).measure(func(string, float64, ...string) {})
	if len(d.Meta(1).Health(t.Context())) == 0 {
		t.Error("it reports nothing")
	}
	waitFor(t, "new copies", func() bool {
		return files(0, "damaged-1/*.sst") != nil && files(1, "damaged-1/*.sst") != nil &&
			len(d.Meta(1).Problems(t.Context())) == 0
	})
	time.Sleep(2 * d.opts.TargetLease)
	if m := metatest.Must[*placement.Map](t)(d.Admin().Meta.RefreshMap(t.Context())); m.UpTargets() != o.Targets+1 {
		t.Errorf("the targets are %+v", m.Targets)
	}
}
