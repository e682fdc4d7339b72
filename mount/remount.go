package mount

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"rfs"
)

// Remount changes ro, suid, dev, noexec and noatime of the rfs that is mounted on dir, for the option remount of
// mount(8). Options that opts does not name stay as they are. All other options need a new mount.
func Remount(dir, opts string, sloppy bool) error {
	abs, err := filepath.Abs(dir)
	if err != nil {
		return fmt.Errorf("remount %s: %w", dir, err)
	}
	m, ok := mountedAt(abs)
	if !ok || m.Type != fsType {
		return fmt.Errorf("remount %s: no rfs is mounted there; mount it without the option remount: %w", dir, rfs.ErrNotFound)
	}
	o, err := ParseOptions(m.options(), opts, sloppy)
	if err != nil {
		return err
	}
	flags, _ := o.flags()
	if !o.NoAtime {
		flags |= unix.MS_RELATIME // without a flag for access times the kernel keeps the old one
	}
	if err := unix.Mount(m.Source, abs, m.Type, flags|unix.MS_REMOUNT, ""); errors.Is(err, unix.EPERM) {
		return fmt.Errorf("remount %s: %w: only root can", dir, err)
	} else if err != nil {
		return fmt.Errorf("remount %s: %w", dir, err)
	}
	return nil
}

// options returns the options of the mount as it is now.
func (m *mounted) options() Options {
	o := DefaultOptions(true)
	o.Suid, o.Dev = true, true
	for word := range strings.SplitSeq(m.Options, ",") {
		if set, ok := setters[word]; ok {
			set(&o)
		}
	}
	return o
}
