package sim

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"
)

// A seed decides all that happens in a bubble only if Go's runtime is deterministic, too. So the seeds run in a binary of
// their own, built with a few lines of the standard library changed:
//
//	rand             draws from a state of the bubble, which begins the same each time
//	select, timers   order events of one instant by rand
//	maps             hash with the same key in each process
//	goroutines       run until they wait, not for 10 ms, and keep the processor in a system call
//	mutexes          never enter starvation mode, which begins after 1 ms of real time
//	contexts         end their children in the order in which these were made, not in that of their addresses
//
// The garbage collector is off, since it stops goroutines, too. So each seed has a process of its own, which takes some 100 MB.
// In a hunt, time also passes while goroutines wait for a mutex, whose holder may be waiting for a hung disk.
var libraryEdits = []struct{ file, old, new string }{
	{"runtime/synctest.go", "	now     int64  // current fake time\n", "	now     int64  // current fake time\n	rand    uint64\n"},
	{"runtime/synctest.go", "func synctestRun(f func()) {\n", `func synctestRun(f func()) {
	for _, arg := range argslice {
		if arg == "-hunt" || arg == "-hunt=true" {
			isIdleInSynctest[waitReasonSyncMutexLock] = true
			isIdleInSynctest[waitReasonSyncRWMutexLock] = true
			isIdleInSynctest[waitReasonSyncRWMutexRLock] = true
		}
	}
`},
	{"runtime/rand.go", "func rand() uint64 {\n", `func rand() uint64 {
	if b := getg().bubble; b != nil { // wyrand, as cheaprand
		b.rand += 0xa0761d6478bd642f
		hi, lo := math.Mul64(b.rand, b.rand^0xe7037ed1a0b428db)
		return hi ^ lo
	}
`},
	{"runtime/rand.go", "	globalRand.state.Init(*seed)\n", "	clear(seed[:])\n	globalRand.state.Init(*seed)\n"},
	{"runtime/select.go", "cheaprandn(", "randn("},
	{"runtime/time.go", "cheaprand()", "uint32(rand())"},
	{"runtime/proc.go", "if retake(now) != 0 {", "if false {"},
	{"internal/sync/mutex.go", "starvationThresholdNs = 1e6", "starvationThresholdNs = 1e18"},
	{"context/context.go", "children map[canceler]struct{}", "children []canceler"},
	{"context/context.go", "make(map[canceler]struct{})", "[]canceler{}"},
	{"context/context.go", "p.children[child] = struct{}{}", "p.children = append(p.children, child)"},
	{"context/context.go", "delete(p.children, child)", `for i, c := range p.children {
			if c == child {
				p.children = append(p.children[:i], p.children[i+1:]...)
				break
			}
		}`},
	{"context/context.go", "for child := range c.children", "for _, child := range c.children"},
}

// toolchain is the release of Go that has these lines. A go command of another release downloads it.
const toolchain = "GOTOOLCHAIN=go1.26.8"

// replays is set in that binary.
var replays string

// build returns that binary, and whether it has the earlier releases' code. The first build compiles the standard library, too.
func build(t *testing.T) (bin string, hasReleased bool) {
	dir := t.TempDir()
	golang := func(args ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Env = append(os.Environ(), toolchain, "CGO_ENABLED=0") // a call of C may let another goroutine run first
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%v: %v", cmd, err)
		}
		return strings.TrimSpace(string(out))
	}
	root := golang("env", "GOROOT")
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for _, e := range libraryEdits {
		file := filepath.Join(root, "src", e.file)
		to := filepath.Join(dir, filepath.Base(e.file))
		from := file
		if overlay.Replace[file] != "" {
			from = to
		}
		src, err := os.ReadFile(from)
		if err != nil {
			t.Fatal(err)
		}
		if strings.Count(string(src), e.old) != 1 {
			t.Fatalf("%s has no single %q: adapt libraryEdits to %s", file, e.old, toolchain)
		}
		if err := os.WriteFile(to, []byte(strings.Replace(string(src), e.old, e.new, 1)), 0o644); err != nil {
			t.Fatal(err)
		}
		overlay.Replace[file] = to
	}
	addInsertions(t, dir, overlay.Replace)
	hasReleased = addReleases(t, dir, overlay.Replace)
	b, err := json.Marshal(overlay)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, "overlay.json"), b, 0o644); err != nil {
		t.Fatal(err)
	}
	bin = filepath.Join(dir, "sim")
	// The messages of both releases have the same names. Only lookups by name would meet the wrong ones, and there are none.
	const flags = "-X rfs/test/internal/sim.replays=yes -X google.golang.org/protobuf/reflect/protoregistry.conflictPolicy=ignore"
	golang("test", "-vet=off", "-c", "-o", bin, "-overlay", filepath.Join(dir, "overlay.json"), "-ldflags="+flags, ".")
	return bin, hasReleased
}

