package state

import (
	"fmt"
	"runtime"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// BenchmarkCrowdedQuota reserves bytes and makes files in an account in which many sessions have reservations.
func BenchmarkCrowdedQuota(b *testing.B) {
	for _, sessions := range []int{10, 10_000} {
		f := newFS(b)
		f.run("mkdir q")
		f.quota("q", attr.Quota{Bytes: 1 << 50, Files: 1 << 40})
		dir := f.ino("q")
		for range sessions {
			f.want(f.reserve(f.session(), dir, 1), wire.StatusOK)
		}
		b.Run(fmt.Sprint("reserve/sessions=", sessions), func(b *testing.B) {
			for b.Loop() {
				f.want(f.reserve(f.id, dir, 1), wire.StatusOK)
			}
		})
		b.Run(fmt.Sprint("create/sessions=", sessions), func(b *testing.B) {
			for b.Loop() {
				op := &metapb.Create{Parent: dir, Name: fmt.Append(nil, f.seq), Mode: 0o644}
				f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: op}}), wire.StatusOK)
			}
		})
	}
}

// BenchmarkCrowdedList lists 1 000 sessions that have a million files open.
func BenchmarkCrowdedList(b *testing.B) {
	const sessions, files = 1000, 1000
	heap := func() float64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return float64(m.HeapAlloc)
	}
	f, before := newFS(b), heap()
	for i := range sessions {
		id := f.session()
		for n := range files {
			f.s.grants.addOpen(rfs.InodeID(100+i*files+n), id, &open{writers: 1})
		}
	}
	used := heap() - before
	for b.Loop() {
		f.s.SessionInfos()
	}
	b.ReportMetric(used/sessions/files, "B/grant")
}
