package admin

import (
	"strings"
	"testing"

	"rfs/raftmeta/attr"
)

func TestAdviceOnFlows(t *testing.T) {
	const m, g = 1 << 20, 1 << 30
	for name, c := range map[string]struct {
		flow            attr.Flow
		finding, remedy string
	}{
		"streams":         {flow: attr.Flow{Reads: 2048, Read: 2 * g, Fetched: 3 * g, Writes: 1024, Written: g, Stored: g}},
		"little waste":    {flow: attr.Flow{Reads: 1, Read: 1, Fetched: m, Writes: 1, Written: 1, Stored: 4096}},
		"a warmed cache":  {flow: attr.Flow{Fetched: g}},
		"temporary files": {flow: attr.Flow{Reads: m, Read: 50 * g, Fetched: 50 * g, Writes: m, Written: 50 * g, Stored: 50 * g}},
		"tiny reads":      {attr.Flow{Reads: m, Read: 16 * m, Fetched: 4 * g}, "fetches 256 times", "in one call"},
		"headers":         {attr.Flow{Reads: 1024, Read: 8 * m, Fetched: 128 * m}, "fetches 16 times", "read ahead"},
		"epochs":          {attr.Flow{Reads: m, Read: 50 * g, Fetched: 50 * g}, "its data 50 times", "rfs job broadcast 7 "},
		"a synced log":    {attr.Flow{Writes: m, Written: 64 * m, Stored: 4 * g}, "stores 64 times", "less often"},
		"scattered":       {attr.Flow{Writes: 256, Written: m, Stored: g}, "stores 1024 times", "in order"},
	} {
		advice := strings.Join(flowLines(&attr.JobSpace{Job: "7", Used: attr.Quota{Bytes: g}, Flow: c.flow})[2:], "\n")
		if (advice == "") != (c.finding == "") || !strings.Contains(advice, c.finding) || !strings.Contains(advice, c.remedy) {
			t.Errorf("%s: %q, want %q and %q", name, advice, c.finding, c.remedy)
		}
	}
}
