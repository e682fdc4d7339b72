package sim

import (
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/test/internal/earlier"
)

var (
	seedFlag   = flag.Int("seed", 0, "run this seed")
	seedsFlag  = flag.Int("seeds", 0, "run this many seeds")
	firstFlag  = flag.Int("first", 1, "the first of these seeds")
	logFlag    = flag.Bool("log", false, "print what all processes log")
	followFlag = flag.Uint64("follow", 0, "with -log, also print the requests to targets about this object, such as 0xc0d")
	huntFlag   = flag.Bool("hunt", false, "run the seed as a hunt")
	skipFlag   = flag.Uint64("without", 0, "leave out the steps of a hunt whose bits are set")
	bornFlag   = flag.Int("release", 0, "begin with this earlier release: 1 to 4")
	schemeFlag = flag.String("scheme", "", "use this scheme, such as ec:4+1, instead of the seed's")
	bugFlag    = flag.String("bug", "", "plant this bug: no-fencing, rash-reader, early-commit, rude-guest, hasty-answer, slow-kernel, two-owners, forgetful-writer, near-writer, early-purge, false-claim, early-free, unsynced-copy, early-clear, hasty-snapshot, lost-border or wrong-group; in a hunt, those of relapses_test.go, with commas")
)

func logger() *slog.Logger {
	if !*logFlag {
		return slog.New(slog.DiscardHandler)
	}
	began := time.Now()
	return slog.New(slog.NewTextHandler(direct{}, &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == slog.TimeKey {
			return slog.Duration("t", time.Since(began))
		}
		return a
	}}))
}

// TestSeeds runs seeds, each in a process of its own, as many at a time as there are CPUs.
func TestSeeds(t *testing.T) {
	switch {
	case *bornFlag < 0 || *bornFlag > len(earlier.Versions):
		t.Fatalf("-release %d: want 1 to %d", *bornFlag, len(earlier.Versions))
	case replays != "":
		life(t, uint64(*seedFlag))
		return
	case *seedFlag+*seedsFlag == 0:
		t.Skip("make sim runs them")
	}
	bin, hasReleased := build(t)
	if *seedFlag != 0 {
		cmd := command(t, bin, *seedFlag, "-bug="+*bugFlag, "-scheme="+*schemeFlag, fmt.Sprintf("-log=%v", *logFlag), fmt.Sprintf("-release=%d", *bornFlag))
		cmd.Args = append(cmd.Args, fmt.Sprintf("-hunt=%v", *huntFlag), fmt.Sprintf("-without=%d", *skipFlag))
		cmd.Args = append(cmd.Args, fmt.Sprintf("-follow=%d", *followFlag))
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		if err := finish(cmd); err != nil {
			t.Error(err)
		}
		return
	}
	if *schemeFlag != "" {
		testAll(t, bin, *seedsFlag, "-scheme="+*schemeFlag)
		return
	}
	defer func() {
		if !someSeedRan.Load() {
			t.Error("no seed has run: -run and -short leave no subtest")
		}
	}()
	t.Run("today", func(t *testing.T) { testAll(t, bin, *seedsFlag) })
	t.Run("hunt", func(t *testing.T) { testHunts(t, bin, *seedsFlag) })
	t.Run("replay", func(t *testing.T) { testReplay(t, bin) })
	testReleases(t, bin, hasReleased)
	if testing.Short() { // the search for a planted bug takes up to 200 seeds
		return
	}
	for _, b := range []bug{rashReader, earlyCommit, noFencing, rudeGuest, hastyAnswer, slowKernel, forgetfulWriter, nearWriter, twoOwners, earlyPurge, falseClaim, earlyFree, unsyncedCopy, hastySnapshot, earlyClear, lostBorder, wrongGroup} {
		t.Run("planted "+string(b), func(t *testing.T) { testPlanted(t, bin, b) })
	}
	for _, b := range slices.Sorted(maps.Keys(relapses)) {
		t.Run("relapse "+string(b), func(t *testing.T) { testRelapse(t, bin, b) })
	}
}

// testAll runs n seeds. It names the command that runs a failed one again, which scripts/testsum repeats at the end of its summary.
func testAll(t *testing.T, bin string, n int, flags ...string) {
	search(t, bin, *firstFlag, n, flags, func(seed int, why string) bool {
		again := strings.Join(append([]string{"go test ./test/internal/sim -run Seeds -seed", strconv.Itoa(seed)}, flags...), " ")
		t.Errorf("run again: %s\n%s", again, why)
		return true
	})
}

