package cluster

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/mount/mounttest"
	"rfs/placement"
	"rfs/test/internal/earlier"
)

// releases has the folders with the programs of the earlier releases, the first one first, and "" for those that no
// test needs. It is empty if the checkout lacks the history, or if RFS_TEST_RELEASES is 0.
var releases = filepath.SplitList(os.Getenv("RFS_RELEASED"))

// chained is the number of releases that one cluster goes through before the first test.
const chained = 3

// buildReleases returns what becomes releases. A release of the chain needs those before it, for their files.
func buildReleases() (folders []string, err error) {
	selected, err := earlier.Selected()
	if len(selected) == 0 {
		return nil, err
	}
	for n := 1; n <= len(earlier.Versions); n++ {
		if !slices.ContainsFunc(selected, func(s int) bool { return s == n || n < s && s <= chained }) {
			folders = append(folders, "")
			continue
		}
		cmd := exec.Command("../../../scripts/released.sh", "build", fmt.Sprint(n))
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if cmd.ProcessState.ExitCode() == 3 {
			return nil, nil
		} else if err != nil {
			return nil, fmt.Errorf("build release %d: %w", n, err)
		}
		folders = append(folders, strings.TrimSpace(string(out)))
	}
	return folders, nil
}

var upgraded sync.Once

// tries reports whether the tests of a release run.
func tries(release int) bool {
	selected, _ := earlier.Selected() // buildReleases has reported the error
	return len(releases) > 0 && slices.Contains(selected, release)
}

// needReleased skips a test unless one of the releases is tried.
func needReleased(t *testing.T, oneOf ...int) {
	t.Helper()
	const why = "release 0.N needs `make test RELEASES=N`, root and the history (git fetch --unshallow)"
	switch {
	case slices.ContainsFunc(oneOf, tries):
	case slices.ContainsFunc(oneOf, earlier.Demanded):
		t.Fatal(why)
	default:
		t.Skip(why)
	}
}

// TestUpgrade checks the result of the upgrade that start makes. The upgrade itself checks, after each daemon, that the
// files of the earlier releases are intact and can be used.
func TestUpgrade(t *testing.T) {
	needReleased(t, 1, 2, 3)
	m := start(t)
	if v := m.newest().Version; v != placement.Newest {
		t.Errorf("the cluster's version is %d after the upgrade, want %d", v, placement.Newest)
	}
}

// aged holds the content of files that a release stored: plain, overwritten and sparse ones, with many kinds of names.
type aged struct {
	t     *testing.T
	files map[string][]byte
	dirs  []string // of the calls of store
	lock  *os.File
}

// upgrade takes the cluster through the releases, so that today's daemons work beside those of each, on what each has stored:
//
//	cluster version   daemons                              mount
//	1                 first release, one by one today's    first release
//	2                 back to the second release           second release
//	2                 one by one today's                   second release, then today's
//	6                 back to the third release            third release
//	6                 one by one today's                   third release, then today's
//	newest            today's                              today's
//
// The chain ends with the last release that is tried. It always begins with the first, so that each release meets the
// files of all before it.
func (m *machines) upgrade() {
	if len(releases) == 0 || releases[0] == "" {
		return
	}
	first, second, third, today := releases[0], releases[1], releases[2], os.Getenv("RFS_BIN")
	m.healthy()
	a := &aged{t: m.t, files: map[string][]byte{}}
	a.store("whole")
	m.loseLast()
	a.store("degraded")
	a.check()
	keys := jsonKeys(m.t, first+"/rfs", firstListings)
	m.exchangeDaemons(a, 1)
	a.unlock()
	if second == "" {
		m.exchange(today, "client")
		m.finishUpgrade(a, keys, firstListings)
		return
	}

	m.goBack(2)
	a.check()
	s := storeSecond(m, second)
	maps.Copy(keys, jsonKeys(m.t, second+"/rfs", secondListings))
	m.loseLast()
	m.exchangeDaemons(a, 2)
	s.check()
	m.exchange(today, "client")
	a.check()
	s.check()
	if third == "" {
		m.finishUpgrade(a, keys, secondListings)
		s.check()
	} else {
		m.upgradeThird(a, s, keys)
	}
	m.shareAged(a, s)
	s.useUp()
}

