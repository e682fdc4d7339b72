package mountd

import (
	"context"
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
		}, func() { returned = append(returned, n) })
		if !slices.Equal(returned, []int{2, 5}) {
			t.Errorf("memory went back in the periods %v", returned)
		}
	})
}
