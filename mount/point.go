package mount

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// fsType is the type of the file system in /proc/mounts.
const fsType = "fuse.rfs"

// preparePoint checks that dir can be mounted upon, and clears away a mount of rfs whose process died.
// It returns the absolute path without symbolic links.
func preparePoint(dir string) (string, error) {
	if dir == "" {
		return "", errors.New("mount point: no directory given")
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return "", fmt.Errorf("mount point %s: %w", dir, err)
	}
	st, err := os.Stat(abs)
	if errors.Is(err, syscall.ENOTCONN) || errors.Is(err, syscall.ECONNABORTED) {
		if err := clearDead(abs); err != nil {
			return "", err
		}
		st, err = os.Stat(abs)
	}
	switch {
	case errors.Is(err, os.ErrNotExist):
		return "", fmt.Errorf("mount point %s does not exist: create it with `mkdir -p %s`", dir, quote(abs))
	case errors.Is(err, os.ErrPermission):
		return "", fmt.Errorf("mount point %s: %w: a directory above it is closed to you; mount as root or elsewhere", dir, err)
	case err != nil:
		return "", fmt.Errorf("mount point %s: %w", dir, err)
	case !st.IsDir():
		return "", fmt.Errorf("mount point %s is not a directory: name an (empty) directory", dir)
	}
	if abs, err = filepath.EvalSymlinks(abs); err != nil {
		return "", fmt.Errorf("mount point %s: %w", dir, err)
	}
	if m, ok := mountedAt(abs); ok {
		return "", fmt.Errorf("mount point %s is busy: %s of type %s is mounted there; unmount it with `umount %s`, or name another directory",
			dir, m.Source, m.Type, quote(abs))
	}
	return abs, nil
}

// clearDead unmounts the mount at dir, whose serving process has died, provided that it is an rfs mount.
func clearDead(dir string) error {
	m, ok := mountedAt(dir)
	if !ok || m.Type != fsType {
		return fmt.Errorf("mount point %s is below a dead mount (%s, type %s): its process is gone; clear it with `umount -l %s`",
			dir, m.Source, m.Type, quote(dir))
	}
	if err := detach(dir); err != nil {
		return fmt.Errorf("mount point %s has a dead mount of rfs, left by a process that died, and it cannot be cleared: %w; clear it with `umount -l %s` as root",
			dir, err, quote(dir))
	}
	return nil
}

// detach takes the mount out of the tree at once; it ends when its last user does.
func detach(dir string) error {
	err := unix.Unmount(dir, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW)
	if err == unix.EPERM {
		return fusermount("-u", "-z", "-q", dir)
	}
	return err
}

// unmount takes the mount out of the tree, or fails with EBUSY when it is in use.
func unmount(dir string) error {
	err := unix.Unmount(dir, unix.UMOUNT_NOFOLLOW)
	if errors.Is(err, unix.EPERM) {
		if err = fusermount("-u", "-q", dir); err != nil {
			// fusermount3 does not say why it failed, so assume that the mount is busy.
			return fmt.Errorf("%w (%w)", unix.EBUSY, err)
		}
	}
	return err
}

func fusermount(args ...string) error {
	out, err := exec.Command("fusermount3", args...).CombinedOutput()
	if err != nil && len(out) > 0 {
		return fmt.Errorf("fusermount3: %s", bytes.TrimSpace(out))
	}
	return err
}

// mountError explains why mount(2) or fusermount3 failed.
func mountError(dir string, root bool, err error) error {
	switch {
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("mount on %s: %w: another program is mounting there or uses it; see `fuser -vm %s`", dir, err, quote(dir))
	case errors.Is(err, unix.ENODEV):
		return fmt.Errorf("mount on %s: %w: the kernel has no FUSE; load it with `modprobe fuse`", dir, err)
	case errors.Is(err, unix.EPERM) && root:
		return fmt.Errorf("mount on %s: %w: this root may not mount; in a container, start it with `--cap-add SYS_ADMIN --device /dev/fuse`", dir, err)
	}
	return fmt.Errorf("mount on %s: %w", dir, err)
}

// A mounted is an entry in this process's mount table.
type mounted host.Mount

// mountedAt returns the topmost mount at exactly dir.
func mountedAt(dir string) (mounted, bool) { return findMount(host.MountTable, dir) }

func findMount(table, dir string) (last mounted, ok bool) {
	all, _ := host.ReadMounts(table) // without /proc, no mount is found
	for _, m := range all {
		if m.Point == dir {
			last, ok = mounted(m), true
		}
	}
	return last, ok
}

// A mountUser is a process that keeps a mount busy.
type mountUser struct {
	pid  int
	name string
	what string // "works in it", "has FILE open", ...
}

func (u mountUser) String() string { return fmt.Sprintf("%s (pid %d) %s", u.name, u.pid, u.what) }

// usersOf lists the processes that use the mount at dir, as far as this process may see them. It reads links
// only and never asks the file system itself, which may hang.
func usersOf(dir string) (users []mountUser) {
	procs, _ := filepath.Glob("/proc/[0-9]*")
	for _, proc := range procs {
		pid, _ := strconv.Atoi(filepath.Base(proc))
		if what := useOf(proc, dir); what != "" && pid != os.Getpid() {
			name, _ := os.ReadFile(proc + "/comm")
			users = append(users, mountUser{pid, strings.TrimSpace(string(name)), what})
		}
	}
	slices.SortFunc(users, func(a, b mountUser) int { return a.pid - b.pid })
	return users
}

func useOf(proc, dir string) string {
	for link, what := range map[string]string{"cwd": "works in it", "root": "has it as root", "exe": "runs from it"} {
		if at, err := os.Readlink(proc + "/" + link); err == nil && within(at, dir) {
			return what
		}
	}
	fds, _ := os.ReadDir(proc + "/fd")
	for _, fd := range fds {
		if at, err := os.Readlink(proc + "/fd/" + fd.Name()); err == nil && within(at, dir) {
			return "has " + at + " open"
		}
	}
	if maps, err := os.ReadFile(proc + "/maps"); err == nil && bytes.Contains(maps, []byte(" "+dir+"/")) {
		return "has a file mapped"
	}
	return ""
}

func within(path, dir string) bool { return path == dir || strings.HasPrefix(path, dir+"/") }

// quote returns s as a word for a shell.
func quote(s string) string {
	if regexp.MustCompile(`^[\w/.+=:@%[:^ascii:]-]+$`).MatchString(s) {
		return s
	}
	return "'" + strings.ReplaceAll(s, "'", `'\''`) + "'"
}
