package overview

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"rfs/raftmeta/attr"
)

func TestWatchShowsTheLastSecond(t *testing.T) {
	load := func(job string, calls uint64, average float64) attr.JobLoad {
		return attr.JobLoad{Job: job, OpCount: attr.OpCount{Op: "lookup", Calls: calls}, CallRate: average}
	}
	var w Watch
	for _, step := range []struct {
		what    string
		ms      int64
		clients uint64
		loads   []attr.JobLoad
		want    string
	}{
		{"the first answer has averages", 0, 2, []attr.JobLoad{load("a", 5000, 100)}, "a 100 "},
		{"a job ends, and one begins", 1000, 2, []attr.JobLoad{load("a", 5000, 82), load("b", 9000, 1630)}, "a 0 b 9000 "},
		{"an answer comes too soon", 1200, 2, []attr.JobLoad{load("a", 5001, 80)}, "a 0 b 9000 "},
		{"an idle job with old sums wakes up", 2000, 2, []attr.JobLoad{load("b", 18000, 2960), load("c", 1e9, 100)}, "b 9000 c 500 "},
		{"many clients have not reported yet", 3000, 10_000, []attr.JobLoad{load("b", 18000, 2400)}, "b 9000 c 500 "},
		{"a new leader", 4000, 2, []attr.JobLoad{load("b", 8000, 1450)}, "b 4000 "},
	} {
		got := ""
		for _, x := range w.recent(step.loads, step.clients, time.UnixMilli(step.ms)) {
			got += fmt.Sprintf("%s %.0f ", x.Job, x.CallRate)
		}
		if got != step.want {
			t.Errorf("%s: %s; want %s", step.what, got, step.want)
		}
	}
}

func TestManySmallJobsOutweighALargeOne(t *testing.T) {
	jobs := []Job{{Name: "large", UID: 1, Clients: 64, Rates: Rates{Load: 50}}, {UID: 2, Clients: 900, Rates: Rates{Load: 3}}}
	for i := range 100 {
		jobs = append(jobs, Job{Name: fmt.Sprint("small", i), UID: 2, Clients: 1, Rates: Rates{Load: 1, Ops: map[string]float64{"open": 10}}})
	}
	var got []string
	for _, l := range ByUser(jobs, func(r Rates) float64 { return r.Load }) {
		got = append(got, fmt.Sprintf("%d:%s jobs %d, clients %d, load %v %s", l.UID, l.Name, l.Jobs, l.Clients, l.Load, l.Busiest()))
	}
	const want = "2: jobs 101, clients 100, load 103 open 1000/s|2: jobs 0, clients 0, load 3 |2:small0 jobs 0, clients 1, load 1 open 10/s|" +
		"2:small1 jobs 0, clients 1, load 1 open 10/s|1:large jobs 1, clients 64, load 50 "
	if strings.Join(got, "|") != want {
		t.Errorf("%q", got)
	}
}
