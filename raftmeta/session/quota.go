package session

import (
	"cmp"
	"context"
	"slices"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// SetQuota enables accounting for the tree below a directory, and sets its limit; 0 means no limit. Existing files are
// counted in the background (attr.Account.Counting). dir may also be the account of a user or group (attr.UserAccount,
// attr.GroupAccount).
func (c *Client) SetQuota(ctx context.Context, dir rfs.InodeID, limit attr.Quota) error {
	return c.setQuota(ctx, &metapb.SetQuota{Inode: uint64(dir), Limit: attr.QuotaToPB(limit)})
}

// RemoveQuota removes the quota of a directory, a user or a group. A directory's files then count toward the enclosing
// quota, if there is one.
func (c *Client) RemoveQuota(ctx context.Context, dir rfs.InodeID) error {
	return c.setQuota(ctx, &metapb.SetQuota{Inode: uint64(dir), Remove: true})
}

// setQuota sends the command outside the session, so that the leader also recalls the directory from this session.
func (c *Client) setQuota(ctx context.Context, op *metapb.SetQuota) error {
	c, err := c.in(ctx, rfs.InodeID(op.GetInode()))
	if err != nil {
		return account("set the quota of", rfs.InodeID(op.GetInode()), err)
	}
	_, err = c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: op}})
	return account("set the quota of", rfs.InodeID(op.GetInode()), err)
}

// Usage returns the usage of a user, a group, or a directory with a quota. A directory's usage excludes subtrees with
// quotas of their own. Usage fails with rfs.ErrNotFound for a directory without a quota. Bytes that clients have not
// reported yet are not included.
func (c *Client) Usage(ctx context.Context, dir rfs.InodeID) (attr.Account, error) {
	as, err := c.accounts(ctx, dir)
	if err == nil && len(as) == 0 {
		err = metapb.Error(wire.OpMeta, wire.StatusNotFound, &metapb.Response{Detail: "it has no quota"})
	}
	if err != nil {
		return attr.Account{}, account("usage of", dir, err)
	}
	return as[0], nil
}

// account wraps an error with the operation and the name of an account.
func account(what string, id rfs.InodeID, err error) error {
	if !attr.IsOwner(id) {
		return inode(what, id, err)
	}
	return failed(err, "%s %s", what, attr.NameAccount(id))
}

// Accounts returns all directories with quotas, sorted by inode. If any user or group has ever had a quota, the
// accounts of all users and groups follow. If a further Raft group fails, Accounts returns the quotas of the others
// with the error.
func (c *Client) Accounts(ctx context.Context) ([]attr.Account, error) {
	all, err := c.groups.first.accounts(ctx, 0)
	if err == nil && c.HasGroups() {
		var groups []*Client
		if groups, err = c.everyGroup(ctx); err == nil {
			all, err = addAccountsOf(ctx, all, groups[1:]...)
		}
	}
	return all, failed(err, "list the quotas")
}

// addAccountsOf adds the accounts of further groups to those of the first. Its error names each group that has failed.
func addAccountsOf(ctx context.Context, first []attr.Account, further ...*Client) ([]attr.Account, error) {
	of := make([][]attr.Account, len(further))
	err := parallel.For(len(further), len(further), func(i int) (err error) {
		of[i], err = further[i].accounts(ctx, 0)
		return failed(err, "metadata group %d", further[i].number)
	})
	all := append(slices.Concat(of...), first...)
	slices.SortFunc(all, func(a, b attr.Account) int { return cmp.Compare(a.Dir, b.Dir) })
	return all, err
}

func (c *Client) accounts(ctx context.Context, dir rfs.InodeID) ([]attr.Account, error) {
	c, err := c.in(ctx, dir)
	if err == nil {
		err = c.backlog.Flush(ctx) // include the files that this session has just created
	}
	if err != nil {
		return nil, err
	}
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListQuotas{ListQuotas: &metapb.ListQuotas{Account: uint64(dir)}}}, 64<<10)
	if err != nil {
		return nil, err
	}
	c.noteGroups(rep)
	as := make([]attr.Account, len(rep.GetQuotas()))
	for i, q := range rep.GetQuotas() {
		as[i] = attr.AccountFromPB(q)
	}
	return as, nil
}

// AccountOf returns the account that counts an inode, nil if there is none.
func (c *Client) AccountOf(ctx context.Context, ino rfs.InodeID) (*attr.Account, error) {
	a, err := c.GetattrLazy(ctx, ino)
	if err != nil || a.Account == 0 {
		return nil, err
	}
	as, err := c.accounts(ctx, a.Account)
	if err != nil || len(as) == 0 {
		return nil, inode("quota of", ino, err)
	}
	return &as[0], nil
}

// The calls below are about the files of one Raft group, so their receiver is the result of For.

// Limited returns the given accounts, with 0 for each one that is known to have no limit.
func (c *Client) Limited(of attr.Accounts) attr.Accounts { return c.names.Quota.Limited(of) }

// LearnLimits asks the service whether the accounts have limits. If a user or group has none, the session can chown
// files to it without asking the service.
func (c *Client) LearnLimits(ctx context.Context, of attr.Accounts) {
	c.names.Quota.LearnLimits(ctx, of)
}

// Grow charges bytes that the session is about to write to an account. It fails with rfs.ErrQuota if they exceed the
// limit. unreported returns how many bytes of the account the session has not reported yet, including these. It is
// also called later, from another goroutine, if the service recalls spare bytes.
func (c *Client) Grow(ctx context.Context, account rfs.InodeID, bytes int64, unreported func() int64) error {
	return c.names.Quota.Grow(ctx, account, bytes, unreported)
}
