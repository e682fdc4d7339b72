package controlserver

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/paging"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
)

// quota returns the account of a user or group. If id is 0, it returns the account that the subject is charged to.
func (c *call) quota(id rfs.InodeID) (control.Quota, error) {
	switch {
	case id == 0:
		if err := c.maySeeQuota(&c.subject); err != nil {
			return control.Quota{}, err
		}
		if id = c.subject.Account; id == 0 {
			return control.Quota{}, rfs.ErrNoAttr
		}
	case c.caller == nil:
		return control.Quota{}, unix.ESRCH
	case !c.isCallers(id):
		return control.Quota{}, rfs.ErrPermission
	}
	a, err := c.meta.Usage(c.ctx, id)
	if errors.Is(err, rfs.ErrNotFound) {
		err = rfs.ErrNoAttr
	}
	return c.show(a, ""), err
}

// maySeeQuota checks that the caller may see the quota that an inode is charged to. For a directory the caller must
// own it or have search permission. A caller that has reached a file has already searched its directory.
func (c *call) maySeeQuota(a *attr.Attr) error {
	if !a.IsDir() || c.owns(a) {
		return nil
	}
	return c.may(a, permit.Search)
}

// show turns an account into an answer, and omits the fields that describe the directories above it.
func (c *call) show(a attr.Account, path string) control.Quota {
	a.Around, a.Path = 0, ""
	return control.Quota{Account: a, Cluster: c.files.Map().ClusterID.String(), Local: []byte(path)}
}

// isCallers reports whether an account is that of the caller's user, or of one of its groups.
func (c *call) isCallers(id rfs.InodeID) bool {
	n := uint32(id)
	return c.caller != nil && (id == attr.UserAccount(c.caller.UID) || id == attr.GroupAccount(n) && c.caller.InGroup(n))
}

func (c *call) limits(struct{}) (list []control.Quota, err error) {
	all, err := c.callerLimits()
	for _, a := range all {
		list = append(list, c.show(a, ""))
	}
	return list, err
}

// pageQuotas is about how many quotas fit into a page. Checking the permissions of more would be wasted work.
const pageQuotas = 64

// quotas returns a page of the accounts whose numbers are at least from. It lists the directories below the subject
// that the caller can find, the caller's user, and those of its groups that have limits.
func (c *call) quotas(from rfs.InodeID) (list control.QuotaPage, err error) {
	all, done, err := c.accounts()
	if err != nil {
		return list, err
	}
	defer done()
	all = slices.DeleteFunc(all.within(c.subject.Account), func(a attr.Account) bool {
		_, group := a.Owner()
		return a.Dir < from || a.Dir == c.subject.Account || attr.IsOwner(a.Dir) && !c.isCallers(a.Dir) || group != nil && a.Limit == attr.Quota{}
	})
	list.Unknown = c.caller == nil
	found, listable := map[rfs.InodeID]bool{}, map[rfs.InodeID]bool{}
	for i, a := range all {
		if i == control.PageWork || len(found) == pageQuotas {
			all, list.Next = all[:i], a.Dir
			break
		}
		if attr.IsOwner(a.Dir) {
			continue
		}
		if err := c.mayFind(a.Dir, listable); err == nil {
			found[a.Dir] = true
		} else if unlessHidden(err) != nil {
			return list, err
		}
	}
	paths := paging.Paths(c.ctx, c.meta, c.subject.Inode, found)
	var answer page
	for _, a := range all {
		if q := c.show(a, paths[a.Dir]); attr.IsOwner(a.Dir) || len(q.Local) > 0 && len(q.Local) < unix.PathMax {
			if !answer.fits(q) {
				list.Next = a.Dir
				break
			}
			list.Quotas = append(list.Quotas, q)
		}
	}
	return list, c.ctx.Err()
}

