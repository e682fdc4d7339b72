package control

import (
	"errors"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
)

// The mount sums up the files of one directory, and the client walks the tree (du.go).

var sumPage = define("sum", (*visit).sum)

type sumArgs struct {
	Cookie   uint64 // of the last entry of the page before; 0: this is the first, which also counts the place itself
	Counters bool   // the counters of quotas may answer for the whole tree
}

type partialSum struct {
	Sum    attr.Quota   // without Dirs and Linked
	Dirs   [][]byte     // names of directories
	Linked []linkedFile // files with several names
	Next   uint64       // 0: this is the last page

	attrs []*attr.Attr // of Dirs; they do not leave the process
}

type linkedFile struct {
	Inode rfs.InodeID
	attr.Quota
}

func (v *visit) sum(args sumArgs) (s partialSum, err error) {
	if v.at.IsDir() {
		if err := v.mayList(&v.at); err != nil {
			return s, err
		}
	}
	if args.Counters {
		if sum, ok, err := v.counted(); ok || err != nil {
			return partialSum{Sum: sum}, err
		}
	}
	return v.sumAfter(args.Cookie, new(page).fits)
}

// sumAfter returns the page after a cookie. It checks no permission.
func (v *visit) sumAfter(cookie uint64, fits func(any) bool) (s partialSum, _ error) {
	if cookie == 0 {
		s.Sum = v.fresh(&v.at).Counts()
	}
	if !v.at.IsDir() {
		return s, nil
	}
	entries, last, err := v.files.ReadDir(v.ctx, v.at.Inode, cookie, pageWork, true)
	for _, e := range entries {
		switch a := v.fresh(e.Attr); {
		case a.IsDir():
			if !fits([]byte(e.Name)) {
				return s, nil
			}
			s.Dirs, s.attrs = append(s.Dirs, []byte(e.Name)), append(s.attrs, a)
		case a.Nlink > 1:
			f := linkedFile{a.Inode, a.Counts()}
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

// mayList checks what `ls -l` needs. The kernel checks the two apart, and different entries of an ACL may grant them.
func (v *visit) mayList(dir *attr.Attr) error {
	if err := v.may(dir, permit.Read); err != nil {
		return err
	}
	return v.may(dir, permit.Search)
}

// counted returns what the quota of the place and those below it count. It reports false unless all of them are the caller's, and complete.
func (v *visit) counted() (sum attr.Quota, ok bool, err error) {
	if v.at.Account != v.at.Inode || !v.owns(&v.at) {
		return sum, false, nil
	}
	all, done, err := v.accounts()
	if err != nil {
		return sum, false, err
	}
	defer done()
	work := 0
	sum, ok = newCounters(all).below(v.at.Inode, func(account rfs.InodeID) bool {
		var dir attr.Attr
		dir, err = v.meta.GetattrLazy(v.ctx, account)
		work++
		return err == nil && v.owns(&dir) && work <= pageWork
	})
	return sum, ok, unlessHidden(err)
}

// counters has the accounts of a cluster as a tree.
type counters struct {
	of    map[rfs.InodeID]*attr.Account
	inner map[rfs.InodeID][]rfs.InodeID
}

func newCounters(all []attr.Account) counters {
	c := counters{map[rfs.InodeID]*attr.Account{}, map[rfs.InodeID][]rfs.InodeID{}}
	for i := range all {
		if a := &all[i]; !attr.IsOwner(a.Dir) {
			c.of[a.Dir], c.inner[a.Around] = a, append(c.inner[a.Around], a.Dir)
		}
	}
	return c
}

// below returns what the account of a directory and those within it count. It reports false if the directory has none,
// or if one of them is not counted yet, or is not accepted.
func (c counters) below(dir rfs.InodeID, accept func(account rfs.InodeID) bool) (sum attr.Quota, ok bool) {
	a := c.of[dir]
	if a == nil || a.Counting || !accept(dir) {
		return sum, false
	}
	for _, inner := range c.inner[dir] {
		q, ok := c.below(inner, accept)
		if !ok {
			return q, false
		}
		sum = sum.Add(q)
	}
	return sum.Add(a.Used), true
}

// unlessHidden returns nil for the error of something that is gone, or closed to the caller.
func unlessHidden(err error) error {
	if errors.Is(err, rfs.ErrAccess) || errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) {
		return nil
	}
	return err
}
