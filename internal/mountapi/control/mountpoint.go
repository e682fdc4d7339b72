package control

import (
	"path/filepath"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/host"
)

// A node may have mounted several clusters, or only subtrees of a cluster. A command that translates a local path into
// a cluster path therefore asks the mount for the cluster's ID, which is not secret.

// Cluster returns the ID of the mount's cluster.
func (h *Handle) Cluster() (string, error) { return ClusterRequest.ask(h, struct{}{}) }

// Top returns the handle's mount point and its inode. The handle's path must be absolute and free of symbolic links.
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
	// This statx sends no request to a mount.
	if unix.Statx(unix.AT_FDCWD, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, 0, &st) != nil {
		return false
	}
	v, _ := host.ViewOf(host.MountTable, unix.Mkdev(st.Dev_major, st.Dev_minor)) // without /proc the view is empty
	if v.Type != "fuse.rfs" {
		return false
	}
	st, err := statx(unix.AT_FDCWD, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	return err != nil || st.Ino != uint64(rfs.RootInode)
}
