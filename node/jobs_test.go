package node

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs/raftmeta/attr"
)

// The metrics of the metadata leader have the counts of a mount once, whichever way its calls took.
func TestMetricsHaveJobs(t *testing.T) { synctest.Test(t, testMetricsHaveJobs) }

func testMetricsHaveJobs(t *testing.T) {
	d := startDev(t, small)
	c, err := d.Connect()
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	}()
	if _, err := c.Meta.CreateJob(t.Context(), attr.JobSpec{Name: "4711", UID: 7}); err != nil {
		t.Fatal(err)
	}
	fs, _, err := c.JobFiles(t.Context(), "4711")
	if err != nil {
		t.Fatal(err)
	}
	c.Meta.CountBy(func() []attr.OpCount {
		return []attr.OpCount{{UID: 7, Op: "read", Calls: 2, Bytes: 100, Time: time.Second}, {UID: 7, Op: "read", Way: "ring", Calls: 1, Bytes: 200, Time: time.Second}}
	})
	leader := leading(t, d)
	waitFor(t, "the leader has heard of it", func() bool { return measured(leader)["rfs_job_requests_total 4711 7 read"] > 0 })
	if err := fs.Close(t.Context()); err != nil {
		t.Error(err)
	}
	m := measured(leader)
	if m["rfs_job_requests_total 4711 7 read"] != 3 || m["rfs_job_bytes_total 4711 7 read"] != 300 || m["rfs_job_seconds_total 4711 7 read"] != 2 {
		t.Errorf("metrics: %v", m)
	}
	if m["rfs_way_bytes_total fuse read"] != 100 || m["rfs_way_bytes_total ring read"] != 200 || m["rfs_way_bytes_total ring write"] != 0 {
		t.Errorf("ways: %v", m)
	}
	for _, r := range d.replicas {
		if m := measured(r); r != leader && m["rfs_job_requests_total 4711 7 read"] != 0 {
			t.Errorf("a replica that does not lead has %v", m)
		}
	}
}
