package bench

import (
	"strings"
	"testing"
	"time"
)

func TestTheTableShowsTheMedianRound(t *testing.T) {
	for want, rates := range map[string][]int64{" 300 /s": {9000, 100, 300}, " 400 /s": {300, 9000, 100, 500}, " 7 /s": {7}} {
		var rounds []Measurement
		for _, ops := range rates {
			rounds = append(rounds, Measurement{Job: "stat", System: "rfs", Work: Work{Ops: ops, Time: time.Second}})
		}
		var table strings.Builder
		if MountTable(&table, rounds); !strings.Contains(table.String(), want) {
			t.Errorf("rounds of %v a second: want%s in\n%s", rates, want, &table)
		}
	}
}
