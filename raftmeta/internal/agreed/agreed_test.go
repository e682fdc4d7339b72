package agreed

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs/raftmeta/attr"
)

const (
	day   = 24 * time.Hour
	year  = 365 * day
	right = int64(50 * year)
)

// The test tries all ways in which up to 7 voters are right, wrong or silent.
func TestAMinorityNeverDecides(t *testing.T) {
	var try func(readings []int64, voters, wrong int)
	try = func(readings []int64, voters, wrong int) {
		if len(readings) > 0 && wrong <= voters/2 {
			got := vote(readings[0], append([]int64(nil), readings...), voters)
			if got.Passed > right || got.Passed != 0 && got.Stamp(right) != right || got.Stamp(right) < right ||
				len(readings)-wrong > voters/2 && got != (Time{right, right, right}) {
				t.Fatalf("%d voters, readings %v: %+v", voters, readings, got)
			}
		}
		if voters < 7 {
			try(readings, voters+1, wrong)
			try(append(readings, right), voters+1, wrong)
			for _, by := range []time.Duration{-year, -time.Hour, time.Hour, year} {
				try(append(readings, right+int64(by)), voters+1, wrong+1)
			}
		}
	}
	try(nil, 0, 0)
}

func TestALoneVoterDistrustsJumps(t *testing.T) {
	m, now := memory{Counted: right}, right
	for _, x := range []struct {
		what                         string
		elapsed, off, passed, latest time.Duration // the last three count from the right time
	}{
		{"a small step", day, time.Minute, time.Minute, time.Minute},
		{"a step back", day, 0, 0, 0},
		{"a year ahead", 0, year, 0, year},
		{"a month later", 30 * day, year, 0, year},
		{"another jump begins anew", 0, -day, -day, 0},
		{"set right", time.Hour, 0, 0, 0},
		{"an outage", 0, day, 0, day},
		{"nearly as long again", day - time.Second, day, 0, day},
		{"as long again", time.Second, day, day, day},
	} {
		now += int64(x.elapsed)
		m = m.after(x.elapsed, now+int64(x.off))
		if want := (Time{now + int64(x.passed), now + int64(x.latest), now + int64(x.latest)}); m.time() != want {
			t.Fatalf("%s: %+v, want %+v", x.what, m.time(), want)
		}
	}
}

func config(fs vfs.FS, off time.Duration, others ...attr.Member) Config {
	return Config{
		Host: func() time.Time { return time.Now().Add(off) }, Others: func() []attr.Member { return others },
		Ask: func(context.Context, attr.Member) (int64, error) { return time.Now().UnixNano(), nil },
		FS:  fs, Dir: "/", Log: slog.New(slog.DiscardHandler),
	}
}

func TestTheMemorySurvivesPowerCuts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		for _, off := range []time.Duration{0, year, year, -time.Hour, 0} {
			fs = fs.CrashClone(vfs.CrashCloneCfg{})
			c := New(config(fs, off))
			if c.count(); c.Jump() != off {
				t.Errorf("a clock that is off by %v has jumped by %v", off, c.Jump())
			}
		}
	})
}

func TestSilentVotersHoldOnlyExpiryUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := config(vfs.NewMem(), year, attr.Member{ID: 2}, attr.Member{ID: 3})
		cfg.Ask = func(ctx context.Context, _ attr.Member) (int64, error) { <-ctx.Done(); return 0, ctx.Err() }
		c := New(cfg)
		go c.Run(t.Context())
		if c.Ready(t.Context()); c.Now().Passed != 0 {
			t.Errorf("the time is %+v", c.Now())
		}
	})
}

func TestNowDoesNotAllocate(t *testing.T) {
	c := New(config(vfs.NewMem(), 0))
	c.ask(t.Context(), []attr.Member{{ID: 2}, {ID: 3}})
	if n := testing.AllocsPerRun(10, func() { c.Now() }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
