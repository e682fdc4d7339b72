package host

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"

	"golang.org/x/sys/unix"
)

// CheckFUSE returns an error that names the obstacle, if this process cannot use FUSE.
func CheckFUSE(root, allowOther bool) error {
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	switch {
	case errors.Is(err, os.ErrNotExist), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return errors.New("/dev/fuse is missing: load the kernel's FUSE with `modprobe fuse`; in a container, start it with `--device /dev/fuse`")
	case errors.Is(err, os.ErrPermission):
		return errors.New("/dev/fuse may not be opened: mount as root, or have its mode set to 0666 (`chmod 666 /dev/fuse`); in a container, start it with `--device /dev/fuse`")
	case err != nil:
		return fmt.Errorf("/dev/fuse: %w", err)
	}
	f.Close()
	if root {
		return nil
	}
	if _, err := exec.LookPath("fusermount3"); err != nil {
		return errors.New("fusermount3 is missing, which mounts for users other than root: install the package fuse3, or mount as root")
	}
	if conf, _ := os.ReadFile("/etc/fuse.conf"); allowOther && !regexp.MustCompile(`(?m)^\s*user_allow_other\s*$`).Match(conf) {
		return errors.New("allow_other is for root unless /etc/fuse.conf has the line user_allow_other: add it, or mount without allow_other")
	}
	return nil
}
