package mount_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// storeRole stores into a mapping of os.Args[1] until the mount fails.
func storeRole() error {
	fd, err := unix.Open(os.Args[1], unix.O_RDWR, 0)
	if err != nil {
		return err
	}
	m, err := unix.Mmap(fd, 0, 1<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	for err == nil {
		for at := 0; at < len(m); at += 4096 {
			m[at]++
		}
	}
	return err
}

// threads counts the threads of a process by their state.
func threads(pid int) (byState map[byte]int, all int) {
	byState = map[byte]int{}
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", pid))
	for _, f := range files {
		if b, err := os.ReadFile(f); err == nil && len(b) > 0 {
			byState[b[bytes.LastIndexByte(b, ')')+2]]++
			all++
		}
	}
	return byState, all
}

// A mount is killed while it has the kernel drop a page that only the mount could finish. It ends, and so does its program.
func TestKilledWhileDroppingPages(t *testing.T) {
	s := mounttest.Own(t)
	a, b := s.Point(t, "mnt"), s.Point(t, "second")
	check(t, s.Do(mounttest.Request{Op: "mount", Dir: b}))
	create(t, a+"/f", make([]byte, 1<<20)...)
	open(t, b+"/f", unix.O_RDWR) // the file is shared, so that its pages are dropped all the time
	program := play(t, "store", a+"/f")
	check(t, program.Start())
	ended := make(chan struct{})
	defer func() {
		_ = unix.Unmount(a, unix.MNT_FORCE) // frees both processes if the test fails
		_ = program.Process.Kill()
	}()
	eventually(t, "a thread waits for a page", func() bool {
		check(t, unix.Kill(s.Pid(), unix.SIGSTOP))
		var stuck bool
		eventually(t, "the mount stops", func() bool {
			n, all := threads(s.Pid())
			stuck = n['D'] > 0
			return n['T']+n['D'] == all
		})
		if !stuck {
			check(t, unix.Kill(s.Pid(), unix.SIGCONT))
		}
		return stuck
	})
	go func() {
		defer close(ended)
		_ = s.Signal(syscall.SIGKILL)
		_ = program.Process.Kill()
		_ = program.Wait()
	}()
	select {
	case <-ended:
	case <-time.After(30 * time.Second):
		t.Error("the mount or its program cannot be killed")
		_ = unix.Unmount(a, unix.MNT_FORCE)
		<-ended
	}
}
