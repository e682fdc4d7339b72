// Package report owns the results of rfs-bench cluster, the verdict that follows from them, and their forms: JSON,
// table, CSV and page. It measures nothing.
package report

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/cli"
)

// A Report is all that a run has found.
type Report struct {
	Version  string    `json:"version"`
	Began    time.Time `json:"began"`
	Nodes    []string  `json:"nodes"`
	Settings Settings  `json:"settings"`
	Systems  []System  `json:"systems"` // the first is that of --dir
	Pool     string    `json:"pool,omitempty"`

	Verdict   []Finding  `json:"verdict"`
	Results   []Result   `json:"results"`
	Peers     []Peers    `json:"peers"`
	Fallbacks []Fallback `json:"fallbacks,omitempty"`
	Down      []string   `json:"down,omitempty"`      // targets that were down when the run began
	WentDown  []string   `json:"went_down,omitempty"` // targets that went down during the run
	Failures  []string   `json:"failures,omitempty"`  // of layers, or of the run
	Notes     []string   `json:"notes,omitempty"`
}

// Settings are the options that change the results.
type Settings struct {
	Ranks       int           `json:"tasks_per_node"` // 0: one for each processor of the first node
	Transfer    int64         `json:"transfer_size"`
	Block       int64         `json:"block_size"`
	Segments    int64         `json:"segments"`
	Items       int64         `json:"items"`
	Stonewall   time.Duration `json:"stonewall_ns"`
	Check       bool          `json:"check_read"`
	Repetitions int           `json:"repetitions"`
}

func (s Settings) String() string {
	text := fmt.Sprintf("%s a node, transfers of %s, blocks of %s, %d segments, %d items, stonewall %v, %s",
		cli.Count(s.Ranks, "rank"), cli.Bytes(s.Transfer), cli.Bytes(s.Block), s.Segments, s.Items, s.Stonewall, cli.Count(s.Repetitions, "repetition"))
	if s.Check {
		text += ", reads checked"
	}
	return text
}

// A System is a measured directory.
type System struct {
	Name string `json:"name"`
	Dir  string `json:"dir"`
	Type string `json:"type"`
}

// RFS is the Type of a directory on rfs.
const RFS = "rfs"

// The layers of the results on files, and the two results that the verdict begins with.
const (
	Files   = "files"
	Scaling = "scaling"

	EasyWrite = "ior-easy-write"
	EasyRead  = "ior-easy-read"
)

// A Result has the figures of one phase. For a phase on files they come from the repetition with the median rate, and
// for other layers from the best repetition.
type Result struct {
	Layer  string `json:"layer"`
	Name   string `json:"name"`
	Way    string `json:"way,omitempty"` // a rail or transport that is measured by itself
	System string `json:"system,omitempty"`
	Nodes  int    `json:"nodes"`

	Unit    Unit      `json:"unit"`
	Rate    float64   `json:"rate"`
	Rates   []float64 `json:"rates"` // of all repetitions
	Ceiling *Ceiling  `json:"ceiling,omitempty"`

	Ops     int64         `json:"operations"`
	Bytes   int64         `json:"bytes"`
	Time    time.Duration `json:"ns"`
	P50     time.Duration `json:"p50_ns"`
	P99     time.Duration `json:"p99_ns"`
	P999    time.Duration `json:"p999_ns"`
	Max     time.Duration `json:"max_ns"`
	CPU     time.Duration `json:"cpu_ns"`      // of the nodes, with their mounts
	LoadCPU time.Duration `json:"load_cpu_ns"` // of the workers alone

	Timeline []float64     `json:"timeline,omitempty"` // the rate in each Tick
	Tick     time.Duration `json:"tick_ns,omitempty"`

	repetitions []Result
}

// A Ceiling is the rate of the layer that bounds a result.
type Ceiling struct {
	Name string  `json:"name"`
	Rate float64 `json:"rate"`
}

// Unit is the unit of a rate.
type Unit string

// Units.
const (
	ByteRate Unit = "B/s"
	OpRate   Unit = "op/s"
)

// Format prints a rate with three digits.
func (u Unit) Format(rate float64) string {
	switch {
	case u == ByteRate:
		return cli.Bytes(int64(rate)) + "/s"
	case rate >= 999_500:
		return digits(rate/1e6) + " M/s"
	case rate >= 999.5:
		return digits(rate/1e3) + " k/s"
	}
	return digits(rate) + "/s"
}

func digits(x float64) string {
	switch {
	case x >= 99.95:
		return fmt.Sprintf("%.0f", x)
	case x >= 9.995:
		return fmt.Sprintf("%.1f", x)
	}
	return fmt.Sprintf("%.2f", x)
}

// phase returns the result's title without the name of the file system.
func (res *Result) phase() string {
	name := res.Name
	if res.Way != "" {
		name += ", " + res.Way
	}
	if res.Layer == Scaling {
		name += ", " + cli.Count(res.Nodes, "node")
	}
	return name
}

// Title names a result.
func (r *Report) Title(res *Result) string {
	if len(r.Systems) > 1 && res.System != "" {
		return res.phase() + ", " + res.System
	}
	return res.phase()
}

// Add adds a repetition of a phase. It keeps the results of one phase on different file systems adjacent.
func (r *Report) Add(res Result) {
	at := len(r.Results)
	for i := range r.Results {
		old := &r.Results[i]
		if old.phase() != res.phase() {
			continue
		}
		if at = i + 1; old.System == res.System {
			all := append(old.repetitions, res)
			res = slices.MaxFunc(all, func(a, b Result) int { return cmp.Compare(a.Rate, b.Rate) })
			if res.Layer == Files {
				res = harness.Median(all, func(r Result) float64 { return -r.Rate }) // the slower of two in the middle
			}
			res.Rates, res.repetitions = append(old.Rates, all[len(all)-1].Rate), all
			*old = res
			return
		}
	}
	res.Rates, res.repetitions = []float64{res.Rate}, []Result{res}
	r.Results = slices.Insert(r.Results, at, res)
}

// Find returns the first result with this name on all nodes and the configured transport, or nil.
func (r *Report) Find(name string) *Result {
	if i := slices.IndexFunc(r.Results, func(res Result) bool { return res.phase() == name }); i >= 0 {
		return &r.Results[i]
	}
	return nil
}

// Finish drops each ceiling that its result has exceeded, since it is evidently not a bound, and computes the verdict.
func (r *Report) Finish() {
	var passed []string
	for i := range r.Results {
		if res := &r.Results[i]; res.Ceiling != nil && res.Rate > res.Ceiling.Rate {
			passed = append(passed, fmt.Sprintf("%s (%s)", r.Title(res), res.Ceiling.Name))
			res.Ceiling = nil
		}
	}
	if len(passed) > 0 {
		r.Notes = append(r.Notes, "These phases have no ceiling, since they were faster than the layer below. Caches took part, or other work disturbed that layer: "+strings.Join(passed, "; ")+".")
	}
	r.judge()
}
