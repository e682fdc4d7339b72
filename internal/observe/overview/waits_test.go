package overview

import (
	"fmt"
	"math"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
)

func TestWhoWaitsBecauseOfWhom(t *testing.T) {
	storm, quiet := fair.Key{User: fair.User(70001), Job: fair.Job("storm")}, fair.Key{User: fair.User(70002)}
	each := fair.Report([]fair.Wait{
		{Key: storm, Behind: storm, Rate: 100, Load: 50}, {Key: quiet, Behind: storm, Rate: 10, Load: 0.02},
		{Key: quiet, Behind: quiet, Rate: 1, Load: math.NaN()},
	})
	targets := append(fair.Report([]fair.Wait{{Behind: fair.Key{Job: 255}, Rate: 1, Load: 1}}), "torn"...)
	o := Overview{Nodes: []Node{{}}, Replicas: []attr.ReplicaStatus{{Waits: each}, {Waits: each, TargetWaits: targets}, {}}}
	o.addWaits([]attr.JobLoad{{Job: "storm"}})
	o.nameUsers(t.Context())
	var got []string
	for _, w := range o.Waits {
		got = append(got, fmt.Sprintf("%s %v %s %v %s", w.At, w.Who, w.Cause(), w.Rate, w.MeanText()))
	}
	if !slices.Equal(got, []string{
		"metadata 70002 70001/storm 20 2.0 ms", "metadata 70001/storm itself 200 500.0 ms",
		"targets unnamed #000000ff 1 1000.0 ms",
	}) {
		t.Errorf("%q", got)
	}
	for _, names := range []bool{false, true} {
		w := httptest.NewRecorder()
		Page{Overview: o, Names: names}.ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		for text, want := range map[string]bool{"500.0 ms": true, "storm": names, "70002": names, "user 2/job 1": !names} {
			if strings.Contains(w.Body.String(), text) != want {
				t.Errorf("with names %v, the page has %q: %v", names, text, !want)
			}
		}
	}
}