var someSeedRan atomic.Bool

// command is one seed's process, with more flags.
func command(t *testing.T, bin string, seed int, flags ...string) *exec.Cmd {
	someSeedRan.Store(true)
	cmd := exec.CommandContext(t.Context(), bin, append([]string{"-test.run=^TestSeeds$", "-test.v", "-seed", strconv.Itoa(seed)}, flags...)...)
	cmd.Env = append(os.Environ(), "GOGC=off", "GOMAXPROCS=1")
	return cmd
}

// finish runs a seed's process to its end. It ends a process that hangs, as a goroutine holds a mutex while it waits for
// others, or that never stops computing; the process then prints all stacks. finish looks at it from outside, since a timer in
// the process would change the order of its goroutines.
func finish(cmd *exec.Cmd) error {
	if err := cmd.Start(); err != nil {
		return err
	}
	done, stuck := make(chan struct{}), make(chan error, 1)
	go func() {
		const most = 6000 // ticks of CPU time, a hundred of which are a second
		idle, was := 0, -1
		for idle < 20 && was <= most {
			select {
			case <-time.After(100 * time.Millisecond):
			case <-done:
				return
			}
			waits, ticks := threads(cmd.Process.Pid)
			if idle++; !waits || ticks != was {
				idle = 0
			}
			was = ticks
		}
		stuck <- fmt.Errorf("ended after %d checks without work and %d ticks of CPU time: the stacks show which goroutines wait", idle, was)
		_ = cmd.Process.Signal(syscall.SIGQUIT)
	}()
	err := cmd.Wait()
	close(done)
	select {
	case err = <-stuck:
	default:
	}
	return err
}

// threads reports whether all threads of a process wait, and their CPU time.
func threads(pid int) (wait bool, ticks int) {
	stats, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	for _, name := range stats {
		b, _ := os.ReadFile(name)
		var state string
		var n, user, system int
		_, rest, _ := strings.Cut(string(b), ") ")
		_, _ = fmt.Sscan(rest, &state, &n, &n, &n, &n, &n, &n, &n, &n, &n, &n, &user, &system)
		if ticks += user + system; state != "S" {
			return false, ticks
		}
	}
	return len(stats) > 0, ticks // a process that has ended is not stuck, though its output may not have been read
}

// finish ends a process that waits for ever.
func TestFinish(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "sleep", "infinity")
	if err := finish(cmd); err == nil || cmd.ProcessState.String() != "signal: quit" {
		t.Error(err, cmd.ProcessState)
	}
}

// testReplay runs a seed twice, with and without a log. All messages must be the same.
func testReplay(t *testing.T, bin string, flags ...string) {
	var said [2]string
	for i := range said {
		out, _ := command(t, bin, 1, append(flags, fmt.Sprintf("-log=%v", i == 1))...).CombinedOutput()
		said[i] = regexp.MustCompile(`network: .*`).FindString(string(out))
	}
	if said[0] == "" || said[0] != said[1] {
		t.Errorf("seed 1 %v: the first run's %q, the second's %q", flags, said[0], said[1])
	}
}

// A direct writer writes to stderr past Go's scheduler, which would let another goroutine run first.
type direct struct{}

func (direct) Write(p []byte) (int, error) {
	for at := 0; at < len(p); {
		n, _, err := syscall.RawSyscall(syscall.SYS_WRITE, 2, uintptr(unsafe.Pointer(&p[at])), uintptr(len(p)-at))
		if err != 0 {
			return at, err
		}
		at += int(n)
	}
	return len(p), nil
}
