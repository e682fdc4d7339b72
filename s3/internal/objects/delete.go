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

// Delete deletes objects durably, and returns an error for each. A key without an object is an error only to a condition.
func (b *Bucket) Delete(ctx context.Context, all ...Deletion) []error {
	errs, ways := make([]error, len(all)), make([]*way, len(all))
	for i, d := range all {
		errs[i] = b.again(ctx, func() (err error) {
			ways[i], err = b.unlink(ctx, d)
			if ways[i] == nil && err == nil && d.If != nil {
				return d.If(nil)
			}
			return err
		})
		if errors.Is(errs[i], rfs.ErrUnavailable) { // each further key would wait as long
			for j := range errs {
				errs[j] = cmp.Or(errs[j], errs[i])
			}
			return errs
		}
	}
	settled := map[rfs.InodeID]error{}
	for i, w := range ways {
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

// unlink removes the name of an object, and returns the way to it, or nil if there is none.
func (b *Bucket) unlink(ctx context.Context, d Deletion) (*way, error) {
	if !isPath(d.Key) {
		return nil, nil
	}
	w, err := b.walk(ctx, d.Key)
	var a *attr.Attr
	if err == nil {
		a, err = b.doomed(ctx, &w, d.If)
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

// doomed returns the file of the object at the end of a way, or nil. It reads the extended attributes only if it needs them.
func (b *Bucket) doomed(ctx context.Context, w *way, accept func(*Object) error) (*attr.Attr, error) {
	if accept == nil && w.rest != "" && w.arrives() {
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

// unlinkDirectory removes the directory at the end of a way. One with entries only stops being an object.
func (b *Bucket) unlinkDirectory(ctx context.Context, w way) (*way, error) {
	up, dir := w.up()
	err := b.rmdir(ctx, &up, &dir)
	if errors.Is(err, rfs.ErrNotEmpty) {
		return &w, b.replaceMeta(ctx, &dir, nil, nil)
	} else if errors.Is(err, rfs.ErrNotFound) {
		return nil, nil
	}
	return &up, err
}

func (b *Bucket) rmdir(ctx context.Context, w *way, dir *attr.Attr) error {
	err := b.mayRemove(ctx, w.dir(), dir)
	if err == nil {
		_, err = b.s.FS.Rmdir(session.WithChecked(ctx, session.Checked{Inode: dir.Inode}), w.dir().Inode, w.rest)
	}
	return err
}

// prune removes the directories of a way that were made for keys, and have none left. Those that programs made stay, since a job may be about to write
// there, and so do those that got a quota or a pool. A failure does no harm: listings leave such a directory out.
func (b *Bucket) prune(ctx context.Context, w way) {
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

// isLeftOver reports whether a directory was made for keys below it, and has none.
func (s *Store) isLeftOver(ctx context.Context, dir *attr.Attr) (bool, error) {
	if dir.Size > 0 {
		return false, nil
	}
	if x, err := s.xattrs(ctx, dir); x[impliedName] == nil || x[etagName] != nil {
		return false, err
	}
	return s.isEmpty(ctx, dir)
}
