package resume

import (
	"context"
	"errors"
	"slices"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/locks"
)

// An owner identifies the holder of either flock(2) or fcntl(2) locks.
type owner struct {
	number uint64
	flock  bool
}

func ownerOf(l *locks.Lock) owner { return owner{l.Who.Owner, l.Flock} }

// Lock is client.FS.Lock. The handle fails if the lock is lost with a session.
func (f *File) Lock(ctx context.Context, spec attr.LockSpec, wait bool) error {
	return f.fs.lock(ctx, f.of.id, f, spec, wait)
}

// Lock is client.FS.Lock, and is meant for unlocking. Use File.Lock to take a lock: without a handle, its loss could
// not be reported.
func (fs *FS) Lock(ctx context.Context, id rfs.InodeID, spec attr.LockSpec, wait bool) error {
	return fs.lock(ctx, id, nil, spec, wait)
}

func (fs *FS) lock(ctx context.Context, id rfs.InodeID, f *File, spec attr.LockSpec, wait bool) error {
	if spec.Type == attr.Unlock { // whatever the answer, the next session must not take the lock again
		fs.noteLock(id, nil, spec)
	}
	return fs.do(ctx, func(ctx context.Context, c *client.FS) error {
		if f != nil && spec.Type != attr.Unlock && f.err() != nil {
			return f.err()
		}
		err := c.Lock(ctx, id, spec, wait)
		switch {
		case err == nil:
			fs.noteLock(id, f, spec)
		case spec.Flock && !errors.Is(err, rfs.ErrInvalid): // a change of type releases the old lock first
			fs.noteLock(id, nil, attr.LockSpec{Owner: spec.Owner, Flock: true, Type: attr.Unlock})
		}
		return err
	})
}

// noteLock records that a lock was acquired through f, or that a lock was released.
func (fs *FS) noteLock(id rfs.InodeID, f *File, spec attr.LockSpec) {
	l, ok := locks.FromPB(0, attr.LockToPB(spec))
	if !ok {
		return
	}
	fs.mu.Lock()
	defer fs.mu.Unlock()
	of, who := fs.file(id), ownerOf(&l)
	of.locks = locks.Set(of.locks, l)
	if f != nil && l.Type != attr.Unlock {
		if f.owners == nil {
			f.owners = map[owner]struct{}{}
		}
		f.owners[who] = struct{}{}
	} else if !slices.ContainsFunc(of.locks, func(x locks.Lock) bool { return x.Same(&l) }) {
		for _, h := range of.handles {
			delete(h.owners, who)
		}
	}
	fs.tellLocks(of)
	fs.forget(of)
}

// loseLocks forgets an owner's locks, and fails the handles through which it acquired them.
func (fs *FS) loseLocks(of *openFile, who owner) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	of.locks = slices.DeleteFunc(of.locks, func(l locks.Lock) bool { return ownerOf(&l) == who })
	for _, f := range of.handles {
		if _, ok := f.owners[who]; ok {
			f.fail(lost("a lock of %v is lost: another client may have held it", of.id))
		}
	}
	fs.tellLocks(of)
}
