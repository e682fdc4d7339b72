package report

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"rfs/bench/internal/harness"
)

// The verdict names a part that is at least slowFactor times slower than the median of its peers.
const slowFactor = 2

// Kinds of parts.
const (
	Node       = "node"
	Server     = "server"
	NodeLink   = "link of node"
	ServerLink = "link of server"
	Disk       = "disk"
)

// Directions of data.
const (
	Write = "write"
	Read  = "read"
)

// Peers are parts that should be equally fast.
type Peers struct {
	Kind      string `json:"kind"`
	In        string `json:"in"` // the work that was measured
	Direction string `json:"direction,omitempty"`
	// Payload is the fraction of the parts' traffic that is file data rather than parity. It is 0 unless all files are
	// spread evenly over the parts.
	Payload float64 `json:"payload,omitempty"`
	Parts   []Part  `json:"parts"`
}

// A Part is a node, a link or a disk.
type Part struct {
	Name  string  `json:"name"`
	Rate  float64 `json:"rate"` // its best, in bytes a second; 0: it was not measured
	Error string  `json:"error,omitempty"`
}

// PartsOf returns parts with these names.
func PartsOf(names []string) []Part {
	parts := make([]Part, len(names))
	for i, name := range names {
		parts[i].Name = name
	}
	return parts
}

// Reached records a measured rate. The part keeps its best rate.
func (p *Part) Reached(rate float64) { p.Rate = max(p.Rate, rate) }

// IsSlow reports whether the verdict would name the part for its rate.
func (p *Part) IsSlow(median float64) bool { return p.Rate > 0 && p.Rate*slowFactor <= median }

// Median returns the median rate of the parts that were measured.
func (p *Peers) Median() float64 {
	var rates []float64
	for _, part := range p.Parts {
		if part.Rate > 0 {
			rates = append(rates, part.Rate)
		}
	}
	return harness.MedianOf(rates)
}

// A Fallback is a node or server that uses TCP while others use RDMA.
type Fallback struct {
	Kind string `json:"kind"`
	Name string `json:"name"`
	Why  string `json:"why"`
}

// A Finding is a sentence of the verdict.
type Finding struct {
	Kind string `json:"kind,omitempty"` // of the part that it blames, if any
	Part string `json:"part,omitempty"`
	Text string `json:"text"`
}

// judge builds the verdict: the streaming rates of the first file system, and the parts that are slow or faulty.
func (r *Report) judge() {
	r.Verdict = []Finding{}
	streams := map[string]*Result{Write: r.Find(EasyWrite), Read: r.Find(EasyRead)}
	for _, direction := range []string{Write, Read} {
		res := streams[direction]
		if res == nil {
			continue
		}
		text := fmt.Sprintf("%ss reach %s", capital(direction), res.Unit.Format(res.Rate))
		if c := res.Ceiling; c != nil {
			text += fmt.Sprintf(", %.0f%% of what %s can give", 100*res.Rate/c.Rate, c.Name)
		}
		r.Verdict = append(r.Verdict, Finding{Text: text + "."})
	}
	faults := slices.Concat(byServer(r.Down, "were down, and are not measured"), byServer(r.WentDown, "went down during the run"), r.slowParts(streams))
	for _, f := range r.Fallbacks {
		faults = append(faults, Finding{f.Kind, f.Name, fmt.Sprintf("%s %s falls back to TCP while others use RDMA: %s.", capital(f.Kind), f.Name, cmp.Or(f.Why, "see `rfs net route`"))})
	}
	for _, text := range r.Failures {
		faults = append(faults, Finding{Text: text})
	}
	if kinds := r.comparedKinds(); len(faults) == 0 && len(kinds) > 0 {
		faults = []Finding{{Text: fmt.Sprintf("No %s is slower than half the median.", alternatives(kinds))}}
	}
	r.Verdict = append(r.Verdict, faults...)
}

// byServer returns a finding for each server that has some of the targets.
func byServer(targets []string, what string) (findings []Finding) {
	disks := map[string][]string{}
	for _, name := range targets {
		server, disk, _ := strings.Cut(name, "/")
		disks[server] = append(disks[server], disk)
	}
	for _, server := range slices.Sorted(maps.Keys(disks)) {
		findings = append(findings, Finding{Server, server, fmt.Sprintf("Server %s has disks that %s: %s. See `rfs status`.", server, what, strings.Join(disks[server], ", "))})
	}
	return findings
}

// comparedKinds returns the kinds of parts of which the run has measured several.
func (r *Report) comparedKinds() (kinds []string) {
	for _, p := range r.Peers {
		if kind, _, _ := strings.Cut(p.Kind, " "); len(p.Parts) > 1 && !slices.Contains(kinds, kind) {
			kinds = append(kinds, kind)
		}
	}
	return kinds
}

// slowParts names each slow part once, by the first measurement in which it is slow. The slowest comes first.
func (r *Report) slowParts(streams map[string]*Result) (findings []Finding) {
	type slow struct {
		Finding
		factor float64
		also   []string
	}
	var list []*slow
	named := map[string]*slow{}
	for _, p := range r.Peers {
		median := p.Median()
		for _, part := range p.Parts {
			key, isSlow := strings.TrimPrefix(p.Kind, "link of ")+" "+part.Name, part.IsSlow(median)
			if s := named[key]; s != nil && isSlow {
				s.also = append(s.also, p.In)
			} else if s == nil && (isSlow || part.Error != "") {
				named[key] = &slow{Finding{p.Kind, part.Name, p.blame(part, median, streams[p.Direction])}, median / max(part.Rate, 1), nil}
				list = append(list, named[key])
			}
		}
	}
	slices.SortStableFunc(list, func(a, b *slow) int { return cmp.Compare(b.factor, a.factor) })
	for _, s := range list {
		if len(s.also) > 0 {
			s.Text += " It is also slow in " + strings.Join(s.also, "; ") + "."
		}
		findings = append(findings, s.Finding)
	}
	return findings
}

// blame returns the verdict's sentence about a slow part. files is the file I/O result that the part may limit, or
// nil.
func (p *Peers) blame(part Part, median float64, files *Result) string {
	if part.Error != "" {
		return fmt.Sprintf("%s could not be measured: %s.", subject(p.Kind, part.Name), part.Error)
	}
	text := fmt.Sprintf("%s is %.1f times slower than the median in %s (%s, not %s)",
		subject(p.Kind, part.Name), median/part.Rate, p.In, ByteRate.Format(part.Rate), ByteRate.Format(median))
	// Files are spread evenly, so the total rate is at most this part's rate times the number of parts.
	if files != nil && p.Payload > 0 && files.Rate >= part.Rate*float64(len(p.Parts))*p.Payload/2 {
		text += ", and limits them"
	}
	return text + "."
}

func subject(kind, name string) string {
	if strings.Contains(kind, " ") {
		return "The " + kind + " " + name
	}
	return capital(kind) + " " + name
}

func alternatives(words []string) string {
	last := len(words) - 1
	if last == 0 {
		return words[0]
	}
	return strings.Join(words[:last], ", ") + " or " + words[last]
}

func capital(s string) string { return strings.ToUpper(s[:1]) + s[1:] }
