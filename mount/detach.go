package mount

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
)

// Detach unmounts rfs from dir, whichever process serves the mount. Root unmounts directly, and other users go through
// fusermount3. Unless lazy is set, Detach fails while programs are using the mount.
func Detach(dir string, lazy bool) error {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	points, err := Mounts()
	if err != nil {
		return err
	}
	if !slices.Contains(points, abs) {
		if abs, err = filepath.EvalSymlinks(abs); err != nil || !slices.Contains(points, abs) {
			others := ""
			if len(points) > 0 {
				others = fmt.Sprintf(" (rfs is mounted on %q)", points)
			}
			return fmt.Errorf("umount %s: no rfs is mounted there%s: %w", dir, others, rfs.ErrNotFound)
		}
	}
	flags, args := 0, []string{"-u", "-q", "--", abs}
	if lazy {
		flags, args = unix.MNT_DETACH, append([]string{"-z"}, args...)
	}
	switch err := unix.Unmount(abs, flags); {
	case errors.Is(err, unix.EPERM):
		if out, err := exec.Command("fusermount3", args...).CombinedOutput(); err != nil {
			return fmt.Errorf("umount %s: fusermount3: %s: %w", dir, bytes.TrimSpace(out), err)
		}
	case errors.Is(err, unix.EBUSY):
		return fmt.Errorf("umount %s: programs still use it: `fuser -vm %s` lists them; --lazy unmounts once they end: %w", dir, dir, err)
	case err != nil:
		return fmt.Errorf("umount %s: %w", dir, err)
	}
	return nil
}
