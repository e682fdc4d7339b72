package vfs

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// Discards says how a device learns of the holes in a file. The numbers are sent in the reply to a TARGET-STAT.
type Discards uint8

// The ways, and the reasons why there is none.
const (
	DiscardsUnknown     Discards = iota // the file system is neither XFS nor ext4
	DiscardsByTrim                      // the process has to call Puncher.Trim
	DiscardsByMount                     // the file system is mounted with the option discard
	DiscardsBySystem                    // trimming the root file system is left to the operating system
	DiscardsNeedless                    // the device is a hard disk that takes no discards
	DiscardsRefused                     // another device takes no discards, such as dm-crypt by default
	DiscardsDenied                      // FITRIM needs CAP_SYS_ADMIN, which the process lacks
	DiscardsUnbounded                   // the file system cannot limit a trim to a region, so that is left to the operating system
	DiscardsSwitchedOff                 // the configuration forbids holes
)

// DiscardsOf examines the file system and the device of a file.
func DiscardsOf(fsys FS, name string) Discards {
	st := sysStat(fsys, name)
	if st == nil {
		return DiscardsUnknown
	}
	view, _ := host.ViewOf(host.MountTable, st.Dev) // without /proc the type is empty
	switch root := sysStat(OS, "/"); {
	case view.Type != "xfs" && view.Type != "ext4":
		return DiscardsUnknown
	case queueAttribute(st.Dev, "discard_max_bytes") == "0":
		if queueAttribute(st.Dev, "rotational") == "1" {
			return DiscardsNeedless
		}
		return DiscardsRefused
	case view.Discard:
		return DiscardsByMount
	case root != nil && root.Dev == st.Dev:
		return DiscardsBySystem
	case !trimsRegions(view.Type):
		return DiscardsUnbounded
	}
	return probeTrim(fsys, name)
}

// trimsRegions reports whether FITRIM keeps to its range. Before Linux 6.10, XFS walks all free extents of an
// allocation group, and discards the whole of each one that touches the range. After a purge, each Trim would discard
// the same terabyte again, while writers wait for the group.
func trimsRegions(fsType string) bool { return fsType != "xfs" || host.KernelFrom(6, 10) }

// probeTrim asks the kernel to trim an empty range. It refuses that as invalid only if all else is in order. The
// process's capabilities would not tell as much, because those in a user namespace do not count.
func probeTrim(fsys FS, name string) Discards {
	f, err := fsys.Open(name, ReadOnly)
	if err != nil {
		return DiscardsUnknown
	}
	defer f.Close()
	switch err := trim(f, 0, 0, 0); {
	case err == nil || errors.Is(err, syscall.EINVAL):
		return DiscardsByTrim
	case errors.Is(err, syscall.EOPNOTSUPP):
		return DiscardsRefused
	case errors.Is(err, os.ErrPermission):
		return DiscardsDenied
	}
	return DiscardsUnknown
}

// queueAttribute returns what sysfs says about a block device's queue, or "". A partition has the queue of its disk.
func queueAttribute(dev uint64, name string) string {
	for _, queue := range []string{"queue", "../queue"} {
		path := fmt.Sprintf("/sys/dev/block/%d:%d/%s/%s", unix.Major(dev), unix.Minor(dev), queue, name)
		if text, err := os.ReadFile(path); err == nil {
			return strings.TrimSpace(string(text))
		}
	}
	return ""
}
