package mount_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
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

// A mount is killed while it has the kernel drop a page that only the mount could finish. It ends, and so does its
// program.
func TestKilledWhileDroppingPages(t *testing.T) {
	t.Run("alone", func(t *testing.T) {
		s := mounttest.Own(t)
		killWhileDropping(t, s, func() {})
	})
	t.Run("with its cgroup", func(t *testing.T) {
		group := newCgroup(t)
		s := mounttest.Own(t)
		check(t, os.WriteFile(group+"/cgroup.procs", fmt.Append(nil, s.Pid()), 0))
		killWhileDropping(t, s, func() { check(t, os.WriteFile(group+"/cgroup.kill", []byte("1"), 0)) })
	})
}

// newCgroup makes a cgroup of version 2 below that of this process, for the time of the test.
func newCgroup(t *testing.T) string {
	text, err := os.ReadFile("/proc/self/cgroup")
	check(t, err)
	_, own, _ := strings.Cut("\n"+string(text), "\n0::")
	own, _, _ = strings.Cut(own, "\n")
	for _, top := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} {
		if _, err := os.Stat(top + own + "/cgroup.controllers"); err != nil {
			continue
		}
		dir, err := os.MkdirTemp(top+own, "rfs-test")
		if err != nil {
			continue
		}
		t.Cleanup(func() { eventually(t, "the cgroup is empty", func() bool { return os.Remove(dir) == nil }) })
		if _, err := os.Stat(dir + "/cgroup.kill"); err == nil {
			return dir
		}
	}
	t.Skip("it needs a cgroup with cgroup.kill (Linux 5.14), and the right to make one")
	return ""
}

// killWhileDropping calls kill when a thread of s waits for a page, and then sends SIGKILL to s and its program.
func killWhileDropping(t *testing.T, s *mounttest.Server, kill func()) {
	a, b := s.Point(t, "first"), s.Point(t, "second")
	for _, dir := range []string{a, b} {
		check(t, s.Do(mounttest.Request{Op: "mount", Dir: dir}))
	}
	create(t, a+"/f", make([]byte, 1<<20)...)
	other := open(t, b+"/f", unix.O_RDWR)
	program := play(t, "store", a+"/f")
	check(t, program.Start())
	ended := make(chan struct{})
	defer func() {
		_ = unix.Unmount(a, unix.MNT_FORCE) // frees both processes if the test fails
		_ = program.Process.Kill()
	}()
	eventually(t, "a thread waits for a page", func() bool {
		// Pages are dropped only while another client writes the file. The busy one soon has it to itself again.
		_, err := unix.Pwrite(other, []byte{1}, 1)
		check(t, err)
		for range 500 { // pages are dropped only four times a second, so few looks find such a thread
			if n, _ := threads(s.Pid()); n['D'] > 0 && stopIfStuck(t, s.Pid()) {
				return true
			}
		}
		return false
	})
	kill()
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

// stopIfStuck stops a process, and lets it continue unless one of its threads stays blocked in the kernel.
func stopIfStuck(t *testing.T, pid int) (stuck bool) {
	check(t, unix.Kill(pid, unix.SIGSTOP))
	eventually(t, "the mount stops", func() bool {
		n, all := threads(pid)
		stuck = n['D'] > 0
		return n['T']+n['D'] == all
	})
	if !stuck {
		check(t, unix.Kill(pid, unix.SIGCONT))
	}
	return stuck
}
