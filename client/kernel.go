package client

import (
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// KernelTimes says how long a kernel may keep names and attributes. *session.Client implements and documents it.
type KernelTimes interface {
	KeepName(dir rfs.InodeID, name string, a *attr.Attr) time.Duration
	KeepAttr(a *attr.Attr) time.Duration
	KeepNew(a *attr.Attr) (closed func())
	LookupKept(dir rfs.InodeID, name string) (attr.Attr, time.Duration)
}

var _ KernelTimes = (*session.Client)(nil)

// KernelTimes is for a mount through which all calls of the client come. It returns nil if Config.Meta has no
// delegations.
func (fs *FS) KernelTimes() KernelTimes {
	k, _ := fs.cfg.Meta.(KernelTimes)
	return k
}

// DialAhead begins to connect to the servers of a small cluster, so that the first reads and writes of a mount need
// not.
func (fs *FS) DialAhead() { fs.targets.DialAhead() }
