package resume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/internal/base/parallel"
	"rfs/internal/handover"
	"rfs/raftmeta/attr"
)

// A handover is a renewal whose sessions overlap, in two processes. The successor opens and locks each file while its
// predecessor still holds it. So a removed file stays, no other client gets a lock in between, and the predecessor can
// go on if the successor fails. The methods in this file are meant for rfs's own mount.

// passing is the part of session.Client that a handover needs.
type passing interface {
	SettleAll(context.Context) error
	InheritLock(ctx context.Context, ino rfs.InodeID, spec attr.LockSpec, from rfs.SessionID) error
}

// passedAtOnce is how many files are synced or opened concurrently, while all programs of the node wait.
const passedAtOnce = 128

// pass is do for a step of a handover.
func (fs *FS) pass(ctx context.Context, step func(context.Context, *client.FS, passing) error) error {
	return fs.do(ctx, func(ctx context.Context, c *client.FS) error {
		meta, ok := c.Meta().(passing)
		if !ok {
			return rfs.ErrUnsupported
		}
		return step(ctx, c, meta)
	})
}

// Export writes all that only this client knows, syncs the given files, and describes them for Import. No other call
// may be under way. The client stays usable.
func (fs *FS) Export(ctx context.Context, files []*File) (x handover.Client, err error) {
	err = fs.pass(ctx, func(ctx context.Context, c *client.FS, meta passing) error {
		lost, err := c.FlushAll(ctx)
		if err != nil {
			return fmt.Errorf("write the unwritten bytes: %w", err)
		}
		if err := parallel.Each(files, passedAtOnce, func(f *File) error { return f.syncToPass(ctx) }); err != nil {
			return err
		}
		x = fs.describe(files)
		x.Session, x.Unreported = c.Session(), append(x.Unreported, lost...)
		return meta.SettleAll(ctx)
	})
	return x, err
}

// syncToPass syncs a writer's file, since a successor could neither send its writes again nor tell that they are lost.
// A sync reports a loss only once, so the handle keeps that for its program.
func (f *File) syncToPass(ctx context.Context) error {
	h := f.handle.Load()
	if !h.IsWriter() || f.err() != nil {
		return nil
	}
	err := h.Sync(ctx)
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, rfs.ErrSessionLost) {
		return err
	}
	f.owed.Store(&err)
	f.fs.mu.Lock()
	f.fs.unreported[f.of.id] = struct{}{}
	f.fs.mu.Unlock()
	return h.Sync(ctx)
}

func (fs *FS) describe(files []*File) handover.Client {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	x := handover.Client{Unreported: slices.Collect(maps.Keys(fs.unreported)), Unheard: fs.losses.Load() != fs.heard.Load()}
	for _, f := range files {
		o := handover.Open{Inode: f.of.id, Flags: uint32(f.reopenFlags()), Failed: handover.Text(f.err()), Owed: handover.Text(errorIn(f.owed.Load()))}
		for who := range f.owners {
			o.Owners = append(o.Owners, handover.Owner{Number: who.number, Flock: who.flock})
		}
		x.Opens = append(x.Opens, o)
	}
	for id, of := range fs.files {
		for i := range of.locks {
			l := of.locks[i].Spec()
			who := handover.Owner{Number: l.Owner, Flock: l.Flock}
			x.Locks = append(x.Locks, handover.Lock{Inode: id, Owner: who, Write: l.Type == attr.WriteLock, Start: l.Start, End: l.End, PID: l.PID})
		}
	}
	return x
}

// Import opens and locks the files of another process's Export, and returns them in the same order. After an error it
// returns those that it has opened, and nil for the others.
func (fs *FS) Import(ctx context.Context, x *handover.Client) ([]*File, error) {
	files := make([]*File, len(x.Opens))
	err := parallel.For(len(files), passedAtOnce, func(i int) (err error) {
		files[i], err = fs.importOpen(ctx, &x.Opens[i])
		return err
	})
	if err == nil {
		err = parallel.Each(x.Locks, passedAtOnce, func(l handover.Lock) error { return fs.importLock(ctx, l, x.Session) })
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	for _, id := range x.Unreported {
		fs.unreported[id] = struct{}{}
	}
	if x.Unheard {
		fs.losses.Add(1)
	}
	return files, err
}

func (fs *FS) importOpen(ctx context.Context, o *handover.Open) (*File, error) {
	f, err := fs.Open(ctx, o.Inode, client.OpenFlags(o.Flags))
	if errors.Is(err, rfs.ErrStale) || errors.Is(err, rfs.ErrNotFound) {
		return nil, fmt.Errorf("a program has inode %d open, which no longer exists: end that program (lsof shows it)", uint64(o.Inode))
	} else if err != nil {
		return nil, err
	}
	if o.Failed != "" {
		f.failed.Store(new(handover.Error(o.Failed)))
	}
	if o.Owed != "" {
		f.owed.Store(new(handover.Error(o.Owed)))
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f.owners = map[owner]struct{}{}
	for _, who := range o.Owners {
		f.owners[owner{who.Number, who.Flock}] = struct{}{}
	}
	return f, nil
}

func (fs *FS) importLock(ctx context.Context, l handover.Lock, from rfs.SessionID) error {
	spec := attr.LockSpec{Owner: l.Owner.Number, Flock: l.Owner.Flock, Type: attr.ReadLock, Start: l.Start, End: l.End, PID: l.PID}
	if l.Write {
		spec.Type = attr.WriteLock
	}
	return fs.pass(ctx, func(ctx context.Context, _ *client.FS, meta passing) error {
		err := meta.InheritLock(ctx, l.Inode, spec, from)
		if err == nil {
			fs.noteLock(l.Inode, nil, spec)
		}
		return err
	})
}

// Withdraw is client.FS.Withdraw. It also ends the renewals.
func (fs *FS) Withdraw() {
	fs.Stop()
	fs.term.Load().c.Withdraw()
}
