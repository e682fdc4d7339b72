package cluster

// Release 0.3 stores the same things once for each trial, and the trial then uses them up. Each feature is a story
// in testdata/third: a shell script with the functions store and use. S3 is in thirds3_test.go.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"rfs/mount/mounttest"
)

// A trial is one combination of programs that a site has on its way from release 0.3 to today's.
type trial struct {
	name     string
	old      bool // the commands, the gateway and the libraries are those of the release
	upgraded bool // the cluster has the newest version
}

var (
	commandsFirst       = trial{name: "commands-first"} // only here are the mount and the daemons those of the release
	oldCommands         = trial{name: "old-commands", old: true}
	notUpgraded         = trial{name: "not-upgraded"}
	oldCommandsUpgraded = trial{name: "old-commands-upgraded", old: true, upgraded: true}
	allUpgraded         = trial{name: "all-upgraded", upgraded: true}

	trials = []trial{commandsFirst, oldCommands, notUpgraded, oldCommandsUpgraded, allUpgraded}
)

// connects reports whether the cluster takes the trial's programs as clients. Otherwise they can only ask the mount.
func (tr trial) connects() bool { return !tr.old || !tr.upgraded }

// thirdAged is what the programs of release 0.3 stored.
type thirdAged struct {
	t               *testing.T
	released, today string // folders with programs
	local           string // a directory on the local disk
	stories         []string
	buckets         map[trial]*agedBucket
}

// storeThird needs the daemons and the mount of release 0.3.
func storeThird(m *machines, released, today string) *thirdAged {
	t := m.t
	stories, err := filepath.Glob("testdata/third/*.sh")
	if len(stories) == 0 {
		t.Fatalf("there are no stories: %v", err)
	}
	th := &thirdAged{t, released, today, t.TempDir(), stories, map[trial]*agedBucket{}}
	mounttest.Check(t, os.WriteFile(th.local+"/data", content(40, 9<<20), 0o644))
	run(t, ".", released+"/rfs", "stock", "set", "--keep", "1d")
	run(t, ".", released+"/rfs", "mkdir", "/third")
	g := startGateway(t, released)
	defer g.stop()
	for _, tr := range trials {
		th.tell("store", tr, released)
		if tr.connects() {
			th.buckets[tr] = storeBucket(g, "s3-"+tr.name)
		}
	}
	return th
}

func (th *thirdAged) use(tr trial) {
	folder := th.today
	if tr.old {
		folder = th.released
	}
	th.tell("use", tr, folder)
	if tr.connects() {
		g := startGateway(th.t, folder)
		defer g.stop()
		th.buckets[tr].use(g)
	}
}

// tell runs one function of all stories at once, with the programs in folder.
func (th *thirdAged) tell(function string, tr trial, folder string) {
	var all sync.WaitGroup
	defer all.Wait()
	for _, story := range th.stories {
		here := filepath.Join("/third", tr.name, strings.TrimSuffix(filepath.Base(story), ".sh"))
		args := []string{"BIN=" + folder, "RELEASED=" + th.released, "TRIAL=" + tr.name, "HERE=" + here,
			"LOCAL=" + mkdir(th.t, th.local, here), "DATA=" + th.local + "/data", fmt.Sprint("CONNECTS=", tr.connects()),
			"testdata/third/tell", story, function, mkdir(th.t, mounted(here))}
		all.Go(func() {
			if out, err := try(th.t, ".", "env", args...); err != nil {
				th.t.Errorf("%s, %s in the trial %s: %v\n%s", story, function, tr.name, err, out)
			}
		})
	}
}

// jsonKeys returns the paths of all fields in the JSON that the stories have kept in a trial.
func (th *thirdAged) jsonKeys(tr trial) map[string]bool {
	top, keys := filepath.Join(th.local, "third", tr.name), map[string]bool{}
	kept, err := filepath.Glob(top + "/*/*.json")
	if len(kept) == 0 {
		th.t.Errorf("the trial %s has kept no JSON: %v", tr.name, err)
	}
	for _, name := range kept {
		b, err := os.ReadFile(name)
		mounttest.Check(th.t, err)
		for values := json.NewDecoder(bytes.NewReader(b)); values.More(); {
			var v any
			mounttest.Check(th.t, values.Decode(&v))
			addKeys(keys, strings.TrimPrefix(name, top+"/"), v)
		}
	}
	return keys
}

// remove checks the cluster, and removes what the trials have left.
func (th *thirdAged) remove() {
	run(th.t, ".", "rfs", "fsck")
	run(th.t, ".", "rfs", "stock", "set", "--keep", "0")
	mounttest.Check(th.t, os.RemoveAll(mounted("third")))
}
