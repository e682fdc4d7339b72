package control

import (
	"path/filepath"

	"golang.org/x/sys/unix"

	"rfs"
)

// A node may have mounts of several clusters, and of parts of one. A command that turns a local path into a path of
// its cluster asks the mount for the cluster's ID, which is no secret.

var clusterOf = define("cluster", func(v *visit, _ struct{}) (string, error) {
	return v.files.Map().ClusterID.String(), nil
})

// Cluster returns the ID of the mount's cluster.
func (p *Handle) Cluster() (string, error) { return clusterOf.ask(p, struct{}{}) }

// Top returns the mount point of a place whose path is absolute and has no symbolic link, and the inode there.
func (p *Handle) Top() (point string, ino rfs.InodeID, _ error) {
	for point = p.Path; point != "/" && p.shares(unix.AT_FDCWD, filepath.Dir(point)); {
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
	v, _ := viewOf("/proc/self/mountinfo", unix.Mkdev(st.Dev_major, st.Dev_minor)) // without /proc there is none
	if v.fsType != "fuse.rfs" {
		return false
	}
	st, err := statx(unix.AT_FDCWD, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC)
	return err != nil || st.Ino != uint64(rfs.RootInode)
}
