package objects

import (
	"cmp"
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// A Deletion is an object that is to be deleted.
type Deletion struct {
	Key string
	// If is as in Target.
	If func(*Object) error
}

// Delete deletes objects durably, and returns one error or nil for each. A missing object is no error, unless the
// deletion's condition rejects that.
func (b *Bucket) Delete(ctx context.Context, all ...Deletion) []error {
	errs, paths := make([]error, len(all)), make([]*keyPath, len(all))
	for i, d := range all {
		errs[i] = b.retryStale(ctx, func() (err error) {
			paths[i], err = b.unlink(ctx, d)
			if paths[i] == nil && err == nil && d.If != nil {
				return d.If(nil)
			}
			return err
		})
		if errors.Is(errs[i], rfs.ErrUnavailable) { // give up, because every remaining key would time out too
			for j := range errs {
				errs[j] = cmp.Or(errs[j], errs[i])
			}
			return errs
		}
	}
	settled := map[rfs.InodeID]error{}
	for i, w := range paths {
		if w == nil {
			continue
		}
		dir := w.dir().Inode
		if _, ok := settled[dir]; !ok {
			if settled[dir] = b.s.FS.SyncDir(ctx, dir); settled[dir] == nil {
				b.prune(ctx, *w)
			}
		}
		errs[i] = cmp.Or(errs[i], settled[dir])
	}
	return errs
}

// unlink removes an object and returns its path, or nil if there is no such object.
func (b *Bucket) unlink(ctx context.Context, d Deletion) (*keyPath, error) {
	if !isPath(d.Key) {
		return nil, nil
	}
	w, err := b.walk(ctx, d.Key)
	var a *attr.Attr
	if err == nil {
		a, err = b.findDeletable(ctx, &w, d.If)
	}
	switch {
	case errors.Is(err, rfs.ErrNotDir), errors.Is(err, rfs.ErrNotFound), err == nil && a == nil:
		return nil, nil
	case err != nil:
		return nil, err
	case a.IsDir():
		return b.unlinkDirectory(ctx, w)
	}
	if err := b.mayRemove(ctx, w.dir(), a); err != nil {
		return nil, err
	}
	if _, err = b.s.FS.Unlink(session.WithChecked(ctx, session.Checked{Inode: a.Inode}), w.dir().Inode, w.rest); errors.Is(err, rfs.ErrNotFound) {
		return nil, nil
	}
	return &w, err
}

// findDeletable returns the attributes of the object that w names, or nil, and checks the condition accept. It reads
// extended attributes only if it needs them.
func (b *Bucket) findDeletable(ctx context.Context, w *keyPath, accept func(*Object) error) (*attr.Attr, error) {
	if accept == nil && w.rest != "" && w.dirsExist() {
		a, err := b.s.lookup(ctx, b.u, w.dir(), w.rest)
		if err != nil || !a.IsRegular() {
			return nil, err
		}
		return &a, nil
	}
	a, o, err := b.find(ctx, w)
	if o == nil {
		return nil, err
	} else if accept != nil {
		err = accept(o)
	}
	return a, err
}

// unlinkDirectory removes the directory that w names. If it is not empty, it stays and only loses its S3 metadata.
func (b *Bucket) unlinkDirectory(ctx context.Context, w keyPath) (*keyPath, error) {
	up, dir := w.up()
	err := b.rmdir(ctx, &up, &dir)
	if errors.Is(err, rfs.ErrNotEmpty) {
		return &w, b.replaceMeta(ctx, &dir, nil, nil)
	} else if errors.Is(err, rfs.ErrNotFound) {
		return nil, nil
	}
	return &up, err
}

func (b *Bucket) rmdir(ctx context.Context, w *keyPath, dir *attr.Attr) error {
	err := b.mayRemove(ctx, w.dir(), dir)
	if err == nil {
		_, err = b.s.FS.Rmdir(session.WithChecked(ctx, session.Checked{Inode: dir.Inode}), w.dir().Inode, w.rest)
	}
	return err
}

// prune removes the empty directories in w that the gateway created implicitly for keys. Directories made by programs
// stay, since a job may be about to write there, and so do those with a quota or a pool. A failure does no harm,
// because listings hide such directories.
func (b *Bucket) prune(ctx context.Context, w keyPath) {
	for len(w.dirs) > 1 {
		up, dir := w.up()
		dir, err := b.s.FS.Getattr(ctx, dir.Inode)
		if err != nil || hasSettings(&dir, up.dir()) {
			return
		}
		if left, _ := b.s.isLeftOver(ctx, &dir); !left || b.rmdir(ctx, &up, &dir) != nil || b.s.FS.SyncDir(ctx, up.dir().Inode) != nil {
			return
		}
		w = up
	}
}

// isLeftOver reports whether a directory was created implicitly for keys below it, and is now empty.
func (s *Store) isLeftOver(ctx context.Context, dir *attr.Attr) (bool, error) {
	if dir.Size > 0 {
		return false, nil
	}
	if x, err := s.xattrs(ctx, dir); x[impliedName] == nil || x[etagName] != nil {
		return false, err
	}
	return s.isEmpty(ctx, dir)
}
