package report

import (
	"encoding/json"
	"fmt"
	"io"
	"math"
	"slices"

	"rfs/bench/internal/harness"
	"rfs/internal/base/textfile"
	"rfs/internal/cli"
)

const (
	// leastNoise is the relative difference expected between two runs, even if each run's repetitions agree.
	leastNoise = 0.05
	// blindSpread is the minimum spread assumed for a result with fewer than three repetitions.
	blindSpread = 0.15
)

// Load reads a report that was written as JSON.
func Load(path string) (*Report, error) {
	b, err := textfile.Read(path, 1<<30)
	if err != nil {
		return nil, err
	}
	r := new(Report)
	if err := json.Unmarshal(textfile.Plain(b), r); err != nil || len(r.Results) == 0 || len(r.Systems) == 0 {
		return nil, cli.Usage("%s has no results: want the output of `rfs-bench cluster --json`", path)
	}
	return r, nil
}

// A Comparison says how a second run differs from a first.
type Comparison struct {
	Changes []Change `json:"changes"` // one for each phase that is in both runs
	Notes   []string `json:"notes,omitempty"`
}

// A Change compares the rate of one phase in two runs.
type Change struct {
	Phase  string  `json:"phase"`
	Unit   Unit    `json:"unit"`
	Before float64 `json:"before"`
	After  float64 `json:"after"`
	// Noise is the fraction by which the higher rate may exceed the lower one by chance. It is the sum of both runs'
	// spreads and leastNoise.
	Noise  float64 `json:"noise"`
	Beyond bool    `json:"beyond_noise"`
}

// Compare compares the phases of two runs. Their first file systems are compared whatever their names, and the others
// by name.
func Compare(a, b *Report) (c Comparison) {
	c.Changes = []Change{}
	var alone int
	for i := range a.Results {
		x := &a.Results[i]
		j := slices.IndexFunc(b.Results, func(y Result) bool { return x.phase() == y.phase() && a.role(x) == b.role(&y) })
		if j < 0 {
			alone++
			continue
		}
		y := &b.Results[j]
		noise := leastNoise + x.noise() + y.noise()
		c.Changes = append(c.Changes, Change{a.Title(x), x.Unit, x.Rate, y.Rate, noise, max(x.Rate, y.Rate) > min(x.Rate, y.Rate)*(1+noise)})
	}
	if a.summary() != b.summary() {
		c.Notes = append(c.Notes, "The runs are not alike.", "  before: "+a.summary(), "  after:  "+b.summary())
	}
	if alone += len(b.Results) - len(c.Changes); alone > 0 {
		c.Notes = append(c.Notes, fmt.Sprintf("Left out: %s that only one run has.", cli.Count(alone, "phase")))
	}
	c.Notes = slices.Concat(c.Notes, namedOnlyBy(b, a, "New: "), namedOnlyBy(a, b, "Gone: "))
	return c
}

// role is the name of a result's file system, or "" for the first.
func (r *Report) role(res *Result) string {
	if res.System == r.Systems[0].Name {
		return ""
	}
	return res.System
}

func (res *Result) noise() float64 {
	if len(res.Rates) < 3 {
		return math.Max(res.spread(), blindSpread)
	}
	return res.spread()
}

// namedOnlyBy returns the findings of a about parts that b does not name.
func namedOnlyBy(a, b *Report, prefix string) (lines []string) {
	for _, f := range a.Verdict {
		if f.Part != "" && !slices.ContainsFunc(b.Verdict, func(g Finding) bool { return g.Kind == f.Kind && g.Part == f.Part }) {
			lines = append(lines, prefix+f.Text)
		}
	}
	return lines
}

// Table prints a row for each phase, and then the notes.
func (c Comparison) Table(w io.Writer) {
	t := harness.NewTable(w, "phase", "before", "after", "change", "noise", "")
	t.AlignNumbers()
	var slower, faster int
	for _, x := range c.Changes {
		change, word, noise := "", "", x.Noise
		if x.After < x.Before { // make the noise relative to the earlier rate, like the change
			noise /= 1 + noise
		}
		if x.Before > 0 {
			change = fmt.Sprintf("%+.0f%%", 100*(x.After/x.Before-1))
		}
		if x.Beyond && x.After < x.Before {
			word, slower = "slower", slower+1
		} else if x.Beyond {
			word, faster = "faster", faster+1
		}
		t.Add(x.Phase, x.Unit.Format(x.Before), x.Unit.Format(x.After), change, fmt.Sprintf("%.0f%%", 100*noise), word)
	}
	t.Print()
	fmt.Fprintln(w)
	for _, note := range c.Notes {
		fmt.Fprintln(w, note)
	}
	fmt.Fprintf(w, "%s compared. Beyond noise: %d slower, %d faster.\n", cli.Count(len(c.Changes), "phase"), slower, faster)
}
