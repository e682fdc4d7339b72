package control

import (
	"context"
	"errors"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/raftmeta/attr"
)

// `rfs du` walks a tree in the same way with and without a key. It reads each directory as SumPages, which are filled
// either by a mount or by the command itself. Only the command's memory use grows with the size of the tree.

// A Tally sums up file usage by a key, such as the owner. A file with several hard links counts once.
type Tally struct {
	Sums   map[uint32]attr.Quota
	linked map[rfs.InodeID]bool
}

// NewTally returns an empty Tally.
func NewTally() *Tally { return &Tally{map[uint32]attr.Quota{}, map[rfs.InodeID]bool{}} }

// Add counts files that have one name each.
func (t *Tally) Add(key uint32, q attr.Quota) { t.Sums[key] = t.Sums[key].Add(q) }

// AddLinked counts a file with several names, unless another name has been counted.
func (t *Tally) AddLinked(key uint32, ino rfs.InodeID, q attr.Quota) {
	if !t.linked[ino] {
		t.linked[ino] = true
		t.Add(key, q)
	}
}

// walk counts the pages of one directory under the key 0. It calls enter for each directory in a page.
func (t *Tally) walk(page func(cookie uint64) (SumPage, error), enter func(in *SumPage, i int) error) error {
	for cookie := uint64(0); ; {
		part, err := page(cookie)
		if err != nil {
			return err
		}
		t.Add(0, part.Sum)
		for _, f := range part.Linked {
			t.AddLinked(0, f.Inode, f.Quota)
		}
		for i := range part.Dirs {
			if err := enter(&part, i); err != nil && !isGone(err) {
				return err
			}
		}
		if cookie = part.Next; cookie == 0 {
			return nil
		}
	}
}

// isGone reports whether a directory was removed or replaced since it was listed.
func isGone(err error) bool {
	gone := []error{unix.ENOENT, unix.ESTALE, unix.ENOTDIR, rfs.ErrNotFound, rfs.ErrStale}
	return slices.ContainsFunc(gone, func(e error) bool { return errors.Is(err, e) })
}

// Sum adds up the files at and below the handle's path, on its mount. It calls closed with each directory that the
// user may not read, and goes on.
func (h *Handle) Sum(closed func(path string)) (attr.Quota, error) {
	t := NewTally()
	unlessClosed := func(dir *Handle, err error) error {
		if !errors.Is(err, unix.EACCES) {
			return err
		}
		t.Add(0, attr.Quota{Files: 1})
		closed(dir.Path)
		return nil
	}
	var add func(dir *Handle) error
	add = func(dir *Handle) error {
		return unlessClosed(dir, t.walk(func(cookie uint64) (SumPage, error) {
			return SumRequest.ask(dir, SumArgs{Cookie: cookie, Counters: dir == h && cookie == 0})
		}, func(in *SumPage, i int) (err error) {
			sub := &Handle{Path: filepath.Join(dir.Path, string(in.Dirs[i])), Stat: h.Stat, client: h.client}
			if sub.fd, err = open(dir.fd, string(in.Dirs[i]), unix.O_DIRECTORY|unix.O_NOFOLLOW); err != nil {
				return unlessClosed(sub, err)
			}
			defer sub.Close()
			if !sub.sameMount(sub.fd, "") {
				return nil
			}
			return add(sub)
		}))
	}
	err := add(h)
	return t.Sums[0], err
}

// SumOf is Handle.Sum for a client with a key. For a directory with a quota it uses the quota's counters instead of
// walking.
func SumOf(ctx context.Context, files Files, all []attr.Account, top *attr.Attr) (attr.Quota, error) {
	t, quotas := NewTally(), NewCounters(all)
	var add func(dir *attr.Attr) error
	add = func(dir *attr.Attr) error {
		if sum, ok := quotas.Below(dir.Inode, func(rfs.InodeID) bool { return true }); ok {
			t.Add(0, sum)
			return nil
		}
		return t.walk(func(cookie uint64) (SumPage, error) {
			return SumAfter(ctx, files, dir, cookie, func(any) bool { return true })
		}, func(in *SumPage, i int) error { return add(in.attrs[i]) })
	}
	err := add(top)
	return t.Sums[0], err
}
