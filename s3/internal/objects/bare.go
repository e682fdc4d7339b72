package objects

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
)

// A bareTree lists a tree of directories that contains no files, children before parents. Jobs leave such trees
// behind. S3 has no directories, so the tree is removed when a new object needs its name, or when its bucket is
// deleted.
//
// The whole tree is checked before any of it is removed. A file that arrives meanwhile is safe, since rmdir fails.
type bareTree []bareDir

type bareDir struct {
	parent, inode rfs.InodeID
	name          string
}

// errPassOver is returned by the filter of appendBare for a directory that its caller removes by itself.
var errPassOver = errors.New("pass over the directory")

// appendBare appends the directory e and all directories below it to t. It fails with rfs.ErrNotEmpty if it meets a
// file, and with rfs.ErrAccess if the user may not remove a directory. filter is called for each directory, and can
// end the walk with an error.
func (b *Bucket) appendBare(ctx context.Context, t bareTree, parent *attr.Attr, e *attr.DirEntry, filter func(string, *attr.Attr) error) (bareTree, error) {
	dir, err := b.s.withPermissions(ctx, *e.Attr)
	if err == nil {
		err = cmp.Or(filter(e.Name, &dir), b.mayRemove(ctx, parent, &dir))
	}
	if errors.Is(err, errPassOver) {
		return t, nil
	} else if err != nil {
		return nil, err
	}
	var failed error
	err = b.s.each(ctx, dir.Inode, true, func(e *attr.DirEntry) bool {
		if failed = rfs.ErrNotEmpty; e.Attr.IsDir() && b.may(ctx, &dir, permit.Read) == nil {
			t, failed = b.appendBare(ctx, t, &dir, e, filter)
		}
		return failed == nil
	})
	return append(t, bareDir{parent.Inode, dir.Inode, e.Name}), cmp.Or(failed, err)
}

// bareAt returns the tree to remove so that a new object can take the name of dir. It returns errIsDirectory if dir
// must stay.
func (b *Bucket) bareAt(ctx context.Context, w *keyPath, dir *attr.Attr) (bareTree, error) {
	t, err := b.appendBare(ctx, nil, w.dir(), &attr.DirEntry{Name: w.rest, Attr: dir}, func(name string, dir *attr.Attr) error {
		if strings.HasPrefix(name, uploadPrefix) || attr.IsSnapshot(dir.Inode) || hasSettings(dir, w.dir()) {
			return rfs.ErrNotEmpty
		}
		return b.may(ctx, dir, permit.Read)
	})
	switch {
	case errors.Is(err, rfs.ErrNotEmpty), errors.Is(err, rfs.ErrAccess):
		return nil, errIsDirectory
	case isMissing(err):
		return nil, rfs.ErrStale
	}
	return t, err
}

// hasSettings reports whether a directory has its own quota, or a different pool than the ancestor above. Such a
// directory is removed only by an explicit DELETE of it or of its bucket.
func hasSettings(dir, above *attr.Attr) bool {
	return dir.Account == dir.Inode || dir.Layout.Pool != above.Layout.Pool
}

// removeBare removes a tree. Other requests may remove it at the same time.
func (s *Store) removeBare(ctx context.Context, t bareTree) error {
	for _, d := range t {
		_, err := s.FS.Rmdir(session.WithChecked(ctx, session.Checked{Inode: d.inode}), d.parent, d.name)
		if err != nil && !isMissing(err) {
			return err
		}
	}
	return nil
}
