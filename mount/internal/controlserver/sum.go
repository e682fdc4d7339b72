package controlserver

import (
	"errors"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
)

func (c *call) sum(args control.SumArgs) (s control.SumPage, err error) {
	if c.subject.IsDir() {
		if err := c.mayList(&c.subject); err != nil {
			return s, err
		}
	}
	if args.Counters {
		if sum, ok, err := c.counted(); ok || err != nil {
			return control.SumPage{Sum: sum}, err
		}
	}
	return control.SumAfter(c.ctx, c.files, &c.subject, args.Cookie, new(page).fits)
}

// mayList checks the read and search permissions, as `ls -l` needs them. It checks each separately, as the kernel
// does, because different entries of an ACL may grant them.
func (c *call) mayList(dir *attr.Attr) error {
	if err := c.may(dir, permit.Read); err != nil {
		return err
	}
	return c.may(dir, permit.Search)
}

// counted returns the size of the subject's tree from the counters of its quota and of the quotas below. It reports
// false unless the caller owns all these directories, and their counts are complete.
func (c *call) counted() (sum attr.Quota, ok bool, err error) {
	if c.subject.Account != c.subject.Inode || !c.owns(&c.subject) {
		return sum, false, nil
	}
	all, done, err := c.accounts()
	if err != nil {
		return sum, false, err
	}
	defer done()
	work := 0
	sum, ok = control.NewCounters(all).Below(c.subject.Inode, func(account rfs.InodeID) bool {
		var dir attr.Attr
		dir, err = c.meta.GetattrLazy(c.ctx, account)
		work++
		return err == nil && c.owns(&dir) && work <= control.PageWork
	})
	return sum, ok, unlessHidden(err)
}

// unlessHidden returns err, or nil if err says that a file is gone or that the caller may not access it.
func unlessHidden(err error) error {
	if errors.Is(err, rfs.ErrAccess) || errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) {
		return nil
	}
	return err
}
