package client

import (
	"context"
	"math"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// A client that alone uses a file empties it without the service and the targets: the session gives the file a new
// object (session.Client.Overwrite). A file that was not open then takes the way of a new one. Answers of the service
// that were under way have the old content, and the client knows them by attr.Shared.Version.

// open opens a file at the metadata service. A file that the session has emptied counts as created.
func (fs *FS) open(ctx context.Context, id rfs.InodeID, flags OpenFlags) (attr.OpenResult, error) {
	if flags&OpenTruncate != 0 && !fs.cfg.NoCache {
		res := fs.overwrite(id, flags)
		if !res.Created && fs.meta.PrepareOverwrite(ctx, id) {
			res = fs.overwrite(id, flags)
		}
		if res.Created {
			return res, nil
		}
	}
	return fs.meta.Open(ctx, id, openMode(flags))
}

// overwrite empties a file that nobody else here uses, and forgets all that the client remembers of its old content.
func (fs *FS) overwrite(id rfs.InodeID, flags OpenFlags) attr.OpenResult {
	fs.mu.Lock() // no other open begins
	defer fs.mu.Unlock()
	if fs.opening[id] > 1 {
		return attr.OpenResult{}
	}
	res, object := fs.meta.Overwrite(id, openMode(flags))
	if res.Created = object != 0; res.Created {
		ino := newInode(fs, &res.Attr)
		fs.inodes[id], ino.size.emptied = ino, res.Attr.Shared.Version
		delete(fs.unsynced, id)
	}
	return res
}

// empty is overwrite for a file that is open for writing. It returns false if the file has to be truncated through the
// service. io is held alone.
func (ino *inode) empty(ctx context.Context) bool {
	ino.mu.Lock()
	may := ino.worksAlone()
	ino.mu.Unlock()
	if !may || !ino.writeOwed(ctx) {
		return false
	}
	defer ino.buffers.Resume()
	if ino.buffers.Suspend(ctx) != nil || work.Acquire(ctx, ino.reporting, 1) != nil {
		return false
	}
	defer ino.reporting.Release(1)
	return ino.replaceObject() || ino.fs.meta.PrepareOverwrite(ctx, ino.id) && ino.replaceObject()
}

// replaceObject is one try of empty.
func (ino *inode) replaceObject() bool {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	old := ino.stripes()
	if _, inFlight := ino.buffers.Count(); inFlight > 0 || old.Owed.Load() || ino.cuts.unfinished() || !ino.worksAlone() {
		return false
	}
	a, ok := ino.fs.meta.Empty(ino.id, old.Stripes())
	if !ok {
		return false
	}
	ino.buffers.Cut(0, math.MaxInt64)
	ino.buffers.Lost.Unsynced = nil
	old.TakeTouched() // the old bytes need no SYNC any more
	ino.adoptShared(a.Shared)
	ino.size.empty(a.Shared.Version)
	ino.blank, ino.filled = blank{}, filled{}
	ino.hidden = hidden{writes: ino.hidden.writes, synced: ino.hidden.writes}
	ino.access.changed()
	return true
}
