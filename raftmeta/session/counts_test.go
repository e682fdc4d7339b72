package session

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// Reports have what is new. One that was not answered comes again, unchanged and with its number.
func TestReports(t *testing.T) {
	var n counted
	if r, _, _ := n.next(); r != nil {
		t.Errorf("a client without a mount reports %v", r)
	}
	sums := []attr.OpCount{{UID: 7, Op: "read", Calls: 3, Bytes: 300, Time: time.Second}, {UID: 7, Op: "open", Calls: 1}}
	n.sums = func() []attr.OpCount { return sums }
	first, _, number := n.next()
	if len(first) != 2 || first[0].GetCalls() != 3 || first[0].GetBytes() != 300 || first[0].GetTime() != 1e9 {
		t.Errorf("first: %v", first)
	}
	sums[0] = attr.OpCount{UID: 7, Op: "read", Calls: 5, Bytes: 450, Time: 3 * time.Second}
	if r, _, same := n.next(); same != number || len(r) != 2 || r[0] != first[0] {
		t.Errorf("again: %v, number %d after %d", r, same, number)
	}
	n.answered(number)
	r, _, next := n.next()
	if next <= number || len(r) != 1 || r[0].GetCalls() != 2 || r[0].GetBytes() != 150 || r[0].GetTime() != 2e9 {
		t.Errorf("next: %v, number %d after %d", r, next, number)
	}
	n.answered(number) // late
	if r, _, _ := n.next(); len(r) != 1 {
		t.Errorf("an old answer ended a report: %v", r)
	}
	n.answered(next)
	if r, _, _ := n.next(); len(r) > 0 {
		t.Errorf("nothing is new: %v", r)
	}

	sums = make([]attr.OpCount, 3*maxCounts/2)
	for i := range sums {
		sums[i] = attr.OpCount{UID: uint32(i), Op: "write", Calls: 1}
	}
	for _, want := range []int{maxCounts, maxCounts / 2, 0} {
		r, _, number := n.next()
		if len(r) != want {
			t.Errorf("%d counts, want %d", len(r), want)
		}
		n.answered(number)
	}
}

// The poll of a busy session nearly always carries a report. What has happened since is reported at the end, too.
func TestASessionReportsAllAtItsEnd(t *testing.T) {
	for _, election := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			c := began(t, 3, nil)
			cl, calls := c.session(attr.Events{}), new(atomic.Uint64)
			metatest.Must[*placement.Map](t)(cl.RefreshMap(c.Ctx()))
			counted := func() (n uint64) {
				for _, l := range metatest.Must[[]attr.JobLoad](t)(cl.TopJobs(c.Ctx(), 0)) {
					n += l.Calls
				}
				return n
			}
			calls.Store(3)
			cl.CountBy(func() []attr.OpCount { return []attr.OpCount{{UID: 5, Op: "write", Calls: calls.Load()}} })
			c.Eventually("first report", func() bool { return counted() == 3 })
			if calls.Add(4); election {
				c.Stop(c.Leader())
			}
			metatest.OK(t, cl.CloseSession(c.Ctx()))
			if got := counted(); got != 7 && (!election || got != 4) { // the first report may have ended with its leader
				t.Errorf("election %v: the leader has counted %d of 7 calls", election, got)
			}
		})
	}
}
