package mountd

import (
	"context"
	"runtime/metrics"
	"slices"
	"testing"
	"testing/synctest"

	"rfs/raftmeta/attr"
)

func TestAMountReturnsMemoryOnceAfterEachUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		work := []attr.OpCount{{Calls: idleCalls}, {Calls: 3}, {}, {Calls: 1, Bytes: idleBytes}, {}, {}}
		var returned []int
		n := 0
		whenIdle(ctx, func() []attr.OpCount {
			if n++; n == len(work) {
				stop()
			}
			return work[:n]
		}, func(first bool) {
			if first {
				returned = append(returned, n)
			}
		})
		if !slices.Equal(returned, []int{2, 5}) {
			t.Errorf("memory went back in the periods %v", returned)
		}
	})
}

var garbage []byte

func TestGrowthEndsThePauseOfTheCollector(t *testing.T) {
	settings := func() [2]uint64 {
		all := []metrics.Sample{{Name: "/gc/gogc:percent"}, {Name: "/gc/gomemlimit:bytes"}}
		metrics.Read(all)
		return [2]uint64{all[0].Value.Uint64(), all[1].Value.Uint64()}
	}
	before := settings()
	pauseCollector()
	pauseCollector()
	for collectorPaused.Load() {
		garbage = make([]byte, 64<<10)
	}
	if got := settings(); got != before {
		t.Errorf("the settings are %v, and were %v", got, before)
	}
}