func (m *machines) upgradeThird(a *aged, s *secondAged, keys map[string]bool) {
	today := os.Getenv("RFS_BIN")
	m.goBack(3)
	st := storeStories(m, 3, today)
	maps.Copy(keys, jsonKeys(m.t, st.released+"/rfs", thirdListings))
	st.use(commandsFirst)
	m.loseLast()
	m.exchangeDaemons(a, 3)
	m.exchange(today, "client")
	st.use(oldCommands)
	st.use(notUpgraded)

	m.finishUpgrade(a, keys, thirdListings)
	s.check()
	st.use(oldCommandsUpgraded)
	st.use(allUpgraded)
	keysStay(m.t, st.jsonKeys(oldCommands), st.jsonKeys(allUpgraded))
	st.remove()
}

// goBack raises the cluster's version to that of a release, and replaces today's programs by the release's.
func (m *machines) goBack(release int) {
	m.exchange(releases[release-1], "client")
	m.raise(earlier.Versions[release-1])
	m.exchange(releases[release-1], daemons...)
	m.healthy()
}

// finishUpgrade raises the cluster to the newest version. keys has the JSON fields of the releases' listings.
func (m *machines) finishUpgrade(a *aged, keys map[string]bool, listings []string) {
	m.raise(placement.Newest)
	m.awaitConversion()
	a.check()
	a.write("upgraded", content(10, 3<<20))
	keysStay(m.t, keys, jsonKeys(m.t, "rfs", listings))
}

var daemons = []string{"meta1", "meta2", "meta3", "store1", "store2", "store3", "store4", "store5", "store6", "store7"}

// exchange ends the processes of nodes, and starts the programs of a folder in their place.
func (m *machines) exchange(folder string, nodes ...string) {
	for _, n := range slices.Backward(nodes) { // storage daemons take leave of the replicas
		m.do("kill", n, "TERM")
	}
	for _, n := range nodes {
		run(m.t, ".", "env", "RFS_BIN="+folder, script, "start", n)
	}
}

// loseLast kills store7.
func (m *machines) loseLast() {
	m.do("kill", "store7")
	mounttest.Eventually(m.t, "the lost target is down", func() bool { return m.up() == 6 })
}

// exchangeDaemons starts today's daemons one by one, under the mount of a release. store7 is down, and comes last.
func (m *machines) exchangeDaemons(a *aged, release int) {
	for _, n := range daemons[:len(daemons)-1] {
		m.do("kill", n, "TERM")
		m.do("start", n)
		mounttest.Eventually(m.t, n+" has caught up", m.caughtUp)
		if n == "meta2" { // all daemons are asked for an id that no replica knows, and eight are of the release
			silent, replicas := 8, 1
			if release >= 3 { // it knows the question, so only store7 is silent
				silent, replicas = 1, 0
			}
			m.traceMisses(silent, replicas)
		}
		a.write(fmt.Sprint(release, "-", n), content(9, 300<<10))
		a.check()
	}
	m.restart("store7")
	a.check()
	if earlier.Versions[release-1] == placement.Newest {
		return
	}
	if out, err := exec.Command("rfs", "cluster", "upgrade").CombinedOutput(); err == nil {
		m.t.Errorf("the cluster is upgraded while a client of release 0.%d is mounted: %s", release, out)
	}
}

// traceMisses waits until `rfs trace` gets an answer from all but so many daemons, of which some are replicas. The
// command also counts a daemon as silent that is 3 s late.
func (m *machines) traceMisses(daemons, replicas int) {
	mounttest.Eventually(m.t, fmt.Sprintf("rfs trace misses %d daemons, %d of them replicas", daemons, replicas), func() bool {
		out, _ := try(m.t, ".", "rfs", "trace", "1")
		m.t.Log(out)
		return strings.Contains(out, "no daemon knows") && strings.Count(out, "did not answer") == daemons && strings.Count(out, "; replica") == replicas
	})
}