// mayFind checks that the caller may enter a directory, and may list each directory from the subject down to its
// parent. listable caches the results of the second check.
func (c *call) mayFind(ino rfs.InodeID, listable map[rfs.InodeID]bool) error {
	dir, err := c.meta.GetattrLazy(c.ctx, ino)
	if err == nil {
		err = c.maySeeQuota(&dir)
	}
	if err != nil {
		return err
	}
	return c.mayListDownTo(dir.Parent, listable)
}

func (c *call) mayListDownTo(ino rfs.InodeID, listable map[rfs.InodeID]bool) error {
	may, known := listable[ino]
	if may {
		return nil
	}
	if known || ino == 0 {
		return rfs.ErrAccess
	}
	listable[ino] = false // this ends the recursion at the root, and in a cycle caused by concurrent renames
	dir, err := c.meta.GetattrLazy(c.ctx, ino)
	if err == nil {
		err = c.mayList(&dir)
	}
	if err == nil && ino != c.subject.Inode {
		err = c.mayListDownTo(dir.Parent, listable)
	}
	listable[ino] = err == nil
	return err
}

// accounts is a list sorted by account number.
type accounts []attr.Account

// accounts returns at least the accounts at and below the subject, and those of all users and groups. The caller must
// call done when it has finished with them.
func (c *call) accounts() (all accounts, done func(), err error) {
	if done, err = c.limiters.lists.acquire(c.ctx); err != nil {
		return nil, nil, err
	}
	if all, err = c.meta.AccountsBelow(c.ctx, c.subject.Inode); err != nil {
		done()
	}
	return all, done, err
}

// within removes the directory accounts that lie outside the tree of the account top. If top is 0, it removes none.
func (all accounts) within(top rfs.InodeID) accounts {
	around := map[rfs.InodeID]rfs.InodeID{}
	for _, a := range all {
		around[a.Dir] = a.Around
	}
	return slices.DeleteFunc(all, func(a attr.Account) bool {
		id := a.Dir
		for n := len(around); n > 0 && id != top && id != 0; n-- {
			id = around[id]
		}
		return id != top && !attr.IsOwner(a.Dir)
	})
}

// Limits returns the quotas that apply to a thread's statfs(2) of an inode: ofDir, which is the inode's directory
// quota and may be nil, the quota of the thread's user, and the quota of the group that would own its new files there.
func (s *Server) Limits(ctx context.Context, tid uint32, ino rfs.InodeID, ofDir *attr.Account) (all []attr.Account, err error) {
	if ofDir != nil {
		all = append(all, *ofDir)
	}
	const nobody = ^uint32(0) // Limited treats any id as limited once some user or group has had a limit
	if s.meta == nil || ofDir == nil && s.meta.Limited(attr.Accounts{attr.UserAccount(nobody)}) == (attr.Accounts{}) {
		return all, nil
	}
	c, err := s.identify(ctx, tid)
	if err == nil {
		c.subject, err = s.files.Getattr(ctx, ino)
	}
	if err != nil {
		return nil, unlessHidden(err)
	}
	own, err := c.callerLimits()
	if err != nil {
		return nil, unlessHidden(err)
	}
	return append(all, own...), nil
}

// callerLimits returns the quota of the caller's user. It adds the quota of the group that would own the caller's new
// files at the subject, if the caller is a member.
func (c *call) callerLimits() (all []attr.Account, err error) {
	if c.caller == nil {
		return nil, nil
	}
	if err := c.maySeeQuota(&c.subject); err != nil {
		return nil, err
	}
	gid := c.caller.GID
	if c.subject.IsDir() && c.subject.Mode&unix.S_ISGID != 0 {
		gid = c.subject.GID
	}
	for _, id := range c.meta.Limited(attr.Accounts{attr.UserAccount(c.caller.UID), attr.GroupAccount(gid)}) {
		if !c.isCallers(id) {
			continue
		}
		if a, err := c.meta.Usage(c.ctx, id); err == nil {
			all = append(all, a)
		} else if unlessHidden(err) != nil {
			return nil, err
		}
	}
	return all, nil
}