// testHunts runs n hunts, or a quarter fewer with -short. It shrinks the first that fails, by leaving out each step
// without which it still fails.
func testHunts(t *testing.T, bin string, n int) {
	if testing.Short() {
		n -= n / 4
	}
	reached := newBranches()
	hunt := func(seed int) string {
		out, why := outcome(t, bin, seed, "-hunt")
		reached.add(out)
		return why
	}
	searchBy(*firstFlag, n, hunt, func(seed int, why string) bool {
		without := 0
		for step := huntSteps - 1; step >= 0 && !t.Failed(); step-- {
			if still := failure(t, bin, seed, "-hunt", fmt.Sprint("-without=", without|1<<step)); still != "" {
				without, why = without|1<<step, still
			}
		}
		t.Errorf("run again: go test ./test/internal/sim -run Seeds -hunt -seed %d -without %#x\n%s", seed, without, why)
		return true
	})
	t.Logf("hunts that have reached each branch: %v", reached.hunts)
	if missed := reached.missed(); len(missed) > 0 && n >= enoughHunts {
		t.Errorf("%d hunts have not reached %v", n, missed)
	}
}

// testPlanted plants a bug, which one of 200 seeds must find.
func testPlanted(t *testing.T, bin string, b bug) {
	found := 0
	search(t, bin, 1, 200, []string{"-bug=" + string(b)}, func(seed int, _ string) bool {
		found = seed
		return false
	})
	if found == 0 {
		t.Fatal("200 seeds do not find it")
	}
	t.Logf("found by seed %d", found)
}

// failure runs a seed, and returns its output if it fails.
func failure(t *testing.T, bin string, seed int, flags ...string) string {
	_, why := outcome(t, bin, seed, flags...)
	return why
}

// outcome runs a seed, and returns all of its output, and what failure does.
func outcome(t *testing.T, bin string, seed int, flags ...string) (all, why string) {
	var out strings.Builder
	cmd := command(t, bin, seed, flags...)
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := finish(cmd); err != nil {
		why = fmt.Sprintf("%v\n%s", err, branchLine.ReplaceAllString(out.String(), ""))
	}
	return out.String(), why
}

// search runs n seeds, and calls failed with each that fails and with its output, one at a time. It ends early when failed returns false.
func search(t *testing.T, bin string, first, n int, flags []string, failed func(seed int, why string) (goOn bool)) {
	searchBy(first, n, func(seed int) string { return failure(t, bin, seed, flags...) }, failed)
}

func searchBy(first, n int, run func(seed int) (why string), failed func(seed int, why string) (goOn bool)) {
	seeds := make(chan int)
	var mu sync.Mutex
	var ended atomic.Bool
	var wg sync.WaitGroup
	for range runtime.NumCPU() {
		wg.Go(func() {
			for seed := range seeds {
				if why := run(seed); why != "" {
					mu.Lock()
					if !ended.Load() && !failed(seed, why) {
						ended.Store(true)
					}
					mu.Unlock()
				}
			}
		})
	}
	for seed := first; seed < first+n && !ended.Load(); seed++ {
		seeds <- seed
	}
	close(seeds)
	wg.Wait()
}

// life runs one seed.
func life(t *testing.T, seed uint64) {
	var born placement.Version
	if *bornFlag > 0 {
		born = earlier.Versions[*bornFlag-1]
	}
	scheme := schemeOf(seed, bug(*bugFlag), born)
	if *schemeFlag != "" {
		var err error
		if scheme, err = placement.ParseScheme(*schemeFlag); err != nil || scheme.Width() > targets || 4%scheme.K != 0 {
			t.Fatalf("-scheme %s: want 1, 2 or 4 data shards, and at most %d in all", *schemeFlag, targets)
		}
	}
	if *huntFlag {
		switchOn(t, *bugFlag)
	}
	followed = rfs.InodeID(*followFlag)
	cryptotest.SetGlobalRandom(t, seed)
	synctest.Test(t, func(t *testing.T) {
		if *huntFlag {
			t.Logf("network: %016x", runHunt(t.Context(), t, seed, *skipFlag, logger()))
			return
		}
		t.Logf("network: %016x", run(t.Context(), t, seed, scheme, bug(*bugFlag), born, logger()))
	})
}
