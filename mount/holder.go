package mount

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"

	"rfs/internal/handover"
)

// The holder keeps the kernel's connection open when the mount's process dies, and then turns into its successor
// (revive.go). It is a shell, and hears of the death as the watchdog does. Unlike that, it stays in the mount's cgroup,
// so whoever kills a job or a unit ends the mount.
//
//	the mount dies             the holder runs the same program again, also if another is installed by now
//	the successor is guarded   it has a holder and a watchdog of its own, and sends the old watchdog a line
//	either dies before that    the old watchdog aborts the connection

// These are the descriptors of a holder, and so of the successor.
const (
	watchdogFD = 3 + iota
	deviceFD
	journalFD
	pipeFD
	programFD
)

// holderScript has the command in its environment, so that a search for the mount's process does not find the holder.
const holderScript = `died() { trap '' %d; [ "$RFS_ARG0" -ef /proc/self/fd/%d ] || RFS_ARG0=/proc/self/fd/%[2]d; exec%s; }; `

// A description is what journal.Head says of the mount.
type description struct {
	Offer  handover.Offer
	Device handover.Device
}

// startHolder returns the function that ends the holder. toWatchdog is for the successor's line.
func (s *Server) startHolder(toWatchdog *os.File) (stop func(), err error) {
	j := s.fs.records.Journal
	x := description{handover.Offer{Cluster: s.cfg.FS.Map().ClusterID, Root: s.cfg.Root, Device: s.number}, s.dev.agreed}
	x.Device.Number, x.Device.OwnDir = s.number, s.fs.pins.own.dir
	text, err := json.Marshal(x)
	if err != nil {
		return nil, err
	}
	j.Head.PID = int32(os.Getpid())
	clear(j.Head.Mount[copy(j.Head.Mount[:], text):])
	program, err := os.Open("/proc/self/exe")
	if err != nil {
		return nil, err
	}
	defer program.Close()
	var words string
	env := s.cfg.Successor.Environ()
	for i, arg := range append(s.cfg.Successor.Args, s.point) {
		words, env = words+fmt.Sprintf(` "$RFS_ARG%d"`, i), append(env, fmt.Sprintf("RFS_ARG%d=%s", i, arg))
	}
	cmd := exec.Command("/bin/sh", "-c", fmt.Sprintf(holderScript, int(deathSignal), programFD, words)+awaitDeath, "fuse-holder")
	cmd.Env, cmd.ExtraFiles = env, []*os.File{toWatchdog}
	for _, fd := range []int{s.dev.fd, j.FD, s.dev.retriever.pipe.Out} {
		f, failed := duplicate(fd)
		cmd.ExtraFiles, err = append(cmd.ExtraFiles, f), cmp.Or(err, failed)
	}
	if cmd.ExtraFiles = append(cmd.ExtraFiles, program); err == nil {
		stop, err = startGuard(cmd)
	}
	for _, f := range cmd.ExtraFiles[1:4] {
		_ = f.Close() // it may be nil
	}
	return stop, err
}

func duplicate(fd int) (*os.File, error) {
	fd, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
	return os.NewFile(uintptr(fd), ""), err
}

// guard starts the watchdog and the holder, and returns the function that ends them.
func (s *Server) guard() (stop func()) {
	var stops []func()
	fromHolder, toWatchdog, err := os.Pipe()
	if err == nil {
		defer func() { _ = errors.Join(fromHolder.Close(), toWatchdog.Close()) }()
		stop, err = startWatchdog(s.conn, fromHolder)
	}
	if err == nil {
		stops = append(stops, stop)
	} else {
		s.cfg.Log.Warn("the mount has no watchdog, which needs /bin/sh, and fusectl mounted on /sys/fs/fuse/connections: if this process is killed, "+
			"programs that map files may hang until root runs `umount -f`", "point", s.point, "err", err)
	}
	if s.fs.records != nil {
		if stop, err = s.startHolder(toWatchdog); err == nil {
			stops = append(stops, stop)
		} else {
			s.cfg.Log.Warn(noHolder, "err", err)
		}
	}
	return func() {
		for _, stop := range stops {
			stop()
		}
	}
}

const noHolder = "the mount has no holder, and ends if this process is killed"
