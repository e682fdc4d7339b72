package control

import (
	"path/filepath"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/host"
)

// A node may have mounts of several clusters, and of parts of one. A command that turns a local path into a path of
// its cluster asks the mount for the cluster's ID, which is no secret.

// Cluster returns the ID of the mount's cluster.
func (h *Handle) Cluster() (string, error) { return ClusterRequest.ask(h, struct{}{}) }

// Top returns the mount point of a handle whose path is absolute and has no symbolic link, and the inode there.
func (h *Handle) Top() (point string, ino rfs.InodeID, _ error) {
	for point = h.Path; point != "/" && h.sameMount(unix.AT_FDCWD, filepath.Dir(point)); {
		point = filepath.Dir(point)
	}
	st, err := statx(unix.AT_FDCWD, point, 0)
	return point, rfs.InodeID(st.Ino), err
}

// WorksBelowRoot reports whether the working directory is on a mount of rfs, and is not the root of its cluster. That
// also holds at the mount point of a job's space, and in a directory that has been removed.
func WorksBelowRoot() bool {
	var st unix.Statx_t
	if unix.Statx(unix.AT_FDCWD, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st) != nil { // asks no mount
		return false
	}
	v, _ := host.ViewOf(host.MountTable, unix.Mkdev(st.Dev_major, st.Dev_minor)) // without /proc there is none
	if v.Type != "fuse.rfs" {
		return false
	}
	st, err := statx(unix.AT_FDCWD, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	return err != nil || st.Ino != uint64(rfs.RootInode)
}
