package disk

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"math"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"rfs/bench"
	"rfs/bench/internal/harness"
	"rfs/internal/base/testseed"
	"rfs/internal/host/hosttest"
	"rfs/mount/mounttest"
)

// TestMain lets the test binary be the worker of rfs-bench.
func TestMain(m *testing.M) {
	if len(os.Args) < 2 || os.Args[1] != harness.Worker {
		os.Exit(m.Run())
	}
	done, err := bench.WorkNames(os.Args[2:])
	if err := errors.Join(err, json.NewEncoder(os.Stdout).Encode(done)); err != nil {
		log.Fatal(err)
	}
}

// tiny returns the smallest options. Their directory has one file, and must have only that one at the end.
func tiny(t *testing.T, only ...string) Options {
	dir, err := os.MkdirTemp(mounttest.FastDir(), "rfs-")
	mounttest.Check(t, err)
	mounttest.Check(t, os.WriteFile(dir+"/store", nil, 0o600))
	t.Cleanup(func() {
		if left, _ := os.ReadDir(dir); len(left) != 1 || left[0].Name() != "store" {
			t.Errorf("the directory now has %v", left)
		}
		mounttest.Check(t, os.RemoveAll(dir))
	})
	return Options{
		Dir: dir, Only: only, Shards: []int{100}, ShardSize: 48 << 10, Formats: []int{2}, Rounds: 2, MiB: 4,
		Time: time.Millisecond, Progress: io.Discard,
	}
}

func measure(t *testing.T, o Options) Report {
	r, err := o.Measure(t.Context())
	mounttest.Check(t, err)
	Table(t.Output(), r)
	return r
}

// want checks the first figure of a row whose name has the words.
func (r Report) want(t *testing.T, c Column, row, words string, least, most float64) {
	t.Helper()
	for _, f := range r.Figures {
		if f.Column == c && f.Row == row && strings.Contains(f.Name, words) {
			if f.Value < least || f.Value > most {
				t.Errorf("%v: %s: %s is %v, want %v to %v", c, row, f.Name, f.Value, least, most)
			}
			return
		}
	}
	t.Errorf("%v: %s has no figure with %q", c, row, words)
}

func TestStoresOfBothFormats(t *testing.T) {
	t.Setenv("PATH", "")
	o := tiny(t, "store")
	o.Formats = []int{1, 2}
	r := measure(t, o)
	r.want(t, Column{"store", 100, 1, false}, "space", "used for a byte", 1.33, 1.34) // 48 KiB take 64
	aged := Column{"store", 100, 2, true}
	r.want(t, aged, "space", "used for a byte", 1, 1)
	r.want(t, aged, "space", "can be written", 95, 100)
	r.want(t, aged, "descriptors", "open files", 3, 100)
	r.want(t, aged, "reads", readsRate, 0, math.Inf(1))
	notes := strings.Join(r.Notes, "\n")
	if !strings.Contains(notes, "fio is not installed") || (r.Device == "") != strings.Contains(notes, "no block device") {
		t.Errorf("device %q, notes %q", r.Device, notes)
	}
}

// progressFunc is called for each line of progress.
type progressFunc func(line string)

func (f progressFunc) Write(p []byte) (int, error) {
	f(string(p))
	return len(p), nil
}

func TestAStoreWithoutPayloadTakesNoSpace(t *testing.T) {
	o := tiny(t)
	o.NoPayload, o.Shards, o.ShardSize, o.Rounds = true, []int{2000}, mib, 0
	var most int64
	o.Progress = progressFunc(func(string) {
		var used int64
		eachFile(o.Dir, func(f *os.File) {
			if info, err := f.Stat(); err == nil {
				used += info.Sys().(*syscall.Stat_t).Blocks * 512
			}
		})
		most = max(most, used)
	})
	measure(t, o).want(t, Column{"store", 2000, 2, false}, "space", "can be written", 95, 100)
	if most > 200*mib {
		t.Errorf("2000 shards take %d MiB", most/mib)
	}
}

func TestClusterBesideFio(t *testing.T) {
	_, err := exec.LookPath("fio")
	if err := errors.Join(err, hosttest.Mounts()); err != nil {
		t.Skip(err)
	}
	// The rows return and rebuild wait for leases to end, so only a long run has them.
	quick := []string{"streams", "large-file", "scrub", "middle-files", "lone-change", "synced-files", "random-writes"}
	o := tiny(t, testseed.Steps(quick, nil)...)
	o.Rounds = 0
	r := measure(t, o)
	r.want(t, Column{Subject: "fio"}, "streams", writeRate, 0, math.Inf(1))
	r.want(t, Column{Subject: "cluster"}, "middle-files", "used for a byte", 1.5, 3)
	r.want(t, Column{Subject: "cluster"}, "synced-files", "16 writers: files a second", 0, math.Inf(1))
	if o.Only == nil {
		r.want(t, Column{Subject: "cluster"}, "return", "shutdown", 1, 3) // there are three stripes
		r.want(t, Column{Subject: "cluster"}, rebuildRow, "% of fio", 0, math.Inf(1))
	}
}

func TestAnInterruptedRunCleansUp(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	defer interrupt()
	o := tiny(t, "open")
	o.Progress = progressFunc(func(line string) {
		if strings.Contains(line, "round 1") {
			interrupt()
		}
	})
	if _, err := o.Measure(ctx); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

func TestARunThatDoesNotFitIsRefused(t *testing.T) {
	o := tiny(t)
	o.Shards, o.ShardSize = []int{1e9}, mib
	if _, err := o.Measure(t.Context()); err == nil || !strings.Contains(err.Error(), "lower --shards") {
		t.Error(err)
	}
}

func TestCounters(t *testing.T) {
	d := device{stat: t.TempDir() + "/stat"}
	const linux418 = "   1 2 3 4   5 6 7 8   9 10 11000   12 13 14 15"
	mounttest.Check(t, os.WriteFile(d.stat, []byte(linux418+" 16 17\n"), 0o600))
	want := counters{reads: 1, read: 3 * 512, writes: 5, written: 7 * 512, queued: 11, discarded: 14 * 512, flushes: 16}
	if got := d.counters(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	mounttest.Check(t, os.WriteFile(d.stat, []byte(linux418), 0o600))
	r := harness.Sheet[Column]{Log: io.Discard}
	r.Add("flushes", d.counters().flushes)
	r.Add("writes", d.counters().writes)
	if f := r.Figures; len(f) != 1 || f[0].Value != 5 {
		t.Errorf("without a counter of flushes the figures are %v", f)
	}
}
