package mount_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount"
	"rfs/mount/mounttest"
)

func mountedAt(t *testing.T, dir string) bool {
	t.Helper()
	points, err := mount.Mounts()
	check(t, err)
	return slices.Contains(points, dir)
}

func TestMountPointsThatCannotBe(t *testing.T) {
	s, root := mounttest.Shared(t)
	for dir, remedy := range map[string]string{
		root:                   "umount " + root, // mounted already
		root + "/no/such":      "mkdir -p",
		s.Point(t, "x") + "/y": "mkdir -p",
	} {
		err := s.Do(mounttest.Request{Op: "mount", Dir: dir})
		if err == nil || !strings.Contains(err.Error(), remedy) {
			t.Errorf("%s: %v; want it to say %q", dir, err, remedy)
		}
	}
	if err := s.Do(mounttest.Request{Op: "mount", Dir: s.Point(t, "x"), Options: "bogus"}); err == nil || !strings.Contains(err.Error(), "bogus") {
		t.Errorf("a bogus option: %v", err)
	}
}

func TestReadOnly(t *testing.T) {
	s, root := mounttest.Shared(t)
	f := create(t, root+"/of-the-other-mount", 'x')
	t.Cleanup(func() { os.Remove(f) })
	ro := s.Mount(t, "ro", "ro")
	content(t, ro+"/of-the-other-mount", "x")
	_, err := unix.Open(ro+"/new", unix.O_CREAT|unix.O_WRONLY, 0o644)
	want(t, "create", err, unix.EROFS)
	want(t, "unlink", unix.Unlink(ro+"/of-the-other-mount"), unix.EROFS)
	want(t, "chmod", unix.Chmod(ro+"/of-the-other-mount", 0), unix.EROFS)
}

func TestSetuidIsOffUnlessAsked(t *testing.T) {
	s, root := mounttest.Shared(t)
	plain := s.Mount(t, "plain", "")
	for dir, nosuid := range map[string]bool{root: false, plain: true} {
		var st unix.Statfs_t
		check(t, unix.Statfs(dir, &st))
		if st.Flags&unix.ST_NOSUID != 0 != nosuid || st.Flags&unix.ST_NODEV != 0 != nosuid {
			t.Errorf("%s: flags %#x", dir, st.Flags)
		}
	}
}

// A mount that somebody uses goes from the tree at once, and serves them until they are done.
func TestUnmountOfABusyMount(t *testing.T) {
	s, _ := mounttest.Shared(t)
	dir := s.Mount(t, "busy", "")
	f := create(t, dir+"/busy-file", []byte("still here")...)
	user := exec.Command("cat")
	user.Dir = dir
	in, err := user.StdinPipe()
	check(t, err)
	check(t, user.Start())
	fd := open(t, f, unix.O_RDWR)
	done := make(chan error, 1)
	go func() { done <- s.Do(mounttest.Request{Op: "unmount", Dir: dir}) }()
	eventually(t, "the mount is out of the tree", func() bool { return !mountedAt(t, dir) })
	b := make([]byte, 20)
	if n, err := unix.Pread(fd, b, 0); err != nil || string(b[:n]) != "still here" {
		t.Errorf("who uses it reads %q, %v", b[:n], err)
	}
	check(t, unix.Close(fd))
	in.Close()
	check(t, user.Wait())
	check(t, <-done)
	_, root := mounttest.Shared(t)
	check(t, os.Remove(root+"/busy-file"))
}

// A mount without users ends well also when nobody waits for it.
func TestCutOff(t *testing.T) {
	s, _ := mounttest.Shared(t)
	dir := s.Point(t, "cut")
	for range 20 {
		check(t, s.Do(mounttest.Request{Op: "mount", Dir: dir}))
		check(t, unix.Stat(dir, new(unix.Stat_t)))
		check(t, s.Do(mounttest.Request{Op: "cut", Dir: dir}))
	}
}

