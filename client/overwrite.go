package client

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/raftmeta/attr"
)

// A small file that is opened with OpenTruncate takes the way of a new one, if the session can empty it by itself (session.Client.Overwrite).

// origin says since when a file has the content that this client knows. It never changes.
type origin struct {
	// number is the reserved inode number of a file that was overwritten, else 0. The service must know of that before the targets get shards of the file.
	number rfs.InodeID
	// question is the first one whose answer is not of the old content.
	question uint64
}

// open opens a file at the metadata service. A file that the session has emptied counts as created.
func (fs *FS) open(ctx context.Context, id rfs.InodeID, flags OpenFlags) (attr.OpenResult, error) {
	if flags&(OpenTruncate|OpenSync) == OpenTruncate && !fs.cfg.NoCache {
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
	res, number := fs.meta.Overwrite(id, openMode(flags))
	if res.Created = number != 0; res.Created {
		fs.inodes[id] = newInode(fs, &res.Attr, origin{number, fs.questions.next()})
		delete(fs.unsynced, id)
	}
	return res
}

// awaitOverwrite precedes all that sends the file's own shards to the targets.
func (ino *inode) awaitOverwrite(ctx context.Context) error {
	if ino.origin.number == 0 {
		return nil
	}
	return ino.fs.meta.AwaitOverwrite(ctx, ino.id)
}

// writeAfterReport is WriteAlone for an overwritten file. Its bytes wait for the next report of names, which must not wait for them.
func (f *smallFile) writeAfterReport(closed bool) {
	fs := f.ino.fs
	for again := true; again; {
		ctx, cancel := context.WithTimeout(fs.ctx, nameTime)
		again = f.writeAlone(ctx, closed) != nil
		if cancel(); again {
			pause.For(fs.ctx, 100*time.Millisecond)
		}
	}
}
