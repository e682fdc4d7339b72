package mount

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"rfs/internal/handover"
)

// The holder keeps the kernel's connection open when the mount's process dies, and then turns into its successor
// (revive.go). It is a shell, and hears of the death as the watchdog does. Unlike that, it stays in the mount's cgroup,
// so whoever kills a job or a unit ends the mount.
//
//	the mount dies             the holder runs the same program again, also if another is installed by now
//	the successor connects     it has a holder of its own, which keeps the old watchdog waiting
//	it serves                  it has a new holder and a new watchdog, and sends the old watchdog a line
//	it dies without a holder   the old watchdog aborts the connection

// These are the descriptors of a holder, and so of the successor.
const (
	watchdogFD = 3 + iota
	deviceFD
	journalFD
	pipeFD
	programFD
)

// holderScript has the command in its environment, so that a search for the mount's process does not find the holder.
const holderScript = `died() { trap '' %d; unset PWD OLDPWD; [ "$RFS_ARG0" -ef /proc/self/fd/%d ] || RFS_ARG0=/proc/self/fd/%[2]d; exec%s; }; `

// A description is what journal.Head says of the mount.
type description struct {
	Offer  handover.Offer
	Device handover.Device
}

// startHolder returns the function that ends the holder. toWatchdog is for the successor's line.
func (s *Server) startHolder(toWatchdog *os.File, ended chan struct{}) (stop func(), err error) {
	j := s.fs.records.Journal
	x := description{handover.Offer{Cluster: s.cfg.FS.Map().ClusterID, Root: s.cfg.Root, Device: s.number}, s.dev.agreed}
	x.Device.Number, x.Device.OwnDir = s.number, s.fs.pins.own.dir
	text, err := json.Marshal(x)
	if err != nil {
		return nil, err
	}
	j.Head.PID = int32(os.Getpid())
	clear(j.Head.Mount[copy(j.Head.Mount[:], text):])
	return runHolder(s.cfg.Successor, s.point, ended, int(toWatchdog.Fd()), s.dev.fd, j.FD, s.dev.retriever.pipe.Out)
}

// runHolder starts a holder with the descriptors from watchdogFD to pipeFD.
func runHolder(successor *exec.Cmd, point string, ended chan struct{}, fds ...int) (stop func(), err error) {
	program, err := os.Open("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	defer program.Close()
	var words string
	env := offMount(successor.Environ(), point)
	for i, arg := range append(successor.Args, point) {
		words, env = words+fmt.Sprintf(` "$RFS_ARG%d"`, i), append(env, fmt.Sprintf("RFS_ARG%d=%s", i, arg))
	}
	cmd := exec.Command("/bin/sh", "-c", fmt.Sprintf(holderScript, int(deathSignal), programFD, words)+awaitDeath, "fuse-holder")
	cmd.Env = env
	for _, fd := range fds {
		f, failed := duplicate(fd)
		cmd.ExtraFiles, err = append(cmd.ExtraFiles, f), cmp.Or(err, failed)
	}
	if cmd.ExtraFiles = append(cmd.ExtraFiles, program); err == nil {
		stop, err = startGuard(cmd, ended)
	}
	for _, f := range cmd.ExtraFiles[:len(fds)] {
		_ = f.Close() // it may be nil
	}
	return stop, err
}

// offMount returns an environment without paths into the mount. A shell would wait for them, while the mount waits for it.
// Shells also visit PWD and OLDPWD, which may lead there by a link.
func offMount(env []string, point string) (kept []string) {
	isInside := func(path string) bool { return strings.HasPrefix(filepath.Clean(path)+"/", point+"/") }
	for _, v := range env {
		name, value, _ := strings.Cut(v, "=")
		if paths := slices.DeleteFunc(strings.Split(value, ":"), isInside); len(paths) > 0 && name != "PWD" && name != "OLDPWD" {
			kept = append(kept, name+"="+strings.Join(paths, ":"))
		}
	}
	return kept
}

func duplicate(fd int) (*os.File, error) {
	fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	return os.NewFile(uintptr(fd), ""), err
}
