package control

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/permit"
	"rfs/raftmeta/attr"
)

// A caller sees the quotas of its own user and groups, and the quota that counts a directory which it may enter.

// A Quota is an account, with the local path of its directory if it has one.
type Quota struct {
	attr.Account
	Cluster string
	Local   []byte `json:",omitempty"` // the mount gives it from the place on
	Above   bool   `json:"-"`          // the directory is somewhere above Local, where the user cannot look
}

var quotaOf = define("quota", (*visit).quota)

// quota returns the account of a user or group, or for 0 the one that counts the place.
func (v *visit) quota(id rfs.InodeID) (Quota, error) {
	switch {
	case id == 0:
		if err := v.maySeeQuota(&v.at); err != nil {
			return Quota{}, err
		}
		if id = v.at.Account; id == 0 {
			return Quota{}, rfs.ErrNoAttr
		}
	case v.caller == nil:
		return Quota{}, unix.ESRCH
	case !v.isOwn(id):
		return Quota{}, rfs.ErrPermission
	}
	a, err := v.meta.Usage(v.ctx, id)
	if errors.Is(err, rfs.ErrNotFound) {
		err = rfs.ErrNoAttr
	}
	return v.show(a, ""), err
}

// maySeeQuota checks that the caller may see the quota that counts an inode which it has reached. It has entered the directory of a file.
func (v *visit) maySeeQuota(a *attr.Attr) error {
	if !a.IsDir() || v.owns(a) {
		return nil
	}
	return v.may(a, permit.Search)
}

// show returns an account without what it says of directories above.
func (v *visit) show(a attr.Account, path string) Quota {
	a.Around, a.Path = 0, ""
	return Quota{Account: a, Cluster: v.files.Map().ClusterID.String(), Local: []byte(path)}
}

// isOwn reports whether an account is that of the caller's user, or of one of its groups.
func (v *visit) isOwn(id rfs.InodeID) bool {
	n := uint32(id)
	return v.caller != nil && (id == attr.UserAccount(v.caller.UID) || id == attr.GroupAccount(n) && v.caller.InGroup(n))
}

// ErrUnknownCaller says that the mount does not know whose quotas to show.
var ErrUnknownCaller = errors.New("the mount cannot tell your user and groups, because it runs in another pid namespace or is mounted with mapped ids")

// Quota returns the quota of a user or group, or for 0 the one that counts the place. The list is empty if there is none.
func (p *Handle) Quota(account rfs.InodeID) ([]Quota, error) {
	q, err := quotaOf.ask(p, account)
	switch {
	case errors.Is(err, unix.ENODATA):
		return nil, nil
	case errors.Is(err, unix.EPERM):
		return nil, fmt.Errorf("%w: without a cluster key you see only the quotas of your own user and groups", rfs.ErrPermission)
	case errors.Is(err, unix.ESRCH):
		return nil, ErrUnknownCaller
	case err != nil:
		return nil, err
	case account == 0:
		path, found := p.pathOf(q.Dir)
		q.Local, q.Above = []byte(path), !found
	}
	return []Quota{q}, nil
}

// pathOf returns the path of a directory at or above the place. If the user cannot find it, that is the highest one that they can.
func (p *Handle) pathOf(dir rfs.InodeID) (path string, found bool) {
	if p.Stat.Ino == uint64(dir) {
		return p.Path, true
	}
	path, err := filepath.EvalSymlinks(p.Path)
	if cwd, _ := unix.Getwd(); !filepath.IsAbs(path) {
		path = filepath.Join(cwd, path)
	}
	if err != nil {
		return p.Path, false
	}
	for !found && path != filepath.Dir(path) && p.shares(unix.AT_FDCWD, filepath.Dir(path)) {
		path = filepath.Dir(path)
		st, _ := statx(unix.AT_FDCWD, path, 0)
		found = st.Ino == uint64(dir)
	}
	return path, found
}

var ownLimits = define("limits", func(v *visit, _ struct{}) (list []Quota, err error) {
	all, err := v.ownLimits()
	for _, a := range all {
		list = append(list, v.show(a, ""))
	}
	return list, err
})

// Limits returns the quotas that apply to the user at the place: the one that counts it, and those that df compares it with.
func (p *Handle) Limits() ([]Quota, error) {
	list, err := p.Quota(0)
	if err != nil {
		return nil, err
	}
	own, err := ownLimits.ask(p, struct{}{})
	return append(list, own...), err
}

var quotasPage = define("quotas", (*visit).quotas)

// pageQuotas is about how many quotas fit a page. The next page would have to check any further ones again.
const pageQuotas = 64

type quotaList struct {
	Quotas  []Quota
	Next    rfs.InodeID // 0: this is the last page
	Unknown bool        // the mount cannot tell the caller's user and groups
}

