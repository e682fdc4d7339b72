package node

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"rfs/raftmeta/replica"
)

// The tables of both groups go bad on one host. Its daemon gets new copies by itself.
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
	if err := d.StartMeta(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	d.Meta(1).measure(func(string, float64, ...string) {})
	if len(d.Meta(1).Health(t.Context())) == 0 {
		t.Error("it reports nothing")
	}
	waitFor(t, "new copies", func() bool {
		return files(0, "damaged-1/*.sst") != nil && files(1, "damaged-1/*.sst") != nil &&
			len(d.Meta(1).Problems(t.Context())) == 0
	})
}
