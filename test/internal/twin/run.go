package twin

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

// A Difference is a judge's verdict against rfs. All other errors say that a run could not take place.
type Difference struct {
	// Class is the same for all runs that fail in the same way.
	Class string
	// Steps is the number of steps after which the difference showed; 0: all.
	Steps int
	text  string
}

func (d *Difference) Error() string { return d.text }

func differs(class, format string, args ...any) *Difference {
	return &Difference{Class: class, text: fmt.Sprintf(format, args...)}
}

// differsAt is differs for the result of step i.
func differsAt(class string, i int, s Step, format string, args ...any) error {
	d := differs(class, "step %d, %v: %s", i+1, s, fmt.Sprintf(format, args...))
	d.Steps = i + 1
	return d
}

// Mechanisms counts how often each mechanism of the mounts came into play, by the names of their metrics.
type Mechanisms map[string]int

// A run is one script in a new directory, on new mounts.
type run struct {
	site     *Site
	name     string // name of the run's directory
	ids      ids
	programs map[programKey]*program
	used     Mechanisms
	kept     map[int]tree      // the twin's tree at each snapshot that is not removed
	last     int               // the mount of the last step
	left     [mounts]time.Time // when the turn passed from each mount to another, or to a gateway
	watchdog *time.Timer       // kills the mounts if a step does not end
	stuck    atomic.Bool
	grouped  bool         // the script has made borders
	calm     bool         // the script's kind is not about failures
	crashed  map[int]bool // the mounts that a step crashes
	refused  error        // of the upgrades

	transport http.Transport         // to the gateways
	meant     map[string]string      // the bytes that each ETag stood for
	put       map[twinVersion]string // the ETag of each PUT

	mu     sync.Mutex
	keys   map[bool]*credentials.Credentials // guarded by mu; the key true is for root
	mounts map[int]*mount                    // guarded by mu; they start when they are first used
}

// A programKey is a program on a mount, or on the twin.
type programKey struct {
	who  string
	twin bool
}

// newMount is the number of the mount on which no program runs. The gateways are numbered after it.
const newMount, firstGateway = mounts, mounts + 1

// Run runs a script. If rfs misbehaved, the error wraps a *Difference.
func (s *Site) Run(script Script) (Mechanisms, error) {
	s.serial++
	if err := os.WriteFile(s.path("log"), nil, 0o600); err != nil {
		return nil, err
	}
	r := &run{site: s, name: fmt.Sprint("run", s.serial), ids: ids(s.serial * 10000), programs: map[programKey]*program{}, used: Mechanisms{}, kept: map[int]tree{}, mounts: map[int]*mount{},
		meant: map[string]string{}, put: map[twinVersion]string{}, keys: map[bool]*credentials.Credentials{}}
	r.calm = !slices.Contains([]string{"away", "crash", "power"}, script.Kind)
	r.crashed = crashedBy(script.Steps)
	r.watchdog = time.AfterFunc(patience, func() {
		r.stuck.Store(true)
		for _, m := range r.allMounts() {
			m.kill()
		}
	})
	defer r.watchdog.Stop()
	dir, err := r.dir(0)
	if err == nil {
		err = errors.Join(os.Mkdir(dir, 0), os.Chmod(dir, 0o777), os.Mkdir(r.twinDir(), 0), os.Chmod(r.twinDir(), 0o777))
	}
	if err == nil {
		err = kinds[script.Kind].judge(r, script.Steps)
	}
	for _, n := range slices.Sorted(maps.Keys(r.kept)) {
		err = errors.Join(err, r.forget(n))
	}
	if r.end(); r.stuck.Load() {
		err = differs("stuck", "a call did not end within %v, and the mounts were killed: %v", patience, err)
	}
	return r.used, errors.Join(err, r.refused)
}

func (r *run) end() {
	r.watchdog.Reset(patience)
	r.killPrograms()
	if dir, err := r.dir(newMount); err == nil {
		r.removeTree(dir)
	}
	os.RemoveAll(r.twinDir())
	r.unmountAll()
	os.RemoveAll(r.site.path("caches"))
}

func (r *run) unmountAll() {
	for _, m := range r.allMounts() {
		r.endMount(m)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.mounts)
}

// unmount ends a mount if it runs. Its next use starts another.
func (r *run) unmount(i int) {
	r.mu.Lock()
	m := r.mounts[i]
	delete(r.mounts, i)
	r.mu.Unlock()
	if m != nil {
		r.endMount(m)
	}
}

func (r *run) endMount(m *mount) {
	if m.endUpgrades != nil {
		done, err := m.endUpgrades()
		r.used["upgrades"] += done
		r.refused = errors.Join(r.refused, err)
	}
	m.addCounts(r.used)
	m.unmount()
}

func (r *run) allMounts() []*mount {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.mounts))
}

func (r *run) mount(i int) (m *mount, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m = r.mounts[i]; m == nil {
		if m, err = r.start(i); err == nil {
			r.mounts[i] = m
		}
	}
	return m, err
}

