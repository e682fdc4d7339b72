package replica

import (
	"testing"
	"time"

	"rfs/raftmeta/metapb"
)

func TestHistory(t *testing.T) {
	began := time.Unix(1e9, 0)
	h := history{began: began}
	at := func(seconds int) time.Time { return began.Add(time.Duration(seconds) * time.Second) }
	h.add([]*metapb.OpCount{{Op: "write", Calls: 40, Bytes: 4000, Time: 8e9}, {Op: "read", Calls: 4, Bytes: 400}, {Op: "readdir", Bytes: 99}}, 4*time.Second, at(13))
	if all := h.until(at(22)); len(all) != 1 {
		t.Errorf("%d periods before all clients have reported the second", len(all))
	}
	all := h.until(at(33))
	if len(all) != 3 {
		t.Fatalf("%d periods in 30 s", len(all))
	}
	for i, want := range [][4]float64{{11, 100, 1000, 2}, {33, 300, 3000, 6}, {}} {
		if p := all[i]; [...]float64{p.Calls, p.Read, p.Written, p.Seconds} != want || p.End != at(10*i+10).UnixNano() {
			t.Errorf("period %d is %v, want %v", i, p, want)
		}
	}
	all = h.until(at(3635))
	for _, p := range all {
		if p.Calls != 0 {
			t.Errorf("an hour later there still is %v", p)
		}
	}
	if len(all) != int(periods)-1 {
		t.Errorf("%d periods in an hour", len(all))
	}
}
