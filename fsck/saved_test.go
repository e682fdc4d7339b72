package fsck

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
)

// A check that is broken off goes on with the next part of the inodes, and in the end says what an unbroken one says.
func TestInterruptedCheckGoesOn(t *testing.T) { synctest.Test(t, testInterruptedCheckGoesOn) }

func testInterruptedCheckGoesOn(t *testing.T) {
	c := startCluster(t, "")
	fs, end := c.connect()
	for i := range 20 {
		c.write(fs, fmt.Sprint("/file", i), 100<<10)
	}
	for _, i := range []int{1, 18} {
		a, err := fs.Walk(t.Context(), fmt.Sprint("/file", i))
		if err != nil {
			t.Fatal(err)
		}
		c.loseShards(a.Inode, a.Layout, 0, 1)
	}
	end()
	want, unbroken := c.check(false)
	if !reflect.DeepEqual(want, []string{"degraded /file1", "degraded /file18"}) {
		t.Fatalf("an unbroken check finds %q", want)
	}

	cfg := c.config()
	cfg.State = filepath.Join(t.TempDir(), "state")
	ctx, cancel := context.WithCancel(t.Context())
	const slots = 8
	cfg.Progress = func(s Stage, done, _ int64) {
		if s == CheckingData && done == 2*slots+1 {
			cancel()
		}
	}
	if _, err := Run(ctx, cfg); !errors.Is(err, context.Canceled) {
		t.Fatalf("broken off: %v", err)
	}
	other := cfg
	other.Repair = true
	if _, err := Run(t.Context(), other); !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), "without --repair") {
		t.Errorf("with --repair, it goes on: %v", err)
	}
	var first atomic.Int64 // several goroutines report
	cfg.Progress = func(s Stage, done, _ int64) {
		if s == CheckingData {
			first.CompareAndSwap(0, done)
		}
	}
	cfg.inMemory = 5
	res, err := Run(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	if first := first.Load(); first <= 2*slots {
		t.Errorf("the second run begins with slot %d, want one after %d", first, 2*slots)
	}
	if !reflect.DeepEqual(res, unbroken) {
		t.Errorf("found\n%+v\nwant\n%+v", res, unbroken)
	}
	if _, err := os.Stat(cfg.State); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the state is left: %v", err)
	}

	for text, want := range map[string]string{"{": "unexpected end", `{"version": 99}`: "another release", `{"version": 1}`: "of cluster"} {
		if err := os.WriteFile(cfg.State, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Run(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "remove the file") {
			t.Errorf("state %s: %v", text, err)
		}
	}
	cfg.State = filepath.Join(t.TempDir(), "none", "state")
	if _, err := Run(t.Context(), cfg); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("in a directory that does not exist: %v", err)
	}
}

// The interrupt came after the last part, and a pack that was an orphan then has files now.
func TestAResumedCheckKeepsPacks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, "")
		fs, end := c.connect()
		c.fillBorder(fs, "/d", 0)
		end()
		fs, end = c.connect()
		defer end()
		a, err := fs.Walk(t.Context(), "/d/small2")
		if a.Place.Pack == 0 {
			t.Fatalf("the small file is in no pack: %v", err)
		}
		cfg, m := c.config(), fs.Map()
		cfg.State, cfg.Repair = filepath.Join(t.TempDir(), "state"), true
		earlier := checker{cfg: cfg}
		earlier.cmap.Store(m)
		earlier.report.add(&Finding{Kind: Orphan, Inode: a.Place.Pack, Targets: m.Pools[0].Slots[a.Place.Start].Members})
		c.ok(earlier.save(^rfs.InodeID(0)))
		if res, err := Run(t.Context(), cfg); err != nil || len(res.Findings) > 0 {
			t.Errorf("found %+v: %v", res, err)
		}
		c.wantRead(fs, "/d/small2", 0, false)
	})
}
