package report

import (
	"encoding/csv"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs/internal/cli"
)

func reportOf(system string, rates map[string][]float64) *Report {
	r := &Report{Nodes: []string{"a"}, Systems: []System{{Name: system}}}
	for _, name := range []string{EasyWrite, EasyRead, "find", "once"} {
		for _, rate := range rates[name] {
			r.Add(Result{Layer: Files, Name: name, System: system, Unit: ByteRate, Rate: rate, Ops: int64(rate), P50: time.Millisecond, Timeline: []float64{1, 2, 3}, Tick: time.Second})
		}
	}
	return r
}

func TestFilesCountByTheirMedianAndLayersByTheirBest(t *testing.T) {
	r := &Report{}
	for _, rate := range []float64{2, 9, 1} {
		for _, res := range []Result{{Layer: "disks", Name: "d"}, {Layer: Files, Name: "f", System: "x"}, {Layer: Files, Name: "g", System: "x"}, {Layer: Files, Name: "f", System: "y"}} {
			res.Rate, res.Ops = rate, int64(rate)
			r.Add(res)
		}
	}
	for i, want := range []Result{{Name: "d", Ops: 9}, {Name: "f", System: "x", Ops: 2}, {Name: "f", System: "y", Ops: 2}, {Name: "g", System: "x", Ops: 2}} {
		if got := r.Results[i]; got.Name != want.Name || got.System != want.System || got.Ops != want.Ops || !slices.Equal(got.Rates, []float64{2, 9, 1}) {
			t.Errorf("result %d: %+v", i, got)
		}
	}
}

func TestACeilingIsNeverBelowItsResult(t *testing.T) {
	r := reportOf("rfs", map[string][]float64{EasyWrite: {61}, EasyRead: {101}})
	for i := range r.Results {
		r.Results[i].Ceiling = &Ceiling{"the network", 100}
	}
	r.Finish()
	if r.Verdict[0].Text != "Writes reach 61 B/s, 61% of what the network can give." || r.Verdict[1].Text != "Reads reach 101 B/s." || !strings.Contains(r.Notes[0], EasyRead) {
		t.Errorf("%+v; %q", r.Verdict, r.Notes)
	}
}

func TestCompare(t *testing.T) {
	before := reportOf("rfs", map[string][]float64{EasyWrite: {100, 101, 99}, EasyRead: {100, 130, 80}, "find": {100, 100, 100}, "once": {100}})
	after := reportOf("other", map[string][]float64{EasyWrite: {88, 89, 90}, EasyRead: {70, 71, 72}, "find": {104, 104, 104}, "once": {130}})
	after.Verdict = []Finding{{Disk, "s1/a", "Disk s1/a is slow."}}
	path := filepath.Join(t.TempDir(), "after.json")
	b, _ := json.Marshal(after)
	os.WriteFile(path, append([]byte("\ufeff"), b...), 0o644)
	after, err := Load(path)
	if err != nil {
		t.Fatal(err)
	}
	c := Compare(before, after)
	var beyond []string
	for _, x := range c.Changes {
		if x.Beyond {
			beyond = append(beyond, x.Phase)
		}
	}
	if len(c.Changes) != 4 || !slices.Equal(beyond, []string{EasyWrite}) || !slices.Equal(c.Notes, []string{"New: Disk s1/a is slow."}) {
		t.Errorf("%+v", c)
	}
	for _, text := range []string{"", "[]", `{"results": [{}]}`, "layer,name"} {
		os.WriteFile(path, []byte(text), 0o644)
		if _, err := Load(path); cli.ExitCode(err) != cli.ExitUsage {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestNamesStayText(t *testing.T) {
	const name = `<script>alert(1)</script>,"`
	r := reportOf(name, map[string][]float64{EasyWrite: {1000}})
	r.Systems = append(r.Systems, System{Name: "other"})
	r.Add(Result{Layer: Scaling, Name: EasyWrite, System: name, Nodes: 1, Rate: 5})
	r.Add(Result{Layer: Scaling, Name: EasyWrite, System: name, Nodes: 2, Rate: 9})
	r.Peers = []Peers{{Kind: Disk, In: "writes", Parts: []Part{{Name: name, Rate: 1}, {Name: "b", Rate: 10}, {Name: "c", Error: name}}}}
	r.Finish()
	var page, lines strings.Builder
	if err := r.Page(&page); err != nil {
		t.Fatal(err)
	}
	for _, bad := range []string{"<script", "http", "NaN", "Inf", "ZgotmplZ"} {
		if strings.Contains(strings.Replace(page.String(), "http-equiv", "", 1), bad) {
			t.Errorf("the page has %q", bad)
		}
	}
	for _, want := range []string{"Rates over time", "Scaling", "Latencies", `<i class="h0" role`, "10.0 times slower", "could not be measured"} {
		if !strings.Contains(page.String(), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
	r.CSV(&lines)
	if rows, err := csv.NewReader(strings.NewReader(lines.String())).ReadAll(); err != nil || len(rows) != 4 || rows[1][3] != name {
		t.Errorf("%q, %v", rows, err)
	}
}
