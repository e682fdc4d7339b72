package twin

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"rfs/internal/host/hosttest"
	"rfs/mount/mounttest"
)

var (
	seedFlag   = flag.Int("seed", -1, "run this seed; with -seeds, begin with it")
	seedsFlag  = flag.Int("seeds", 0, "run so many seeds, instead of the fixed ones")
	kindFlag   = flag.String("kind", "", "generate only scripts of this kind")
	omitFlag   = flag.String("without", "", "leave the steps with this call out of generated scripts")
	scriptFlag = flag.String("script", "", "run the scripts in the files that match this pattern")
	binFlag    = flag.String("bin", os.Getenv("RFS_TEST_BIN"), "directory with rfs, rfsd and perhaps rfs-s3 (default: build them with invariants)")
	sitesFlag  = flag.Int("sites", min(3*runtime.GOMAXPROCS(0), 8), "run so many scripts at once, each on a cluster of its own")
	renewFlag  = flag.Bool("upgrades", false, "upgrade the mounts in place again and again")
	killsFlag  = flag.Bool("kills", false, "kill the processes of the mounts between steps")
	shrinkFlag = flag.Duration("shrink", 2*time.Minute, "time for shrinking a script that fails")
)

func TestMain(m *testing.M) {
	if len(os.Args) > 3 && os.Args[1] == "relay" {
		fmt.Fprintln(os.Stderr, "relay:", relay(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
	Serve()
	os.Exit(m.Run())
}

// fixedSeeds have each kind of script. The longest come first.
var fixedSeeds = []int{19, 0, 9, 18, 1, 3, 5, 2}

// TestTwin runs scripts on several sites at once, because a script mostly waits: for leases, and for what kernels keep.
func TestTwin(t *testing.T) {
	hosttest.Needs(t, hosttest.RootMounts)
	scripts, bin := chosenScripts(t), binaries(t)
	sites := startSites(t, bin, min(max(1, *sitesFlag), len(scripts)))
	var running sync.WaitGroup
	used := make([]Mechanisms, len(scripts))
	for i, script := range scripts {
		site := <-sites
		running.Go(func() {
			t.Run(script.name, func(t *testing.T) { used[i] = try(t, site, script.Script) })
			sites <- site
		})
	}
	running.Wait()
	all := Mechanisms{}
	for _, u := range used {
		for name, n := range u {
			all[name] += n
		}
	}
	t.Logf("came into play in all runs: %v", all)
	if *renewFlag && all["upgrades"] == 0 || *killsFlag && all["kills"] == 0 {
		t.Error("no mount has got a successor")
	}
}

func try(t *testing.T, site *Site, script Script) Mechanisms {
	used, err := site.Run(script)
	if errors.Is(err, errNoSwitch) {
		t.Skip(errNoSwitch)
	}
	t.Logf("%d steps; came into play: %v", len(script.Steps), used)
	if err != nil {
		t.Errorf("%v\n%s", err, site.KeepLogs(t.Name()))
	}
	if d, ok := errors.AsType[*Difference](err); ok && *shrinkFlag > 0 {
		script, err = shrink(site, script, d)
		t.Errorf("%v\nwith this script, for go test ./test/internal/twin -script FILE:\n%v", err, script)
	}
	return used
}

type namedScript struct {
	name string
	Script
}

func chosenScripts(t *testing.T) (scripts []namedScript) {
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
		t.Fatalf("-script %s: no such file; a relative path begins in test/internal/twin", pattern)
	}
	for _, seed := range seeds {
		s, err := Generate(uint64(seed), *kindFlag)
		mounttest.Check(t, err)
		s.Steps = slices.DeleteFunc(s.Steps, func(s Step) bool { return s.Call == *omitFlag })
		scripts = append(scripts, namedScript{fmt.Sprintf("seed=%d,%s", seed, s.Kind), s})
	}
	for _, file := range files {
		text, err := os.ReadFile(file)
		mounttest.Check(t, err)
		s, err := Parse(string(text))
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		scripts = append(scripts, namedScript{strings.TrimSuffix(filepath.Base(file), ".twin"), s})
	}
	return scripts
}

// binaries returns the directory with rfs, rfsd and rfs-s3.
func binaries(t *testing.T) string {
	if *binFlag != "" {
		return *binFlag
	}
	bin := t.TempDir()
	for module, programs := range map[string][]string{"../../..": {"./cmd/rfs", "./cmd/rfsd"}, "../../../s3": {"./cmd/rfs-s3"}} {
		build := exec.Command("go", append([]string{"build", "-C", module, "-tags", "invariants", "-ldflags=-s -w", "-o", bin}, programs...)...)
		build.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := build.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", build, err, out)
		}
	}
	return bin
}

// startSites returns a channel of idle sites.
func startSites(t *testing.T, bin string, n int) chan *Site {
	var starting sync.WaitGroup
	sites, errs := make(chan *Site, n), make([]error, n)
	for i := range n {
		starting.Go(func() {
			var site *Site
			if site, errs[i] = NewSite(bin, mounttest.FastDir()); errs[i] == nil {
				t.Cleanup(func() { mounttest.Check(t, site.Close()) })
				site.Upgrades, site.Kills = *renewFlag, *killsFlag
				sites <- site
			}
		})
	}
	starting.Wait()
	err := cmp.Or(errs...)
	if errors.Is(err, ErrNoDisk) && *seedsFlag == 0 {
		t.Skip(err)
	}
	mounttest.Check(t, err)
	return sites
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
