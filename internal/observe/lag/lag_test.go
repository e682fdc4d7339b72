package lag

import (
	"testing"
	"time"

	"rfs"
)

func TestCompare(t *testing.T) {
	at := func(node byte, ms, age int64) Sample {
		return Sample{rfs.NewUUID(), rfs.NodeID{node}, time.Duration(ms) * time.Millisecond, age}
	}
	for name, x := range map[string]struct {
		all                []Sample
		reports, standsOut int
	}{
		"a short wait":          {[]Sample{at(1, 200, 0), at(2, 1, 0)}, 0, 0},
		"an old wait":           {[]Sample{at(1, 900, 1), at(2, 1, 0)}, 0, 0},
		"all disks of a node":   {[]Sample{at(1, 900, 0), at(1, 900, 0), at(1, 900, 0), at(2, 1, 7)}, 3, 3},
		"the only node":         {[]Sample{at(1, 900, 0), at(1, 1, 0)}, 1, 1},
		"all have become busy":  {[]Sample{at(1, 900, 0), at(2, 800, 0), at(3, 700, 0), at(4, 1, 5), at(5, 1, 5), at(6, 1, 5)}, 0, 0},
		"the client's own link": {[]Sample{at(1, 6000, 0), at(2, 7000, 0)}, 2, 0},
	} {
		got, out := Compare(x.all), 0
		for _, r := range got {
			if r.standsOut() {
				out++
			}
		}
		if len(got) != x.reports || out != x.standsOut {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestAFindingNeedsRepeatedReports(t *testing.T) {
	var b Board
	now := time.Now()
	for i, x := range []struct {
		reports bool
		found   int
	}{{true, 0}, {false, 0}, {true, 1}, {false, 1}, {false, 1}, {false, 0}, {true, 0}} {
		if now = now.Add(Round); x.reports {
			b.Add("node1", rfs.NodeID{1}, Report{Wait: time.Second}, now)
		}
		if got := b.Findings(2*Round, now, func(rfs.TargetID) bool { return true }); len(got) != x.found {
			t.Errorf("round %d: %+v", i, got)
		}
	}
}
