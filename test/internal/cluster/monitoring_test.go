package cluster

import (
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs/mount/mounttest"
	"rfs/node/health"
)

// get returns the answer of a daemon's HTTP endpoint.
func get(t *testing.T, host, path string) (code int, body string) {
	t.Helper()
	c := http.Client{Timeout: 10 * time.Second}
	r, err := c.Get("http://" + host + ":7441" + path)
	mounttest.Check(t, err)
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	mounttest.Check(t, err)
	return r.StatusCode, string(b)
}

// problems returns the problems that `rfs status` shows, like "warning target_down store1/target", and its exit code.
func problems(t *testing.T) (found []string, ok bool) {
	t.Helper()
	out, err := try(t, ".", "rfs", "status", "--json", "--timeout", "10s")
	var st struct{ Problems []health.Problem }
	text, _, _ := strings.Cut(out[max(strings.Index(out, "{"), 0):], "\n}")
	mounttest.Check(t, json.Unmarshal([]byte(text+"\n}"), &st))
	for _, p := range st.Problems {
		found = append(found, string(p.Severity)+" "+p.Name+" "+p.Subject)
	}
	return found, err == nil
}

// A storage node dies, then two metadata replicas. `rfs status`, /healthz and the metrics agree on what is wrong.
func TestWhatMonitoringSees(t *testing.T) {
	m := start(t)
	says := func(want string) {
		t.Helper()
		mounttest.Eventually(t, "rfs status says "+want, func() bool { found, _ := problems(t); return slices.Contains(found, want) })
	}
	measures := func(want string) {
		t.Helper()
		mounttest.Eventually(t, "a metadata daemon measures "+want, func() bool {
			for _, host := range []string{"10.77.0.11", "10.77.0.12", "10.77.0.13"} {
				if r, err := http.Get("http://" + host + ":7441/metrics"); err == nil {
					b, _ := io.ReadAll(r.Body)
					r.Body.Close()
					if strings.Contains(string(b), want+" 1\n") {
						return true
					}
				}
			}
			return false
		})
	}
	m.do("kill", "store1")
	says("warning target_down 10.77.0.21/target")
	measures(`rfs_problem{name="target_down",severity="warning",subject="10.77.0.21/target"}`)
	mounttest.Eventually(t, "a daemon is healthy although another one is down", func() bool {
		code, body := get(t, "10.77.0.22", "/healthz") // it fails while a heartbeat is late
		return code == http.StatusOK && body == "ok\n"
	})
	m.restart("store1")

	l := m.leader()
	var dead []string
	for _, n := range []string{"1", "2", "3"} {
		if l.Addr.Address != "10.77.0.1"+n+":7440" || len(dead) == 2 {
			dead = append(dead, n)
		}
	}
	m.do("kill", "meta"+dead[0])
	says("warning replica_down 10.77.0.1" + dead[0] + ":7440")
	measures(`rfs_problem{name="replica_down",severity="warning",subject="10.77.0.1` + dead[0] + `:7440"}`)
	m.do("kill", "meta"+dead[1])
	says("critical no_leader metadata")
	if _, ok := problems(t); ok {
		t.Error("rfs status succeeds without a leader")
	}
	host, _, _ := strings.Cut(l.Addr.Address, ":")
	for _, at := range []string{host, "10.77.0.22"} {
		mounttest.Eventually(t, at+" says that the metadata service is gone", func() bool {
			code, body := get(t, at, "/healthz")
			return code == http.StatusServiceUnavailable && strings.Contains(body, "metadata")
		})
	}
	m.restart("meta"+dead[0], "meta"+dead[1])
	mounttest.Eventually(t, "no problem is left", func() bool { found, ok := problems(t); return ok && len(found) == 0 })
}
