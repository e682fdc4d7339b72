package twin

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"rfs/mount/mounttest"
)

var (
	seedFlag   = flag.Int("seed", -1, "run this seed; with -seeds, begin with it")
	seedsFlag  = flag.Int("seeds", 0, "run so many seeds, instead of the fixed ones")
	kindFlag   = flag.String("kind", "", "generate only scripts of this kind")
	scriptFlag = flag.String("script", "", "run the scripts in the files that match this pattern")
	binFlag    = flag.String("bin", "", "directory with rfs and rfsd (default: build them with invariants)")
	shrinkFlag = flag.Duration("shrink", 2*time.Minute, "time for shrinking a script that fails")
)

func TestMain(m *testing.M) {
	Serve()
	os.Exit(m.Run())
}

// fixedSeeds take less than a minute together.
var fixedSeeds = []int{0, 1, 2, 4, 5}

func TestTwin(t *testing.T) {
	if _, err := os.Stat("/dev/fuse"); err != nil || os.Geteuid() != 0 {
		t.Skip("mounting needs root and /dev/fuse")
	}
	names, scripts := chosenScripts(t)
	site, all := startSite(t), Mechanisms{}
	for i, script := range scripts {
		t.Run(names[i], func(t *testing.T) {
			used, err := site.Run(script)
			for name, n := range used {
				all[name] += n
			}
			t.Logf("%d steps; came into play: %v", len(script.Steps), used)
			if d, ok := errors.AsType[*Difference](err); ok {
				t.Errorf("%v\nlogs:\n%s", err, site.Logs())
				if *shrinkFlag > 0 {
					script, err = shrink(site, script, d)
					t.Errorf("%v\nwith this script, for go test ./internal/twin -script FILE:\n%v", err, script)
				}
			} else if err != nil {
				t.Fatalf("%v\nlogs:\n%s", err, site.Logs())
			}
		})
	}
	t.Logf("came into play in all runs: %v", all)
}

func chosenScripts(t *testing.T) (names []string, scripts []Script) {
	seeds, pattern := fixedSeeds, "testdata/*.twin"
	if *seedFlag >= 0 || *seedsFlag > 0 {
		seeds, pattern = nil, ""
		for i := range max(1, *seedsFlag) {
			seeds = append(seeds, max(0, *seedFlag)+i)
		}
	}
	if *scriptFlag != "" {
		seeds, pattern = nil, *scriptFlag
	}
	files, err := filepath.Glob(pattern)
	if mounttest.Check(t, err); len(files) == 0 && *scriptFlag != "" {
		t.Fatalf("-script %s: no such file; a relative path begins in internal/twin", pattern)
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		mounttest.Check(t, err)
		s, err := Parse(string(text))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		names, scripts = append(names, strings.TrimSuffix(filepath.Base(file), ".twin")), append(scripts, s)
	}
	for _, seed := range seeds {
		s, err := Generate(uint64(seed), *kindFlag)
		mounttest.Check(t, err)
		names, scripts = append(names, fmt.Sprintf("seed=%d,%s", seed, s.Kind)), append(scripts, s)
	}
	return names, scripts
}

func startSite(t *testing.T) *Site {
	bin := *binFlag
	if bin == "" {
		bin = t.TempDir()
		build := exec.Command("go", "build", "-tags", "invariants", "-o", bin, "rfs/cmd/rfs", "rfs/cmd/rfsd")
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", build, err, out)
		}
	}
	site, err := NewSite(bin, mounttest.FastDir())
	if errors.Is(err, ErrNoDisk) && *seedsFlag == 0 {
		t.Skip(err)
	}
	mounttest.Check(t, err)
	t.Cleanup(func() { mounttest.Check(t, site.Close()) })
	return site
}

// shrink returns the shortest script that it found to fail as s did, and how that one failed.
func shrink(site *Site, s Script, d *Difference) (Script, error) {
	if d.Steps > 0 {
		s.Steps = s.Steps[:d.Steps]
	}
	end := time.Now().Add(*shrinkFlag)
	s = Shrink(s, func(less Script) bool {
		if time.Now().After(end) {
			return false
		}
		_, err := site.Run(less)
		again, ok := errors.AsType[*Difference](err)
		if ok = ok && again.Class == d.Class; ok {
			d = again
		}
		return ok
	})
	return s, d
}