// awaitConversion waits until all stores have format 2. One of them then gets its index from the new catalog.
func (m *machines) awaitConversion() {
	mounttest.Eventually(m.t, "the stores are converted", func() bool {
		heads, _ := filepath.Glob(dir + "/store*/target/segments/*.head")
		logs, _ := filepath.Glob(dir + "/store*/target/log")
		return len(heads) == 0 && len(logs) == 7
	})
	m.do("kill", "store7", "TERM")
	run(m.t, ".", "rfs", "target", "check", dir+"/store7/target")
	run(m.t, ".", "rfs", "target", "check", "--rebuild", dir+"/store7/target")
	m.restart("store7")
}

// raise upgrades the cluster, which must then have version v.
func (m *machines) raise(v placement.Version) {
	out := run(m.t, ".", "rfs", "cluster", "upgrade")
	if now := m.newest().Version; now != v {
		m.t.Fatalf("the cluster has version %d, want %d: %s", now, v, out)
	}
}

// up returns the number of targets that are up.
func (m *machines) up() int { return m.newest().UpTargets() }

// caughtUp reports whether all replicas have caught up with the leader, and all live members of slots are in sync.
// A slot may still be on its way to a target that is down: such a move waits for the target.
func (m *machines) caughtUp() bool {
	var most, least uint64 = 0, 1 << 63
	leads := false
	for _, r := range m.Meta.ClusterStatus(m.t.Context()) {
		most, least, leads = max(most, r.Applied), min(least, r.Applied), leads || r.Role == "leader"
	}
	cmap := m.newest()
	return leads && most-least < 100 && m.up() >= 6 && !slices.ContainsFunc(cmap.Pools[0].Slots, func(s placement.Slot) bool {
		return slices.ContainsFunc(s.Incoming, cmap.IsUp) ||
			slices.ContainsFunc(s.Members, func(id rfs.TargetID) bool { return cmap.IsUp(id) && !cmap.Readable(&s, s.Index(id)) })
	})
}

func (a *aged) write(name string, b []byte) {
	mounttest.Check(a.t, os.MkdirAll(filepath.Dir(mounted("aged/"+name)), 0o755))
	mounttest.Check(a.t, store("aged/"+name, b, nil))
	a.files[name] = b
}

func (a *aged) store(dir string) {
	t, in := a.t, func(name string) string { return mounted("aged/" + dir + "/" + name) }
	a.dirs = append(a.dirs, dir)
	for i, size := range []int{0, 1, 4096, 130_000, 9<<20 + 77} {
		a.write(fmt.Sprint(dir, "/", size), content(uint64(20+i), size))
	}
	// Overwrite small pieces of a stripe, truncate the file, and extend it with a hole.
	big := slices.Clone(a.files[dir+"/9437261"])
	f, err := os.OpenFile(in("9437261"), os.O_RDWR, 0)
	mounttest.Check(t, err)
	for _, off := range []int{5, 1 << 20, 4<<20 - 100, 8 << 20} {
		copy(big[off:], "written over")
		_, err = f.WriteAt([]byte("written over"), int64(off))
		mounttest.Check(t, err)
	}
	big = append(big[:6<<20], make([]byte, 5<<20)...)
	mounttest.Check(t, errors.Join(f.Truncate(6<<20), f.Truncate(11<<20), f.Sync(), f.Close()))
	a.files[dir+"/9437261"] = big
	// Names.
	long := strings.Repeat("ü", 127)
	mounttest.Check(t, errors.Join(os.Link(in("4096"), in(long)), os.Symlink("../"+dir+"/4096", in("link")), os.Rename(in("1"), in("renamed")),
		os.Chmod(in("renamed"), 0o640), os.Chown(in("renamed"), 12, 34), unix.Setxattr(in("renamed"), "user.key", []byte("value"), 0)))
	a.files[dir+"/"+long], a.files[dir+"/link"], a.files[dir+"/renamed"] = a.files[dir+"/4096"], a.files[dir+"/4096"], a.files[dir+"/1"]
	delete(a.files, dir+"/1")
	if a.lock == nil {
		a.lock, err = os.Open(in("renamed"))
		mounttest.Check(t, errors.Join(err, syscall.Flock(int(a.lock.Fd()), syscall.LOCK_EX)))
	}
}

