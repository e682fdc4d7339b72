package verbstest

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// LimitMemlock runs f while the process may lock only limit bytes. f runs on a dedicated thread, which drops
// CAP_IPC_LOCK and exits afterwards. The thread cannot be reused, because uverbs serves a thread only if it has the
// credentials with which the device was opened.
func LimitMemlock(limit uint64, f func() error) error {
	got := make(chan error)
	go func() {
		runtime.LockOSThread()
		got <- limited(limit, f)
	}()
	return <-got
}

func limited(limit uint64, f func() error) (err error) {
	var old unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_MEMLOCK, &old); err != nil {
		return err
	}
	hdr := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&hdr, &caps[0]); err != nil {
		return err
	}
	caps[0].Effective &^= 1 << unix.CAP_IPC_LOCK
	if err := unix.Capset(&hdr, &caps[0]); err != nil {
		return err
	}
	if err := unix.Setrlimit(unix.RLIMIT_MEMLOCK, &unix.Rlimit{Cur: limit, Max: old.Max}); err != nil {
		return err
	}
	defer func() {
		if e := unix.Setrlimit(unix.RLIMIT_MEMLOCK, &old); err == nil {
			err = e
		}
	}()
	return f()
}
