package overview

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"html"
	"math"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"rfs/node/health"
	"rfs/raftmeta/attr"
)

var shots = flag.String("shots", "", "write a screenshot of each page into this directory")

// markup is a name that would be elements if the page did not keep it text.
const markup = `<img src=x onerror="document.title=1"><b>&amp;` + "\x1b[2J"

// largePage returns the page of 100 nodes with 10 targets each, in a rebuild.
func largePage() Page {
	p := Page{Node: "node1", Names: true, Links: []Link{{"rdma", 2140, ""}, {"tcp", 3, "the peer has no device"}}}
	p.Time, p.Clients, p.Inodes, p.Rebuild = time.Unix(1.8e9, 0), 1000, 12_345_678, attr.Rebuild{Left: 830, Moving: 120, TimeLeft: 47 * time.Minute}
	p.Replicas = []attr.ReplicaStatus{{Role: "leader"}, {Role: "follower"}, {Err: errors.New("refused")}}
	for n := range 100 {
		node := Node{Name: fmt.Sprint("node", n+1)}
		for i := range 10 {
			t := Target{Name: fmt.Sprint(node.Name, "/nvme", i), State: "up", Capacity: 1 << 43, Used: int64(40+(n*7+i*13)%52) << 43 / 100}
			if state := map[int]string{16: "down", 40: "syncing", 71: "up, draining"}[n]; state != "" {
				t.State = state
			}
			if t.State == "down" {
				p.Problems = append(p.Problems, health.Problem{Severity: health.Warning, Text: "target " + t.Name + " is down", Remedy: "see its log", Command: "journalctl -u rfsd"})
			}
			node.Targets = append(node.Targets, t)
		}
		p.Nodes = append(p.Nodes, node)
	}
	for i := range 359 {
		x := 1.1 + math.Sin(float64(i)/20)
		p.History = append(p.History, attr.Period{Calls: 1e6 * x, Read: 1e11 * x, Written: 3e11 * float64(i/20%2), Seconds: 900 * x * x})
	}
	p.Jobs = []Job{{Name: "4711", User: "ada", Clients: 512, Load: 880, Calls: 2e5, Written: 3e10, Ops: map[string]float64{"write": 3e4, "lookup": 1e5}}, {Name: markup, User: "ada"}}
	p.Problems = append(p.Problems, health.Problem{Severity: health.Info, Name: "job_ends", Subject: "4711", Text: "the space of job 4711 ends", Command: "rfs job extend 4711"},
		health.Problem{Severity: health.Info, Name: "quota_nearly_full", Subject: "user 1000", Text: "the quota of user 1000", Command: "rfs quota ls --user 1000"})
	return p
}

func textOf(p Page) string {
	w := httptest.NewRecorder()
	p.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
	return w.Body.String()
}

func TestNamesNeedPermission(t *testing.T) {
	p := largePage()
	p.Clients = 7
	open := p
	p.Names = false
	hidden := textOf(p)
	for _, name := range []string{"4711", "ada<", "user 1000", "onerror"} {
		if strings.Contains(hidden, name) || !strings.Contains(strings.ReplaceAll(textOf(open), "ada\n", "ada<"), name) {
			t.Errorf("the page has %q without permission, or lacks it with", name)
		}
	}
	if !strings.Contains(hidden, "job 2") || !strings.Contains(hidden, "lookup 100000/s") {
		t.Error("the page without names lacks the jobs")
	}
}

func TestPageWithoutALeader(t *testing.T) {
	text := textOf(Page{Node: "node1", Err: errors.New("no metadata replica leads")})
	if !strings.Contains(text, "<title>rfs: warning") || !strings.Contains(text, "no metadata replica leads") || !strings.HasSuffix(text, "</html>\n") {
		t.Error(text)
	}
}

// probe loads the page into frames of several kinds, and writes what the browser has made of it into its own body.
const probe = `<!doctype html><body>
<iframe src=/page style="width:1280px;height:900px;color-scheme:light"></iframe>
<iframe src=/page style="width:1280px;height:900px;color-scheme:dark"></iframe>
<iframe src=/page style="width:360px;height:700px;color-scheme:light"></iframe>
<script>onload = () => document.body.textContent = JSON.stringify([...document.querySelectorAll("iframe")].map(f => {
  const d = f.contentDocument, style = e => f.contentWindow.getComputedStyle(e), all = s => [...d.querySelectorAll(s)];
  return {
    Wide: d.documentElement.scrollWidth - d.documentElement.clientWidth, High: d.documentElement.scrollHeight,
    Background: style(d.body).backgroundColor, Foreign: all("img, script").length, Job: all("#jobs td.name")[1].textContent,
    Cells: all(".cells i").filter(e => e.getBoundingClientRect().width >= 10).length, Down: all(".cells i.down").length,
    Reachable: all(".nodes summary").filter(e => (e.focus(), d.activeElement == e && e.tabIndex == 0)).length,
    Lines: all("polyline").filter(e => e.getBoundingClientRect().height > 20).length,
  };
}))</script>`

func TestPageInABrowser(t *testing.T) {
	if _, err := exec.LookPath("chromium"); err != nil {
		t.Skip("chromium is missing: make test-monitoring installs it")
	}
	mux := http.NewServeMux()
	mux.Handle("/page", largePage())
	mux.HandleFunc("/probe", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, probe) })
	site := httptest.NewServer(mux)
	defer site.Close()
	browse := func(args ...string) string {
		home := t.TempDir()
		c := exec.CommandContext(t.Context(), "chromium", append([]string{"--headless", "--no-sandbox", "--disable-gpu", "--user-data-dir=" + home,
			"--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"}, args...)...)
		c.Env = append(c.Environ(), "HOME="+home)
		out, err := c.Output()
		if err != nil {
			t.Fatal(err)
		}
		return string(out)
	}
	var frames []struct {
		Wide, High, Foreign, Cells, Down, Reachable, Lines int
		Background, Job                                    string
	}
	out := browse("--dump-dom", site.URL+"/probe")
	if err := json.Unmarshal([]byte(html.UnescapeString(regexp.MustCompile(`\[\{.*\}\]`).FindString(out))), &frames); err != nil || len(frames) != 3 {
		t.Fatal(err, out)
	}
	for i, f := range frames {
		if f.Wide > 0 || f.Foreign > 0 || f.Cells != 1000 || f.Down != 10 || f.Reachable != 100 || f.Lines != 4 || f.Job != strings.ReplaceAll(markup, "\x1b", `\u001b`) {
			t.Errorf("frame %d: %+v", i, f)
		}
	}
	if light, dark := frames[0], frames[1]; light.Background == dark.Background || light.High > 3*900 { // 1 000 targets fit three screens
		t.Errorf("light %+v, dark %+v", light, dark)
	}
	if *shots != "" {
		browse("--screenshot="+filepath.Join(*shots, "large.png"), "--window-size=1280,2320", site.URL+"/page")
	}
}