// check compares all files and their attributes, and checks that the lock still holds.
func (a *aged) check() {
	a.t.Helper()
	for _, name := range slices.Sorted(maps.Keys(a.files)) {
		if b, err := os.ReadFile(mounted("aged/" + name)); err != nil || !bytes.Equal(b, a.files[name]) {
			a.t.Errorf("%s: %d bytes, %v; not the %d that were stored", name, len(b), err, len(a.files[name]))
		}
	}
	for _, dir := range a.dirs {
		path := mounted("aged/" + dir + "/renamed")
		var st unix.Stat_t
		value := make([]byte, 10)
		n, err := unix.Getxattr(path, "user.key", value)
		if err = errors.Join(err, unix.Stat(path, &st)); err != nil || string(value[:max(n, 0)]) != "value" || st.Mode != unix.S_IFREG|0o640 || st.Uid != 12 || st.Gid != 34 {
			a.t.Errorf("%s: attribute %q, %+v, %v", path, value[:max(n, 0)], st, err)
		}
	}
	if a.lock != nil {
		f, err := os.Open(a.lock.Name())
		mounttest.Check(a.t, err)
		if err := syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB); !errors.Is(err, syscall.EWOULDBLOCK) {
			a.t.Errorf("a lock that is held is given again: %v", err)
		}
		f.Close()
	}
}

func (a *aged) unlock() {
	mounttest.Check(a.t, a.lock.Close())
	a.lock = nil
}

// The commands of each release that print JSON.
var (
	firstListings  = []string{"status", "pool ls", "target ls", "meta members", "ls /aged/whole", "stat /aged/whole/4096", "version", "config show"}
	secondListings = append(slices.Clip(firstListings), "quota ls", "job ls", "job show aged", "du /second", "stat /second/small/7")
	thirdListings  = append(slices.Clip(secondListings), "client ls", "stock show", "stat --stripes 1 /aged/whole/130000")
	fourthListings = append(slices.Clip(thirdListings), "meta group ls", "meta members --group 1", "job limit",
		"policy show /", "cluster rebuild", "stat /aged/degraded")
)

// jsonKeys returns the paths of all fields in a program's JSON listings.
func jsonKeys(t *testing.T, program string, listings []string) map[string]bool {
	keys := map[string]bool{}
	for _, c := range listings {
		var v any
		out := run(t, ".", program, append(strings.Fields(c), "--json")...)
		if err := json.Unmarshal([]byte(out), &v); err != nil {
			t.Errorf("rfs %s --json: %v: %s", c, err, out)
		}
		addKeys(keys, c, v)
	}
	return keys
}

func keysStay(t *testing.T, released, today map[string]bool) {
	t.Helper()
	for k := range released {
		if !today[k] {
			t.Errorf("%s was in the JSON of a release and is not in today's", k)
		}
	}
}

func addKeys(keys map[string]bool, at string, v any) {
	switch v := v.(type) {
	case map[string]any:
		for k, x := range v {
			keys[at+"."+k] = true
			addKeys(keys, at+"."+k, x)
		}
	case []any:
		for _, x := range v {
			addKeys(keys, at, x)
		}
	}
}

// Each command and flag of each release still exists.
func TestCommandsStay(t *testing.T) { eachRelease(t, commandsStay) }

func eachRelease(t *testing.T, test func(t *testing.T, released string)) {
	for i := range earlier.Versions {
		t.Run(fmt.Sprint("release ", i+1), func(t *testing.T) {
			needReleased(t, i+1)
			test(t, releases[i])
		})
	}
}

