package control

import (
	"context"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The mount sums up the files of one directory, and the client walks the tree (du.go).

// SumArgs asks for a page of a directory's sum.
type SumArgs struct {
	Cookie   uint64 // Next of the previous page, or 0 for the first page, which also counts the directory itself
	Counters bool   // quota counters may be used instead of walking the tree
}

// A SumPage adds up some entries of a directory. The caller descends into Dirs, and counts each of Linked once.
type SumPage struct {
	Sum    attr.Quota   // without Dirs and Linked
	Dirs   [][]byte     // names of directories
	Linked []LinkedFile // files with several names
	Next   uint64       // 0: this is the last page

	attrs []*attr.Attr // the attributes of Dirs; not serialized
}

// A LinkedFile is the size of a file with several hard links.
type LinkedFile struct {
	Inode rfs.InodeID
	attr.Quota
}

// SumAfter returns one page of the sum for an inode, starting after cookie. The page ends when fits refuses an item.
// SumAfter checks no permissions.
func SumAfter(ctx context.Context, files Files, at *attr.Attr, cookie uint64, fits func(any) bool) (s SumPage, _ error) {
	if cookie == 0 {
		s.Sum = fresh(ctx, files, at).Counts()
	}
	if !at.IsDir() {
		return s, nil
	}
	entries, last, err := files.ReadDir(ctx, at.Inode, cookie, PageWork, true)
	for _, e := range entries {
		switch a := fresh(ctx, files, e.Attr); {
		case a.IsDir():
			if !fits([]byte(e.Name)) {
				return s, nil
			}
			s.Dirs, s.attrs = append(s.Dirs, []byte(e.Name)), append(s.attrs, a)
		case a.Nlink > 1:
			f := LinkedFile{a.Inode, a.Counts()}
			if !fits(f) {
				return s, nil
			}
			s.Linked = append(s.Linked, f)
		default:
			s.Sum = s.Sum.Add(a.Counts())
		}
		s.Next = e.Cookie
	}
	if last {
		s.Next = 0
	}
	return s, err
}

// Counters has the accounts of a cluster as a tree.
type Counters struct {
	of    map[rfs.InodeID]*attr.Account
	inner map[rfs.InodeID][]rfs.InodeID
}

// NewCounters arranges the accounts of directories as a tree. It ignores those of users and groups.
func NewCounters(all []attr.Account) Counters {
	c := Counters{map[rfs.InodeID]*attr.Account{}, map[rfs.InodeID][]rfs.InodeID{}}
	for i := range all {
		if a := &all[i]; !attr.IsOwner(a.Dir) {
			c.of[a.Dir], c.inner[a.Around] = a, append(c.inner[a.Around], a.Dir)
		}
	}
	return c
}

// Below returns the total usage of a directory's account and all accounts nested in it. It returns false if the
// directory has no account, or if any of the accounts is still being counted or is rejected by accept.
func (c Counters) Below(dir rfs.InodeID, accept func(account rfs.InodeID) bool) (sum attr.Quota, ok bool) {
	a := c.of[dir]
	if a == nil || a.Counting || !accept(dir) {
		return sum, false
	}
	for _, inner := range c.inner[dir] {
		q, ok := c.Below(inner, accept)
		if !ok {
			return q, false
		}
		sum = sum.Add(q)
	}
	return sum.Add(a.Used), true
}

// fresh returns a, or new attributes if the file is being written. Getattr asks the writers for the current size.
func fresh(ctx context.Context, files Files, a *attr.Attr) *attr.Attr {
	if a.Writers {
		if fresh, err := files.Getattr(ctx, a.Inode); err == nil {
			return &fresh
		}
	}
	return a
}

// Files is the part of a cluster client that is needed to answer requests.
type Files interface {
	permit.Xattrs
	Getattr(ctx context.Context, ino rfs.InodeID) (attr.Attr, error)
	Lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error)
	ReadDir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error)
	Map() *placement.Map
}

// PageWork is the largest number of entries or quotas that one request examines.
const PageWork = 1024