// A mount that is cut off ends although a program still uses it.
func TestCutOffWhileBusy(t *testing.T) {
	s, _ := mounttest.Shared(t)
	dir := s.Mount(t, "cut-busy", "")
	fd := open(t, dir, unix.O_RDONLY|unix.O_DIRECTORY)
	defer unix.Close(fd)
	check(t, s.Do(mounttest.Request{Op: "cut", Dir: dir}))
	want(t, "stat of a file that was open", unix.Fstatat(fd, "file", new(unix.Stat_t), 0), unix.ENOTCONN)
}

// When somebody else unmounts it, the serving process learns of it.
func TestUnmountByAnother(t *testing.T) {
	s, _ := mounttest.Shared(t)
	dir := s.Mount(t, "other", "")
	create(t, dir+"/other-file", 'x')
	check(t, unix.Unlink(dir+"/other-file"))
	eventually(t, "umount", func() bool { return unix.Unmount(dir, 0) == nil })
	check(t, s.Do(mounttest.Request{Op: "unmount", Dir: dir}))
	check(t, s.Do(mounttest.Request{Op: "mount", Dir: dir}))
}

// A signal ends the mounts cleanly: what was written and closed is there after.
func TestSignalUnmounts(t *testing.T) {
	s := mounttest.Own(t)
	dir := s.Point(t, "mnt")
	create(t, dir+"/f", 'x')
	check(t, s.Signal(syscall.SIGTERM))
	if mountedAt(t, dir) {
		t.Error("the mount is still there")
	}
}

// The mount of a process that was killed is cleared away by the next mount.
func TestDeadMountIsCleared(t *testing.T) {
	s := mounttest.Own(t)
	dir := s.Point(t, "mnt")
	_ = s.Signal(syscall.SIGKILL)
	eventually(t, "ENOTCONN from the dead mount", func() bool { // the kernel keeps attributes for a moment
		return errors.Is(unix.Stat(dir, new(unix.Stat_t)), unix.ENOTCONN)
	})
	next, _ := mounttest.Shared(t)
	check(t, next.Do(mounttest.Request{Op: "mount", Dir: dir}))
	create(t, dir+"/alive", 'x')
	check(t, unix.Unlink(dir+"/alive"))
	check(t, next.Do(mounttest.Request{Op: "unmount", Dir: dir}))
}

// Without an answer from the cluster a soft mount fails with EIO; on a hard one a program waits, and can be killed.
func TestClusterOutOfReach(t *testing.T) {
	s := mounttest.Own(t)
	soft, hard := s.Point(t, "soft"), s.Point(t, "mnt")
	eventually(t, "soft mount", func() bool { // on a busy machine, a healthy cluster can miss this timeout, too
		return s.Do(mounttest.Request{Op: "mount", Dir: soft, Options: "soft,timeo=1s"}) == nil
	})
	create(t, hard+"/f", 'x')
	for i := range 2 { // of three
		check(t, s.Do(mounttest.Request{Op: "stop-meta", Target: i}))
	}
	want(t, "soft", unix.Mkdir(soft+"/d", 0o755), unix.EIO)
	waits := exec.Command("stat", hard+"/f")
	check(t, waits.Start())
	eventually(t, "stat waits", func() bool {
		b, _ := os.ReadFile(fmt.Sprintf("/proc/%d/wchan", waits.Process.Pid))
		return strings.Contains(string(b), "request_wait") || strings.Contains(string(b), "fuse")
	})
	check(t, waits.Process.Kill())
	var exit *exec.ExitError
	if err := waits.Wait(); !errors.As(err, &exit) { // hangs if it cannot be killed
		t.Errorf("stat: %v", err)
	}
	for i := range 2 {
		check(t, s.Do(mounttest.Request{Op: "start-meta", Target: i}))
	}
	content(t, hard+"/f", "x")
	eventually(t, "mkdir on the soft mount", func() bool {
		err := unix.Mkdir(soft+"/e", 0o755)
		if errors.Is(err, unix.EIO) {
			return false
		}
		if !errors.Is(err, unix.EEXIST) { // a call that has timed out may still take effect
			check(t, err)
		}
		return true
	})
}