func commandsStay(t *testing.T, released string) {
	flag := regexp.MustCompile(`\\fB(--?[a-z0-9-]+)\\fP`)
	for _, program := range []string{"rfs", "rfsd", "rfs-bench", "rfs-s3"} {
		if program == "rfs-s3" && slices.Contains(releases[:2], released) {
			continue
		}
		old, now := t.TempDir(), t.TempDir()
		run(t, ".", filepath.Join(released, program), "man", old)
		run(t, ".", program, "man", now)
		pages, err := filepath.Glob(old + "/*")
		mounttest.Check(t, err)
		for _, page := range pages {
			b, err := os.ReadFile(page)
			mounttest.Check(t, err)
			today, err := os.ReadFile(filepath.Join(now, filepath.Base(page)))
			if err != nil {
				t.Errorf("a command is gone: %v", err)
				continue
			}
			for _, f := range flag.FindAll(b, -1) {
				if !bytes.Contains(today, f) {
					t.Errorf("%s lacks the flag %s", filepath.Base(page), flag.FindSubmatch(f)[1])
				}
			}
		}
	}
}

// Each configuration key and each metric of each release still exists.
func TestKeysAndMetricsStay(t *testing.T) { eachRelease(t, keysAndMetricsStay) }

func keysAndMetricsStay(t *testing.T, released string) {
	for _, program := range []string{"rfs", "rfsd"} {
		template := run(t, ".", filepath.Join(released, program), "config", "init")
		file := filepath.Join(t.TempDir(), "all.toml")
		mounttest.Check(t, os.WriteFile(file, []byte(regexp.MustCompile(`(?m)^#(\[|[a-z_]+ = )`).ReplaceAllString(template, "$1")), 0o600))
		if out, _ := try(t, ".", program, "config", "check", file); strings.Contains(out, "unknown key") {
			t.Errorf("%s config check of the release's keys: %s", program, out)
		}
	}
	names, err := os.ReadFile(filepath.Join(released, "metrics"))
	mounttest.Check(t, err)
	today, err := filepath.Glob("../../../internal/observe/metrics/*.go")
	mounttest.Check(t, err)
	var source []byte
	for _, f := range append(today, "../../../docs/reference/metrics.md") {
		b, err := os.ReadFile(f)
		mounttest.Check(t, err)
		source = append(source, b...)
	}
	for n := range strings.SplitSeq(strings.TrimSpace(string(names)), "\n") {
		if !bytes.Contains(source, []byte(n)) {
			t.Errorf("the metric %s is gone or has changed", n)
		}
	}
}

// A backup from before an upgrade is restored after it. The test replaces the cluster, and leaves it with one replica.
func TestUpgradeAndRestore(t *testing.T) {
	for _, release := range []int{2, 3} { // the first release makes none
		t.Run(fmt.Sprint("0.", release), func(t *testing.T) {
			needReleased(t, release)
			upgraded.Do(func() {})
			run(t, ".", "env", "RFS_BIN="+releases[release-1], script, "renew")
			m, a, backup := start(t), &aged{t: t, files: map[string][]byte{}}, filepath.Join(t.TempDir(), "backup")
			a.store("whole")
			// Release 0.2 garbles an attribute that it sends later (upgrading-older.md). A flag prevents that.
			mounttest.Check(t, a.lock.Sync())
			mounttest.Check(t, unix.Setxattr(a.lock.Name(), "user.key", []byte("value"), unix.XATTR_REPLACE))
			a.unlock()
			m.do("kill", "client", "TERM")
			run(t, ".", releases[release-1]+"/rfs", "meta", "backup", backup)
			m.exchange(os.Getenv("RFS_BIN"), daemons...)
			m.healthy()
			m.raise(placement.Newest)
			m.awaitConversion()
			m.recoverFrom(backup)
			if v := m.newest().Version; v != placement.Newest {
				t.Errorf("the restore has taken the cluster back to version %d", v)
			}
			a.check()
			a.write("restored", content(10, 3<<20))
			run(t, ".", "rfs", "fsck")
		})
	}
}

// TestUpgradeFromFourth replaces the cluster, and leaves it with one replica. So it must be the last test.
func TestUpgradeFromFourth(t *testing.T) {
	needReleased(t, 4)
	upgraded.Do(func() {}) // the new cluster does not go through the chain
	run(t, ".", "env", "RFS_BIN="+releases[3], script, "renew", "--cluster-version", "7")
	start(t).upgradeFourth()
}
