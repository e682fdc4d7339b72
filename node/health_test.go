package node

import (
	"context"
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"rfs/node/health"
)

// healthz asks a daemon for its health, as text and as JSON.
func healthz(t *testing.T, d *Daemon) (code int, text string, rep healthReport) {
	t.Helper()
	w := httptest.NewRecorder()
	d.serveHealth(w, httptest.NewRequest("GET", "/healthz", nil))
	j := httptest.NewRecorder()
	d.serveHealth(j, httptest.NewRequest("GET", "/healthz?format=json", nil))
	if err := json.Unmarshal(j.Body.Bytes(), &rep); err != nil {
		t.Fatalf("%v: %s", err, j.Body)
	}
	return w.Code, w.Body.String(), rep
}

// measured returns the daemon's metrics, like `rfs_target_up 1a2b3c4d`.
func measured(d *Daemon) map[string]float64 {
	out := map[string]float64{}
	d.measure(func(name string, v float64, labels ...string) { out[name+" "+strings.Join(labels, " ")] += v })
	return out
}

// leading returns the daemon whose metadata replica leads.
func leading(t *testing.T, d *DevCluster) (leader *Daemon) {
	waitFor(t, "a replica leads", func() bool {
		for _, r := range d.replicas {
			if r != nil && r.replica.Load().Stats().Leads {
				leader = r
			}
		}
		return leader != nil
	})
	return leader
}

// A disk hangs, and later the majority of the metadata replicas is gone. The daemon of the disk, the other daemons, and
// the metrics say so at once, in the words of an admin.
func TestDaemonsSayWhatIsWrong(t *testing.T) {
	t.Parallel() // in real time: requests wait for mutexes, and a bubble's time would stand still
	o, disk := simulated(small, 500*time.Millisecond)
	d := startDev(t, o)
	waitSynced(t, d)
	broken := d.Target(0)
	waitFor(t, "the daemon has the newest map, and no problem", func() bool {
		code, text, rep := healthz(t, broken)
		return code == 200 && text == "ok\n" && rep.OK && len(rep.Problems) == 0
	})
	label := broken.bays[0].id.Load().String()[:8]
	waitFor(t, "the leader measures a healthy cluster", func() bool {
		m := measured(leading(t, d))
		return m["rfs_target_info "+label+" node1/t0 node1"] == 1 && m["rfs_pool_slots default all"] > 0 && m["rfs_problems critical"] == 0
	})

	answer := disk.Hang()
	defer answer()
	writeRandom(t, connectFS(t, d), "/one", 3<<20)
	waitFor(t, "the leader reports the target", func() bool { return measured(leading(t, d))["rfs_problem target_down warning node1/t0"] == 1 })
	waitFor(t, "the daemon notices its disk", func() bool { _, why := broken.bays[0].outage(); return why != nil })
	code, text, rep := healthz(t, broken)
	if code != 503 || !strings.HasPrefix(text, "target node1/t0 ") || !strings.Contains(text, "has not answered") || rep.OK || rep.Node != "node1" {
		t.Errorf("a daemon whose disk hangs: %d %q %+v", code, text, rep)
	}
	if m := measured(broken); m["rfs_problem target_down warning node1/t0"] != 1 || m["rfs_target_up "+label] != 0 {
		t.Errorf("metrics of a daemon whose disk hangs: %v", m)
	}
	waitFor(t, "the daemon of a healthy disk has no problem", func() bool { code, _, _ := healthz(t, d.Target(1)); return code == 200 })
	answer()
	waitSynced(t, d)

	for i := range 2 {
		if err := d.StopMeta(i); err != nil {
			t.Fatal(err)
		}
	}
	defer func() { // the client ends its session
		for i := range 2 {
			if err := d.StartMeta(context.Background(), i); err != nil {
				t.Error(err)
			}
		}
	}()
	has := func(d *Daemon, name string) bool {
		_, _, rep := healthz(t, d)
		for _, p := range rep.Problems {
			if p.Name == name {
				return p.Severity == health.Critical && !rep.OK
			}
		}
		return false
	}
	waitFor(t, "the last replica misses the leader", func() bool { return has(d.replicas[2], "no_leader") })
	waitFor(t, "a storage daemon misses the metadata service", func() bool { return has(d.Target(1), "metadata_silent") })
	waitFor(t, "the last replica measures that nobody leads", func() bool { return measured(d.replicas[2])["rfs_problem no_leader critical metadata"] == 1 })
}
