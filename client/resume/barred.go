package resume

import (
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
)

// Programs such as SQLite and LMDB share a table through a mapping that they never sync. Each holds a read lock of
// fcntl(2) on it, and one that finds no such lock builds the table anew. If stores have died with a process, that lock
// would vouch for an old table, and committed transactions would vanish. So such a file is barred:
//
//   - Its read locks end, as at the death of the node.
//   - This node cannot open it until their owners have closed it. A new handle would make their mappings work again.

// ErrDied is the error of handles whose file had changes that only a dead process knew. It is meant for rfs's own mount.
var ErrDied error = loss("the file's last changes may be lost with the mount's process")

// bars reports whether the handle bars its file. FS.mu is held.
func (f *File) bars() bool {
	if err := f.err(); err == nil || !f.writes() || err.Error() != ErrDied.Error() { // a handover passes only the text
		return false
	}
	for who := range f.owners {
		if !who.flock {
			return true
		}
	}
	return false
}

func (fs *FS) isBarred(id rfs.InodeID) bool {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	of := fs.files[id]
	return of != nil && slices.ContainsFunc(of.handles, (*File).bars)
}

func vouches(l attr.LockSpec) bool { return !l.Flock && l.Type == attr.ReadLock }
