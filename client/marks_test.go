package client

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client/internal/targettest"
	"rfs/internal/tree/merkle"
	"rfs/transport/wire"
)

// A leaf without a mark is read by this hash and by the next. So a parity target that fails for a moment must cost no
// mark, and one that fails for good must not stop the hash.
func TestMarksWhenAParityTargetFails(t *testing.T) {
	refuse := func(st wire.Status, times int) func(*targettest.Target) {
		return func(s *targettest.Target) {
			s.Answer(func(op wire.Op, _ wire.Common, _ []byte) (wire.Status, []byte, bool) {
				if op == wire.OpList {
					times--
				}
				return st, nil, op == wire.OpList && times >= 0
			})
		}
	}
	stall := func(s *targettest.Target) {
		s.Take(wire.OpList, time.Hour)
		time.AfterFunc(time.Second, func() { s.Take(wire.OpList, 0) })
	}
	for name, tt := range map[string]struct {
		fault func(*targettest.Target)
		known bool
	}{
		"stalled once":     {stall, true},
		"unavailable once": {refuse(wire.StatusUnavailable, 1), true},
		"newer map":        {refuse(wire.StatusStaleEpoch, 1), true},
		"broken disk":      {refuse(wire.StatusIO, 1000), false},
		"silent":           {func(s *targettest.Target) { s.Mu.Lock(); s.Silent = true; s.Mu.Unlock() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newModel(t, 2, 1, merkle.LeafSize/2, 16<<10, 3)
				f := create(t, c.client(Config{}), "f")
				defer c.Heal()
				if err := f.Truncate(t.Context(), merkle.LeafSize); err != nil {
					t.Fatal(err)
				}
				want, err := f.LeafMarks(t.Context(), 0)
				if err != nil || want[0] == 0 {
					t.Fatalf("marks %x, %v", want, err)
				}
				if !tt.known {
					clear(want)
				}
				_, parity := c.Member(f.Layout(), 0, 2)
				tt.fault(parity)
				if got, err := f.LeafMarks(t.Context(), 0); err != nil || !slices.Equal(got, want) {
					t.Errorf("marks %x, %v, want %x", got, err, want)
				}
			})
		})
	}
}
