package server

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/observe/lag"
	"rfs/transport/wire"
)

// measured runs a round in which all nodes take connections, and returns how many paths it measures. They are well.
func (ps *Paths) measured() int {
	time.Sleep(lag.Round / 2)
	all, _ := ps.beginRound()
	for i := range all {
		all[i].isOpen = true
	}
	toMeasure := ps.endRound(all)
	for _, x := range toMeasure {
		ps.endMeasuring(x.live, lag.Report{})
	}
	return len(toMeasure)
}

func TestWhichCallsGetAPathMeasured(t *testing.T) {
	node := rfs.NodeID{1}
	call := func(ps *Paths, op wire.Op, flags uint8) (end func()) {
		due := dueOf(op, wire.AppendCommon(nil, &wire.Common{Flags: flags}))
		ps.begin(node, rfs.TargetID{1}, due)
		return func() { ps.end(node, due, nil) }
	}
	for name, x := range map[string]struct {
		calls func(ps *Paths)
		want  int
	}{
		"a quick call": {func(ps *Paths) { call(ps, wire.OpRead, 0)() }, 0},
		"a SYNC":       {func(ps *Paths) { call(ps, wire.OpSync, 0) }, 1},
		"a lazy SYNC":  {func(ps *Paths) { call(ps, wire.OpSync, wire.FlagLater) }, 0},
		"a late call beside a quick one": {func(ps *Paths) {
			call(ps, wire.OpPrepare, 0)
			call(ps, wire.OpRead, 0)()
		}, 1},
		"a late call just after a measurement": {func(ps *Paths) {
			call(ps, wire.OpRead, 0)
			for ps.measured() == 0 {
			}
			call(ps, wire.OpRead, 0)
		}, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			ps, n := new(Paths), 0
			x.calls(ps)
			for range 8 {
				n += ps.measured()
			}
			if n != x.want {
				t.Errorf("%s: %d measurements, want %d", name, n, x.want)
			}
		})
	}
}

// BenchmarkPaths is what a call between servers pays for being watched, while 64 others wait.
func BenchmarkPaths(b *testing.B) {
	var ps Paths
	for range 64 {
		ps.begin(rfs.NodeID{1}, rfs.TargetID{1}, dueOf(wire.OpRead, nil))
	}
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			due := dueOf(wire.OpRead, nil)
			ps.begin(rfs.NodeID{1}, rfs.TargetID{1}, due)
			ps.end(rfs.NodeID{1}, due, nil)
		}
	})
}
