package resume

import (
	"context"
	"errors"
	"maps"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/internal/base/parallel"
	"rfs/internal/handover"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/locks"
)

// A process can also succeed one that has died, from what an Observer has recorded. The names in this file are meant for
// rfs's own mount.

// An Observer hears of what a successor would have to know. Its methods must not call the FS.
type Observer interface {
	Began(rfs.SessionID)
	// Ended says that there will be no further session.
	Ended()
	// Locked has all locks of a file. It follows a new lock, and precedes an unlock.
	Locked(rfs.InodeID, []handover.Lock)
	// Failed says that a handle of a file has an error to report.
	Failed(rfs.InodeID)
}

// Observe sets the Observer, before the first call.
func (fs *FS) Observe(o Observer) {
	fs.observer.Store(&o)
	o.Began(fs.Session())
}

func (fs *FS) tell(event func(Observer)) {
	if o := fs.observer.Load(); o != nil {
		event(*o)
	}
}

// Describe returns the flags for handover.Open, and whether the handle has an error to report.
func (f *File) Describe() (_ client.OpenFlags, failed bool) {
	return f.flags, f.err() != nil || f.owed.Load() != nil
}

// Stored is client.FS.Stored, which also covers names and attributes. It does not wait.
func (fs *FS) Stored(id rfs.InodeID) (end int64, stored bool) {
	t := fs.term.Load()
	fs.mu.Lock()
	_, lost := fs.unreported[id]
	fs.mu.Unlock()
	meta, ok := t.c.Meta().(passing)
	end, stored = t.c.Stored(id) // first, since a close moves its report to meta
	return end, stored && !lost && ok && meta.IsReported(id) && t.ctx.Err() == nil
}

// Fail makes all present handles of a file fail with ErrDied until they are closed.
func (fs *FS) Fail(id rfs.InodeID) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if of := fs.files[id]; of != nil {
		for _, f := range of.handles {
			f.fail(ErrDied)
		}
	}
}

// Restore returns the handles of another process, in their order. They take no calls before Succeed has returned.
func (fs *FS) Restore(x *handover.Client) (files []*File) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, o := range x.Opens {
		f := &File{fs: fs, of: fs.file(o.Inode), flags: client.OpenFlags(o.Flags), owners: map[owner]struct{}{}}
		if o.Failed != "" {
			f.failed.Store(new(handover.Error(o.Failed)))
		}
		if o.Owed != "" {
			f.owed.Store(new(handover.Error(o.Owed)))
		}
		for _, who := range o.Owners {
			f.owners[owner{who.Number, who.Flock}] = struct{}{}
		}
		files, f.of.handles = append(files, f), append(f.of.handles, f)
	}
	return files
}

// Succeed takes the restored files over from dead sessions, given with their nonces. It calls beforeEnd just before it
// ends these. A handle fails if its file, its file's end or one of its locks is gone.
func (fs *FS) Succeed(ctx context.Context, x *handover.Client, dead map[rfs.SessionID]uint64, beforeEnd func()) error {
	held, ends := map[rfs.InodeID][]attr.LockSpec{}, map[rfs.InodeID]int64{}
	for _, l := range x.Locks {
		held[l.Inode] = append(held[l.Inode], specOf(l))
	}
	for _, o := range x.Opens {
		ends[o.Inode] = max(ends[o.Inode], o.End)
	}
	from, files, t := slices.Sorted(maps.Keys(dead)), fs.openFiles(), fs.term.Load()
	return fs.pass(ctx, func(ctx context.Context, c *client.FS, meta passing) error {
		if c != t.c {
			return errors.New("the new session is lost, too")
		}
		pinned := make([]bool, len(files))
		err := parallel.For(len(files), passedAtOnce, func(i int) (err error) {
			pinned[i], err = fs.adopt(ctx, meta, files[i], held[files[i].id], from)
			return err
		})
		beforeEnd()
		for _, id := range from {
			err = errors.Join(err, persist(ctx, func() error { return meta.EndKilled(ctx, id, dead[id]) }))
		}
		if err != nil {
			return loss(err.Error())
		}
		return parallel.For(len(files), passedAtOnce, func(i int) error {
			of := files[i]
			err := of.reopen(ctx, c)
			if pinned[i] {
				meta.Disown(of.id)
			}
			if err == nil && of.handles[0].Size() < ends[of.id] {
				fs.Fail(of.id)
			}
			return err
		})
	})
}

// adopt keeps a file and its locks from going with the dead sessions. It reports whether it has added an open.
func (fs *FS) adopt(ctx context.Context, meta passing, of *openFile, held []attr.LockSpec, from []rfs.SessionID) (bool, error) {
	if fs.isBarred(of.id) {
		held = slices.DeleteFunc(held, vouches)
	}
	var locked, writer bool
	err := persist(ctx, func() (err error) {
		locked, writer, err = meta.Adopt(ctx, of.id, slices.ContainsFunc(of.handles, (*File).writes), held, from)
		return err
	})
	for _, f := range of.handles {
		if writer { // watches expect a writer's close
			f.flags &^= client.OpenReadFirst
		}
	}
	if cutShort(ctx, err) {
		return false, err
	}
	if locked {
		fs.setLocks(of, held)
	}
	for _, l := range held {
		if !locked {
			fs.loseLocks(of, owner{l.Owner, l.Flock})
		}
	}
	return err == nil, nil
}

// setLocks is noteLock for all locks of a file at once, so that the Observer never lacks one.
func (fs *FS) setLocks(of *openFile, held []attr.LockSpec) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, spec := range held {
		if l, ok := locks.FromPB(0, attr.LockToPB(spec)); ok {
			of.locks = locks.Set(of.locks, l)
		}
	}
	fs.tellLocks(of)
}

// tellLocks follows each change of of.locks. mu is held.
func (fs *FS) tellLocks(of *openFile) {
	fs.tell(func(o Observer) { o.Locked(of.id, of.describeLocks()) })
}