// A process that has written and holds locks can be killed while nobody answers; the mount writes the rest when
// somebody does.
func TestKilledInAnOutage(t *testing.T) {
	s := mounttest.Own(t)
	dir := s.Point(t, "mnt")
	l := newLocker(t, dir+"/f")
	for _, c := range []string{"flock ex", "setlk w 0 10", "ofd r 10 10", "map"} {
		l.want(c, "ok")
	}
	waiter := newLocker(t, dir+"/f")
	waiter.send("setlkw w 0 1")
	waiter.blocked()
	for i := range 2 { // of three
		check(t, s.Do(mounttest.Request{Op: "stop-meta", Target: i}))
	}
	l.want("write", "ok")
	for _, p := range []*locker{l, waiter} {
		check(t, p.cmd.Process.Kill())
		_ = p.cmd.Wait() // hangs if it cannot be killed
	}
	for i := range 2 {
		check(t, s.Do(mounttest.Request{Op: "start-meta", Target: i}))
	}
	next := newLocker(t, dir+"/f")
	for _, c := range []string{"flock ex", "setlkw w 0 0"} {
		next.want(c, "ok")
	}
	b, err := os.ReadFile(dir + "/f")
	if err != nil || len(b) != 8192 || string(b[:7]) != "written" || string(b[4096:4102]) != "mapped" {
		t.Errorf("%d bytes, %v: %.10q", len(b), err, b)
	}
}

// Pods with a user namespace see a volume through a mount that maps their users' ids to those of the files.
func TestMappedIDs(t *testing.T) {
	dir := posix(t)
	const first = 100_000
	ids := []syscall.SysProcIDMap{{ContainerID: 0, HostID: first, Size: 65536}}
	pod := exec.Command("cat")
	pod.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids}
	in, err := pod.StdinPipe()
	check(t, err)
	if err := pod.Start(); err != nil {
		t.Skip("no user namespaces here:", err)
	}
	defer func() { in.Close(); check(t, pod.Wait()) }()
	ns := open(t, fmt.Sprintf("/proc/%d/ns/user", pod.Process.Pid), unix.O_RDONLY)
	tree, err := unix.OpenTree(unix.AT_FDCWD, dir, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
	check(t, err)
	defer unix.Close(tree)
	attr := &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(ns)}
	if err := unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, attr); errors.Is(err, unix.EINVAL) {
		t.Skip("FUSE maps no ids before Linux 6.12")
	} else if err != nil {
		t.Fatal(err)
	}
	asUser(t, first+me, first+me, func() {
		fd, err := unix.Openat(tree, "f", unix.O_CREAT|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
		check(t, err)
		check(t, write(fd, []byte("pod"), 0))
		if st := fstat(t, fd); st.Uid != first+me {
			t.Errorf("the pod sees user %d", st.Uid)
		}
		check(t, unix.Close(fd))
		check(t, unix.Mkdirat(tree, "d", 0o700))
		fd, err = unix.Openat(tree, ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
		check(t, err)
		check(t, unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), tree, "tmp", unix.AT_SYMLINK_FOLLOW))
		check(t, unix.Close(fd))
	})
	// The kernel refuses a file whose owner the mount does not map, with a name or without.
	for name, flags := range map[string]int{"root": unix.O_CREAT, ".": unix.O_TMPFILE} {
		_, err := unix.Openat(tree, name, flags|unix.O_RDWR|unix.O_CLOEXEC, 0o600)
		want(t, "a new file of a user who is not mapped", err, unix.EOVERFLOW)
	}
	for _, n := range []string{"/f", "/d", "/tmp"} {
		if st := stat(t, dir+n); st.Uid != me || st.Gid != me {
			t.Errorf("%s belongs to %d:%d", n, st.Uid, st.Gid)
		}
	}
	content(t, dir+"/f", "pod")
}
