package site

import (
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

func TestALimitHoldsAfterItsLastExcess(t *testing.T) {
	fast, slow := slices.Repeat([]int64{40}, 10), slices.Repeat([]int64{10}, 10) // a second each
	for name, c := range map[string]struct {
		timeline []int64
		from     time.Duration
		holds    bool
	}{
		"at once":         {slices.Concat(slow, slow, slow), time.Second, true},
		"late":            {slices.Concat(fast, fast, slow), 2 * time.Second, true},
		"after a relapse": {slices.Concat(fast, slow, fast, slow), 3 * time.Second, true},
		"never":           {slices.Concat(fast, slow, fast), 0, false},
		"too short a run": {slices.Concat(fast, slow[:5]), 0, false},
	} {
		load := tally{Timeline: c.timeline}
		if from, holds := load.staysBelow(125, time.Second); from != c.from || holds != c.holds {
			t.Errorf("%s: %v from %v, want %v from %v", name, holds, from, c.holds, c.from)
		}
	}
}

func TestRatiosCompareSitesOfOneSize(t *testing.T) {
	var out strings.Builder
	s := harness.Sheet[Column]{Row: "a", Log: io.Discard}
	add := func(c Column, name string, value float64) { s.Column = c; s.Add(name, value) }
	add(Column{1, true}, "x", 8)
	add(Column{1, true}, "y", 0)
	add(Column{1, false}, "x", 2)
	add(Column{1, false}, "y", 1)
	add(Column{2, true}, "x", 3)
	add(Column{2, false}, "x", 6)
	Table(cli.Markdown{Writer: &out}, Report{Figures: s.Figures})
	want := "|a|x|8|2|0.250|3|6|2|\n||y|0|1|||||\n"
	if got := strings.ReplaceAll(out.String(), " ", ""); !strings.Contains(got, want) {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}
