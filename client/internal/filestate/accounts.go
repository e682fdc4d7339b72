package filestate

import (
	"sync/atomic"

	"rfs"
	"rfs/raftmeta/attr"
)

// Accounts names the directory, the user and the group whose quotas count a file. Its methods need no lock.
type Accounts struct {
	dir   atomic.Uint64 // 0 if no directory above the file has a quota
	owner atomic.Uint64 // the user in the upper half and the group in the lower, so that both change together
}

// Adopt accepts the accounts from newer attributes.
func (c *Accounts) Adopt(a *attr.Attr) {
	c.dir.Store(uint64(a.Account))
	if a.Mode != 0 { // the answer to a close names no owner
		c.owner.Store(uint64(a.UID)<<32 | uint64(a.GID))
	}
}

// All returns the three accounts, whether or not they have limits.
func (c *Accounts) All() attr.Accounts {
	owner := c.owner.Load()
	return attr.Accounts{rfs.InodeID(c.dir.Load()), attr.UserAccount(uint32(owner >> 32)), attr.GroupAccount(uint32(owner))}
}