// quotas lists the accounts from a number on: of the directories below the place that the caller can find, of its user, and of its groups with limits.
func (v *visit) quotas(from rfs.InodeID) (list quotaList, err error) {
	all, done, err := v.accounts()
	if err != nil {
		return list, err
	}
	defer done()
	all = slices.DeleteFunc(all.within(v.at.Account), func(a attr.Account) bool {
		_, group := a.Owner()
		return a.Dir < from || a.Dir == v.at.Account || attr.IsOwner(a.Dir) && !v.isOwn(a.Dir) || group != nil && a.Limit == attr.Quota{}
	})
	list.Unknown = v.caller == nil
	found, listable := map[rfs.InodeID]bool{}, map[rfs.InodeID]bool{}
	for i, a := range all {
		if i == pageWork || len(found) == pageQuotas {
			all, list.Next = all[:i], a.Dir
			break
		}
		if attr.IsOwner(a.Dir) {
			continue
		}
		if err := v.mayFind(a.Dir, listable); err == nil {
			found[a.Dir] = true
		} else if unlessHidden(err) != nil {
			return list, err
		}
	}
	paths := Paths(v.ctx, v.meta, v.at.Inode, found)
	var room page
	for _, a := range all {
		if q := v.show(a, paths[a.Dir]); attr.IsOwner(a.Dir) || len(q.Local) > 0 && len(q.Local) < unix.PathMax {
			if !room.fits(q) {
				list.Next = a.Dir
				break
			}
			list.Quotas = append(list.Quotas, q)
		}
	}
	return list, v.ctx.Err()
}

// mayFind checks that the caller may enter a directory, and list all those from the place down to it. listable remembers the
// directories for which the second is known.
func (v *visit) mayFind(ino rfs.InodeID, listable map[rfs.InodeID]bool) error {
	dir, err := v.meta.GetattrLazy(v.ctx, ino)
	if err == nil {
		err = v.maySeeQuota(&dir)
	}
	if err != nil {
		return err
	}
	return v.mayListDownTo(dir.Parent, listable)
}

func (v *visit) mayListDownTo(ino rfs.InodeID, listable map[rfs.InodeID]bool) error {
	may, known := listable[ino]
	if may {
		return nil
	}
	if known || ino == 0 {
		return rfs.ErrAccess
	}
	listable[ino] = false // also ends the way up at the root, and in a circle that renames have made of it
	dir, err := v.meta.GetattrLazy(v.ctx, ino)
	if err == nil {
		err = v.mayList(&dir)
	}
	if err == nil && ino != v.at.Inode {
		err = v.mayListDownTo(dir.Parent, listable)
	}
	listable[ino] = err == nil
	return err
}

// Quotas returns the quota that counts the place, those of the directories below that the user can find, and the user's own. With ErrUnknownCaller
// it returns the others.
func (p *Handle) Quotas() (all []Quota, err error) {
	if all, err = p.Quota(0); err != nil {
		return nil, err
	}
	for from := rfs.InodeID(0); ; {
		list, err := quotasPage.ask(p, from)
		for _, q := range list.Quotas {
			if q.Local != nil {
				q.Local = []byte(filepath.Join(p.Path, string(q.Local)))
			}
			all = append(all, q)
		}
		if from = list.Next; from == 0 && list.Unknown {
			return all, ErrUnknownCaller
		} else if from == 0 {
			return all, err
		}
	}
}

// accounts is a list in the order of the accounts' numbers.
type accounts []attr.Account

// accounts returns all accounts of the cluster. The caller calls done when it needs them no more.
func (v *visit) accounts() (all accounts, done func(), err error) {
	if done, err = v.lanes.lists.enter(v.ctx); err != nil {
		return nil, nil, err
	}
	if all, err = v.meta.Accounts(v.ctx); err != nil {
		done()
	}
	return all, done, err
}

// within leaves out the directories that are not in the tree of an account; 0: none is left out.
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

// Limits returns the quotas that statfs(2) shows a thread at an inode. ofDir is the one that counts the inode, or nil. Those of the thread's user,
// and of the group that its new files get there, are added.
func (d *Door) Limits(ctx context.Context, tid uint32, ino rfs.InodeID, ofDir *attr.Account) (all []attr.Account, err error) {
	if ofDir != nil {
		all = append(all, *ofDir)
	}
	const nobody = ^uint32(0) // may have a limit as soon as any user or group has had one
	if d.meta == nil || ofDir == nil && d.meta.Limited(attr.Accounts{attr.UserAccount(nobody)}) == (attr.Accounts{}) {
		return all, nil
	}
	v, err := d.identify(ctx, tid)
	if err == nil {
		v.at, err = d.files.Getattr(ctx, ino)
	}
	if err != nil {
		return nil, unlessHidden(err)
	}
	own, err := v.ownLimits()
	if err != nil {
		return nil, unlessHidden(err)
	}
	return append(all, own...), nil
}

// ownLimits returns the quotas of the caller's user, and of the group that its new files get at the place, if it is in that group.
func (v *visit) ownLimits() (all []attr.Account, err error) {
	if v.caller == nil {
		return nil, nil
	}
	if err := v.maySeeQuota(&v.at); err != nil {
		return nil, err
	}
	gid := v.caller.GID
	if v.at.IsDir() && v.at.Mode&unix.S_ISGID != 0 {
		gid = v.at.GID
	}
	for _, id := range v.meta.Limited(attr.Accounts{attr.UserAccount(v.caller.UID), attr.GroupAccount(gid)}) {
		if !v.isOwn(id) {
			continue
		}
		if a, err := v.meta.Usage(v.ctx, id); err == nil {
			all = append(all, a)
		} else if unlessHidden(err) != nil {
			return nil, err
		}
	}
	return all, nil
}
