package twin

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// turns is the judge's state during a run whose steps execute one at a time.
type turns struct {
	*run
	seen   map[uint64][2]times // times of rfs and of the twin at each file's last stat, by rfs inode
	closed bool                // a file was closed, so that its flock or open-file-description lock may be about to end

	backdatedAt time.Time // when writesBackdated last found such a file
}

// maxDifferences is how many differences one run shows.
const maxDifferences = 20

func (r *run) byTurns(steps []Step) error {
	t := &turns{run: r, seen: map[uint64][2]times{}}
	var found []error
	for i, s := range steps {
		if err := t.killSome(); err != nil {
			return err
		}
		err := t.step(i, s)
		if r.stuck.Load() {
			return errors.Join(fmt.Errorf("step %d, %v", i+1, s), err)
		}
		if d, ok := errors.AsType[*Difference](err); !ok && err != nil {
			return err
		} else if ok {
			if found = append(found, d); len(found) == maxDifferences {
				return errors.Join(found...)
			}
		}
	}
	return errors.Join(append(found, r.compareTrees())...)
}

func (t *turns) step(i int, s Step) error {
	t.closed = t.closed || s.Call == "close" || s.Call == "open" || s.Call == "kill" || s.Call == "restart"
	if isOfSnapshots(s) {
		return t.snapshotStep(s, nil)
	}
	if t.mayCross(s) {
		return t.takeAtBorder(i, s)
	}
	switch s.Call {
	case "born":
		return t.born(s)
	case "kill":
		t.killProgram(programKey{s.Args[0], false})
		t.killProgram(programKey{s.Args[0], true})
		return nil
	case "restart", "spoil", "warm", "drop":
		return t.cacheStep(s)
	case "silence":
		return t.silence(mountOf(s.Args[0]))
	case "readinto": // a direct read makes its whole buffer dirty, also if it finds no bytes
		clear(t.seen)
	case "fallocate":
		if s.num(1)&^unix.FALLOC_FL_KEEP_SIZE == 0 { // docs/user/posix.md: it leaves the times unless the file grows
			clear(t.seen)
		}
	}
	got, want, err := t.takeBoth(i, s)
	if err != nil && t.mayComeLate(s, got, want) {
		return until("the result is the twin's", func() error {
			if got, _ := t.take(s, false); got.String() != want.String() {
				return err
			}
			return nil
		})
	}
	if err != nil || got.Times == nil {
		return err
	}
	return t.compareTimes(i, s, *got.Times, *want.Times)
}

// mayComeLate reports whether rfs may give the twin's result with a short delay. docs/user/posix.md allows that after
// a close, for the release of a lock and for the update of atime.
func (t *turns) mayComeLate(s Step, got, want result) bool {
	if s.Call == "flock" || s.Call == "lock" {
		return t.closed && got.Errno == "EAGAIN" && want.Errno == ""
	}
	return want.Text == wasRead
}

// wasReportedLate reports whether a directory's times now show a change from before its last stat. docs/user/coherence.md allows
// that for 0.3 s, if several clients change the directory.
func (t *turns) wasReportedLate(got, was times) bool {
	lag := time.Duration(was.Asked - got.Ctime)
	if !got.Dir || got.Ctime <= was.Ctime || lag < 0 || lag > 300*time.Millisecond {
		return false
	}
	counts := map[string]int{}
	for _, m := range t.allMounts() {
		m.addCounts(counts)
	}
	return counts["delegation_joint"] > 0
}

// compareTimes checks that a file's mtime and ctime have changed since its last stat if and only if the twin's have.
func (t *turns) compareTimes(i int, s Step, got, want times) error {
	was, known := t.seen[got.Inode]
	t.seen[got.Inode] = [2]times{got, want}
	awaitTick(want.Ctime)
	switch {
	case !known:
	case was[1].Inode != want.Inode:
		return differsAt("inode", i, s, "inode %d was another file before", got.Inode)
	case want.Ctime == was[1].Ctime && t.wasReportedLate(got, was[0]):
	case (got.Mtime != was[0].Mtime) != (want.Mtime != was[1].Mtime):
		return differsAt("mtime", i, s, "mtime has moved by %d ns since the last stat, and on the twin by %d", got.Mtime-was[0].Mtime, want.Mtime-was[1].Mtime)
	case (got.Ctime != was[0].Ctime) != (want.Ctime != was[1].Ctime):
		return differsAt("ctime", i, s, "ctime has moved by %d ns since the last stat, and on the twin by %d", got.Ctime-was[0].Ctime, want.Ctime-was[1].Ctime)
	}
	if got.Ctime < got.Mtime && want.Ctime >= want.Mtime {
		return differsAt("order of times", i, s, "ctime is %d ns before mtime", got.Mtime-got.Ctime)
	}
	return nil
}

// awaitTick returns when the clock by which ext4 sets times has passed ns, so that the next change gets another time.
func awaitTick(ns int64) {
	var now unix.Timespec
	for unix.ClockGettime(unix.CLOCK_REALTIME_COARSE, &now) == nil && now.Nano() <= ns {
		time.Sleep(time.Millisecond)
	}
}

// silence stops a mount for longer than its lease, as a switch that restarts would.
func (t *turns) silence(mount int) error {
	m, err := t.mount(mount)
	if err != nil {
		return err
	}
	t.watchdog.Reset(patience)
	m.signal(unix.SIGSTOP)
	time.Sleep(lease * 3 / 2)
	m.signal(unix.SIGCONT)
	return nil
}

// tools copy the directory $1 to the new directory $2. The second rsync must find nothing to do.
var tools = map[string]string{
	"cp":    `cp -a "$1" "$2"`,
	"tar":   `o="--xattrs --xattrs-include=* --acls --numeric-owner"; mkdir "$2" && tar -C "$1" $o --sparse --format=posix -c . | tar -C "$2" $o -xp`,
	"rsync": `rsync -aHAXS "$1/" "$2" && rsync -aHAXi "$1/" "$2"`,
}

func (r *run) runTool(at programKey, s Step) (result, error) {
	dir, err := r.dirOf(at)
	if err != nil {
		return result{}, err
	}
	cmd := exec.Command("bash", "-fo", "pipefail", "-c", `cd "$0" && [ -d "$1" ] && [ ! -e "$2" ] && `+tools[s.Call], dir, s.Args[0], s.Args[1])
	cmd.Dir, cmd.Env = "/", append(os.Environ(), "LC_ALL=C")
	b, err := cmd.CombinedOutput()
	out := strings.Join(slices.Sorted(strings.Lines(string(b))), "") // the two ends of a pipe warn in any order
	if err != nil {
		return result{Errno: err.Error() + " " + out}, nil //nolint:nilerr // the failure of a tool is a result
	}
	return result{Text: out}, nil
}
