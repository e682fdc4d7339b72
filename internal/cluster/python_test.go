package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"rfs/mount/mounttest"
)

// toolchain installs Go, some 10^4 files, on one client. Then four others start it at once, and each start looks at thousands of files.
func toolchain(t *testing.T, dir string) {
	local := goroot(t)
	home := mkdir(t, dir, "go")
	mounttest.Check(t, os.Symlink(filepath.Join(local, "pkg"), filepath.Join(home, "pkg")))
	took := func(what string, f func()) {
		begin := time.Now()
		f()
		t.Logf("%v: %s", time.Since(begin).Round(time.Millisecond), what)
	}
	// packages reads the sources of all packages. Without its index go opens each file.
	packages := func(home string) string {
		return run(t, "/", "env", "GOROOT="+home, "GODEBUG=goindex=0", "GOCACHE="+t.TempDir(), "GOFLAGS=", filepath.Join(local, "bin/go"), "list", "std")
	}
	took("installed", func() { quiet(t, local, "cp", "-r", "src", home) })
	var want string
	took("started from the local disk", func() { want = packages(local) })
	if len(strings.Fields(want)) < 100 {
		t.Fatalf("go knows only %s", want)
	}
	rfs := filepath.Join(os.Getenv("RFS_BIN"), "rfs")
	var points []string
	for _, name := range []string{"a", "b", "c", "d"} {
		point := mkdir(t, t.TempDir(), name)
		run(t, ".", rfs, "mount", "--background", "--config", filepath.Join(dir, "../../client.toml"), point)
		defer quiet(t, ".", rfs, "umount", point)
		points = append(points, filepath.Join(point, filepath.Base(dir), "go"))
	}
	for _, when := range []string{"started by four clients at once", "started again"} {
		took(when, func() {
			var starts sync.WaitGroup
			for _, home := range points {
				starts.Go(func() {
					if got := packages(home); got != want {
						t.Errorf("%s: go knows other packages:\n%s", home, got)
					}
				})
			}
			starts.Wait()
		})
	}
	took("removed", func() { quiet(t, dir, "rm", "-r", "go") })
}
