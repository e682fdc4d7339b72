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

// KernelTimes returns the source of timeouts for the kernel's caches, or nil if Config.Meta has no delegations. It is
// meant for a mount that is the client's only caller.
func (fs *FS) KernelTimes() KernelTimes {
	k, _ := fs.cfg.Meta.(KernelTimes)
	return k
}

// DialAhead starts connecting to the servers of a small cluster, so that a mount's first reads and writes do not wait
// for connections.
func (fs *FS) DialAhead() { fs.targets.DialAhead() }
