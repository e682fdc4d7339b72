package resume

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/internal/base/fair"
	"rfs/internal/base/parallel"
	"rfs/internal/handover"
	"rfs/raftmeta/attr"
)

// A handover is a renewal whose sessions overlap, in two processes. The successor opens and locks each file while its
// predecessor still holds it. So a removed file stays, no other client gets a lock in between, and the predecessor can
// go on if the successor fails. The methods in this file are meant for rfs's own mount.

// passing is the part of session.Client that the successor of a process or of a session needs.
type passing interface {
	SettleAll(context.Context) error
	InheritLock(ctx context.Context, ino rfs.InodeID, spec attr.LockSpec, from rfs.SessionID) error
	Nonce() uint64
	Unreported() []rfs.InodeID
	IsReported(rfs.InodeID) bool
	Adopt(ctx context.Context, ino rfs.InodeID, writes bool, held []attr.LockSpec, dead []rfs.SessionID) (locked, writer bool, err error)
	Disown(rfs.InodeID)
	EndKilled(ctx context.Context, id rfs.SessionID, nonce uint64) error
	AwaitEnd(context.Context, rfs.InodeID, rfs.SessionID) error
}

// passedAtOnce is how many files are synced or opened concurrently, while all programs of the node wait.
const passedAtOnce = 128

// pass is do for a step of a handover. No limit of a job delays it, since the whole node waits.
func (fs *FS) pass(ctx context.Context, step func(context.Context, *client.FS, passing) error) error {
	return fs.do(fair.With(ctx, fair.Key{}.Paid()), func(ctx context.Context, c *client.FS) error {
		meta, ok := c.Meta().(passing)
		if !ok {
			return rfs.ErrUnsupported
		}
		return step(ctx, c, meta)
	})
}

// SyncAhead does most of the work of Export while other calls go on. It fails only if the cluster does not answer.
func (fs *FS) SyncAhead(ctx context.Context) error {
	return fs.pass(ctx, func(ctx context.Context, _ *client.FS, _ passing) error {
		var files []*File
		fs.mu.Lock()
		for _, of := range fs.files {
			files = append(files, of.handles...)
		}
		fs.mu.Unlock()
		return parallel.Each(files, passedAtOnce, func(f *File) error { return f.syncAhead(ctx) })
	})
}

func (f *File) needsSync() bool {
	h := f.handle.Load()
	return f.failed.Load() == nil && h != nil && h.IsWriter() && h.NeedsSync()
}

func (f *File) syncAhead(ctx context.Context) error {
	if !f.needsSync() {
		return nil
	}
	if err := f.handle.Load().SyncOwn(ctx); cutShort(ctx, err) || errors.Is(err, rfs.ErrUnavailable) {
		return err
	}
	return nil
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
		err = meta.SettleAll(ctx)
		x = fs.describe(files)
		x.Pools = c.SeenLosses()
		x.Session, x.Nonce, x.Unreported = c.Session(), meta.Nonce(), slices.Concat(x.Unreported, lost, meta.Unreported())
		return err
	})
	return x, err
}

// syncToPass syncs a writer's file, since a successor could neither send its writes again nor tell that they are lost.
// A sync reports a loss only once, so the handle keeps that for its program.
func (f *File) syncToPass(ctx context.Context) error {
	if !f.needsSync() {
		return nil
	}
	if err := f.syncAhead(ctx); err != nil { // the timeout of a soft mount is no loss
		return err
	}
	h := f.handle.Load()
	err := h.Sync(ctx)
	if err == nil || errors.Is(err, context.Canceled) || errors.Is(err, rfs.ErrSessionLost) {
		return err
	}
	f.owed.Store(&err)
	f.fs.tell(func(o Observer) { o.Failed(f.of.id) })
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
	for _, of := range fs.files {
		x.Locks = append(x.Locks, of.describeLocks()...)
	}
	return x
}

func (of *openFile) describeLocks() []handover.Lock {
	all := make([]handover.Lock, len(of.locks))
	for i := range all {
		l := of.locks[i].Spec()
		who := handover.Owner{Number: l.Owner, Flock: l.Flock}
		all[i] = handover.Lock{Inode: of.id, Owner: who, Write: l.Type == attr.WriteLock, Start: l.Start, End: l.End, PID: l.PID}
	}
	return all
}

func specOf(l handover.Lock) attr.LockSpec {
	spec := attr.LockSpec{Owner: l.Owner.Number, Flock: l.Owner.Flock, Type: attr.ReadLock, Start: l.Start, End: l.End, PID: l.PID}
	if l.Write {
		spec.Type = attr.WriteLock
	}
	return spec
}

// Import opens and locks the files of another process's Export, and returns them in the same order. After an error they
// can only be closed.
func (fs *FS) Import(ctx context.Context, x *handover.Client) ([]*File, error) {
	fs.term.Load().c.InheritLosses(x.Pools)
	files := fs.Restore(x)
	err := parallel.Each(files, passedAtOnce, func(f *File) error { return fs.pass(ctx, f.openFirst) })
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

// openFirst opens a restored handle. If the cluster has dropped its file, as with a job's space, only the handle fails.
func (f *File) openFirst(ctx context.Context, c *client.FS, _ passing) error {
	if f.handle.Load() != nil { // a renewal has opened it
		return nil
	}
	h, err := c.Open(ctx, f.of.id, f.flags)
	if f.handle.Store(h); isGone(err) {
		f.fail(err)
		return nil
	}
	return err
}

func isGone(err error) bool { return errors.Is(err, rfs.ErrStale) || errors.Is(err, rfs.ErrNotFound) }

func (fs *FS) importLock(ctx context.Context, l handover.Lock, from rfs.SessionID) error {
	spec := specOf(l)
	return fs.pass(ctx, func(ctx context.Context, _ *client.FS, meta passing) error {
		err := meta.InheritLock(ctx, l.Inode, spec, from)
		if err == nil {
			fs.noteLock(l.Inode, nil, spec)
		} else if isGone(err) {
			return nil
		}
		return err
	})
}

// EndExporter ends the session of the process that has made x, since that could not.
func (fs *FS) EndExporter(ctx context.Context, x *handover.Client) error {
	return fs.pass(ctx, func(ctx context.Context, _ *client.FS, meta passing) error {
		return meta.EndKilled(ctx, x.Session, x.Nonce)
	})
}

// Withdraw is client.FS.Withdraw. It also ends the renewals.
func (fs *FS) Withdraw() {
	fs.Stop()
	fs.term.Load().c.Withdraw()
}
