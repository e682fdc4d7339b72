package cluster

// From 0.3 on, a release stores the same things once for each trial, and the trial then uses them up. Each feature is
// a story: a shell script with the functions store and use. It is in testdata/third or testdata/fourth, by the first
// release that has the feature. S3 is in thirds3_test.go.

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

// A trial is one combination of programs that a site has on its way from a release to today's.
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

// agedStories is what the programs of a release stored.
type agedStories struct {
	t               *testing.T
	released, today string // folders with programs
	local           string // a directory on the local disk
	stories         []string
	buckets         map[trial]*agedBucket
	restored        bool // the metadata comes from a backup
}

// storeStories needs the daemons and the mount of a release. From 0.4 on, the trials lie in different metadata groups.
func storeStories(m *machines, release int, today string) *agedStories {
	t, released := m.t, releases[release-1]
	st := &agedStories{t: t, released: released, today: today, local: t.TempDir(), buckets: map[trial]*agedBucket{}}
	for _, folder := range []string{"third", "fourth"}[:release-2] {
		stories, err := filepath.Glob("testdata/" + folder + "/*.sh")
		if len(stories) == 0 {
			t.Fatalf("testdata/%s has no stories: %v", folder, err)
		}
		st.stories = append(st.stories, stories...)
	}
	mounttest.Check(t, os.WriteFile(st.local+"/data", content(40, 9<<20), 0o644))
	run(t, ".", released+"/rfs", "stock", "set", "--keep", "1d")
	run(t, ".", released+"/rfs", "mkdir", "/stories")
	g := startGateway(t, released)
	defer g.stop()
	for i, tr := range trials {
		if release >= 4 {
			group := fmt.Sprint(i % groups) // JSON omits group 0, so the trials that compare it are in others
			run(t, ".", released+"/rfs", "mkdir", "--group", group, "/stories/"+tr.name, "/stories/s3-"+tr.name)
		}
		st.tell("store", tr, released)
		if tr.connects() {
			st.buckets[tr] = storeBucket(g, "s3-"+tr.name)
		}
	}
	return st
}

func (st *agedStories) use(tr trial) {
	folder := st.today
	if tr.old {
		folder = st.released
	}
	st.tell("use", tr, folder)
	if tr.connects() {
		g := startGateway(st.t, folder)
		defer g.stop()
		st.buckets[tr].use(g)
	}
}

// tell runs one function of all stories at once, with the programs in folder.
func (st *agedStories) tell(function string, tr trial, folder string) {
	var all sync.WaitGroup
	defer all.Wait()
	for _, story := range st.stories {
		here := filepath.Join("/stories", tr.name, strings.TrimSuffix(filepath.Base(story), ".sh"))
		args := []string{"BIN=" + folder, "RELEASED=" + st.released, "TRIAL=" + tr.name, "HERE=" + here,
			"LOCAL=" + mkdir(st.t, st.local, here), "DATA=" + st.local + "/data", fmt.Sprint("CONNECTS=", tr.connects()),
			fmt.Sprint("RESTORED=", st.restored), "testdata/third/tell", story, function, mkdir(st.t, mounted(here))}
		all.Go(func() {
			if out, err := try(st.t, ".", "env", args...); err != nil {
				st.t.Errorf("%s, %s in the trial %s: %v\n%s", story, function, tr.name, err, out)
			}
		})
	}
}

// jsonKeys returns the paths of all fields in the JSON that the stories have kept in a trial.
func (st *agedStories) jsonKeys(tr trial) map[string]bool {
	top, keys := filepath.Join(st.local, "stories", tr.name), map[string]bool{}
	kept, err := filepath.Glob(top + "/*/*.json")
	if len(kept) == 0 {
		st.t.Errorf("the trial %s has kept no JSON: %v", tr.name, err)
	}
	for _, name := range kept {
		b, err := os.ReadFile(name)
		mounttest.Check(st.t, err)
		for values := json.NewDecoder(bytes.NewReader(b)); values.More(); {
			var v any
			mounttest.Check(st.t, values.Decode(&v))
			addKeys(keys, strings.TrimPrefix(name, top+"/"), v)
		}
	}
	return keys
}

// remove checks the cluster, and removes what the trials have left.
func (st *agedStories) remove() {
	run(st.t, ".", "rfs", "fsck")
	run(st.t, ".", "rfs", "stock", "set", "--keep", "0")
	mounttest.Check(st.t, os.RemoveAll(mounted("stories")))
}