func (r *run) start(i int) (*mount, error) {
	if i >= firstGateway {
		return r.site.gateway()
	}
	options, err := r.mountOptions(i)
	if err != nil {
		return nil, err
	}
	m, err := r.site.mount(options, r.calm && r.site.Kills)
	if err == nil && r.calm && r.site.Upgrades && !r.crashed[i] { // a crash kills only the first process
		m.endUpgrades = r.site.keepUpgrading(m)
	}
	return m, err
}

// dir returns the run's directory on a mount, or in the snapshot with the given path. It fails if the mount has died,
// because the mount point is then empty and all files would seem lost.
func (r *run) dir(mount int, snapshot ...string) (string, error) {
	m, err := r.mount(mount)
	if err != nil {
		return "", err
	}
	if m.hasEnded() {
		return "", fmt.Errorf("the mount on %s has ended", m.point)
	}
	return filepath.Join(m.point, filepath.Join(snapshot...), r.name), nil
}

func (r *run) twinDir() string { return r.site.path("local/" + r.name) }

func (r *run) dirOf(at programKey) (string, error) {
	if at.twin {
		return r.twinDir(), nil
	}
	return r.dir(mountOf(at.who))
}

func (r *run) program(at programKey) (*program, error) {
	if p := r.programs[at]; p != nil {
		return p, nil
	}
	dir, err := r.dirOf(at)
	if err != nil {
		return nil, err
	}
	p, err := startProgram(at.who, r.ids, dir)
	if err == nil {
		r.programs[at] = p
	}
	return p, err
}

func (r *run) killProgram(at programKey) {
	if p := r.programs[at]; p != nil {
		p.kill()
		delete(r.programs, at)
	}
}

func (r *run) killPrograms() {
	for at := range r.programs {
		r.killProgram(at)
	}
}

// keptByKernel is how long a mount may show old attributes of a directory: the 10 ms of docs/user/coherence.md, and two ticks of a slow kernel's clock.
const keptByKernel = 30 * time.Millisecond

// take has a program take a step on its mount, or on the twin.
func (r *run) take(s Step, twin bool) (result, error) {
	r.watchdog.Reset(patience)
	at := programKey{s.Who, twin}
	if isOfS3(s) && (!twin || !r.site.hasS3) {
		r.left[r.last] = time.Now()
		return r.send(s)
	}
	if m := mountOf(s.Who); !twin {
		if m != r.last {
			r.left[r.last], r.last = time.Now(), m
		}
		time.Sleep(keptByKernel - time.Since(r.left[m]))
	}
	if tools[s.Call] != "" {
		return r.runTool(at, s)
	}
	p, err := r.program(at)
	if err != nil {
		return result{}, err
	}
	if isOfS3(s) {
		return r.asOfGateway(s, p.take(s)), nil
	}
	return p.take(s), nil
}

// takeBoth takes step i on the twin and on a mount, and compares the results.
func (r *run) takeBoth(i int, s Step) (got, want result, err error) {
	if want, err = r.take(s, true); err != nil {
		return got, want, err
	}
	if got, err = r.take(s, false); err == nil && got.String() != want.String() {
		err = differsAt(s.Call, i, s, "the result is\n\t%v\nand on the twin\n\t%v", got, want)
	}
	if err == nil && got.ETags != nil {
		r.used[s.Call]++
		err = r.checkETags(i, s, got.ETags)
	} else if err == nil && isOfS3(s) && r.site.hasS3 {
		r.used["s3_"+got.Errno]++
	}
	return got, want, err
}

// lastTree returns the tree as a new mount sees it.
func (r *run) lastTree() (tree, error) {
	r.watchdog.Reset(patience)
	dir, err := r.dir(newMount)
	if err != nil {
		return nil, err
	}
	t, err := r.readTree(dir)
	if err != nil {
		return nil, differs("unreadable", "a new mount cannot read the tree: %v", err)
	}
	return t, nil
}

// compareTrees ends the programs, and compares what they have left.
func (r *run) compareTrees() error {
	r.killPrograms()
	want, err := r.readTree(r.twinDir())
	if err != nil {
		return err
	}
	got, err := r.lastTree()
	if err != nil {
		return err
	}
	if err := got.compare(want); err != nil {
		return err
	}
	return r.compareHash(newMount, want)
}

var eventLine = regexp.MustCompile(`^rfs_(?:(?:client|session)_events_total\{event|ring_fallbacks_total\{reason|cache_(?:events|bytes)_total\{dir="[^"]*",(?:event|kind)|mount_bytes_total\{op="write",way)="(\w+)"\} (\S+)$`)

// scrape returns the metrics of a mount, unless it is dead.
func (m *mount) scrape() string {
	if m.metrics == "" || m.hasEnded() {
		return ""
	}
	client := http.Client{Timeout: lease, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + m.metrics + "/metrics")
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(resp.Body)
	return string(text)
}

func (m *mount) addCounts(to map[string]int) {
	for line := range strings.SplitSeq(m.scrape(), "\n") {
		if f := eventLine.FindStringSubmatch(line); f != nil {
			if n, _ := strconv.ParseFloat(f[2], 64); n > 0 {
				to[f[1]] += int(n)
			}
		}
	}
}
