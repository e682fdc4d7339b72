package session

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Scans and listings of hashes go on across borders, so that their askers see one tree. A cursor may come from any
// user, and so names no inode to go on with. Each page starts in the group of the query's directory, which checks the
// way down again:
//
//	cursor  a/b/       group 0 walks down to the stub b, and answers with a Crossing
//	inner       c/d    b's group goes on after c/d

// defaultPage is the size of a page whose query gives none.
const defaultPage = 64 << 10

// isBorder reports whether a directory that c's group has named may be in another group.
func (c *Client) isBorder(dir rfs.InodeID) bool {
	group, known := c.groups.Known(dir)
	return group != c.number || !known
}

// scan returns a page of a scan.
func (c *Client) scan(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	q, err := c.withName(ctx, q)
	if err != nil {
		return nil, err
	}
	rep, err := c.askGroup(ctx, q)
	if rep.GetCrossing() == nil || err != nil {
		return rep, err
	}
	rest := restOf(q, rep)
	if rep.GetCrossing().GetResumed() {
		rest.GetScan().Cursor = q.GetScan().GetCursor().GetInner()
	}
	rep.Crossing = nil
	rest.Bytes = uint32(max(int(cmp.Or(q.GetBytes(), defaultPage))-proto.Size(rep), 1))
	inner, err := c.scan(ctx, rest)
	if errors.Is(err, rfs.ErrStale) { // an rmdir is half done
		return rep, nil
	} else if err != nil {
		return nil, err
	}
	rep.Found, rep.Sums = append(rep.Found, inner.GetFound()...), append(rep.Sums, inner.GetSums()...)
	if rep.Scanned += inner.GetScanned(); inner.GetCursor() != nil {
		rep.Cursor.Path, rep.Cursor.Inner = append(rep.Cursor.Path, &metapb.Position{}), inner.GetCursor()
	}
	return rep, nil
}

// restOf returns the query that goes on where the answer to q has met a border.
func restOf(q *metapb.SubtreeQuery, rep *metapb.SubtreeReply) *metapb.SubtreeQuery {
	rest := rep.GetCrossing().GetRest()
	rest.Caller, rest.Bytes = q.GetCaller(), q.GetBytes()
	return rest
}

// withName adds the name to a scan that begins at a border, if its filter needs that.
func (c *Client) withName(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeQuery, error) {
	op, dir := q.GetScan(), rfs.InodeID(q.GetDir())
	if len(op.GetFilter().GetNames()) == 0 || op.GetCursor() != nil || len(op.GetBelow())+len(op.GetName()) > 0 {
		return q, nil
	}
	if group, err := c.GroupOf(ctx, dir); group == 0 {
		return q, err
	}
	a, err := c.GetattrLazy(ctx, dir)
	if a.Outer == 0 || err != nil {
		return q, err
	}
	name, err := c.nameIn(ctx, a.Outer, dir)
	q = proto.CloneOf(q)
	q.GetScan().Name = []byte(name)
	return q, err
}

// nameIn returns the name of an inode in a directory, or "" if it has none there.
func (c *Client) nameIn(ctx context.Context, dir, ino rfs.InodeID) (string, error) {
	for e, err := range paging.Dir(ctx, c.groups.first.Readdir, dir, false).All() {
		if e.Inode == ino || err != nil {
			return e.Name, err
		}
	}
	return "", nil
}

// wholePath turns a path from the root of a further group into one from the real root. It fails with rfs.ErrStale if a
// directory on the way is removed or moved meanwhile.
func (c *Client) wholePath(ctx context.Context, inGroup string) (string, error) {
	top, whole, _ := strings.Cut(strings.TrimPrefix(inGroup, "/"), "/")
	number, err := strconv.ParseUint(top, 16, 64)
	for dir := rfs.InodeID(number); err == nil && dir != rfs.RootInode; {
		var a attr.Attr
		var name string
		if a, err = c.groups.first.GetattrLazy(ctx, dir); err == nil {
			name, err = c.nameIn(ctx, a.Parent, dir)
		}
		if err == nil && name == "" {
			err = rfs.ErrStale
		}
		dir, whole = a.Parent, path.Join(name, whole)
	}
	return "/" + whole, err
}

// AccountsBelow returns a part of Accounts with all quotas at and below a directory, and those of users and groups. It
// asks only the directory's Raft group and the first, unless the directory has a border below it.
func (c *Client) AccountsBelow(ctx context.Context, dir rfs.InodeID) ([]attr.Account, error) {
	op := &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Borders: true}}
	rep, err := c.askGroup(ctx, &metapb.SubtreeQuery{Dir: uint64(dir), Op: op})
	if rep.GetMore() || remote.IsAnswer(err) { // an early release knows no such query
		return c.Accounts(ctx)
	}
	if err == nil {
		c, err = c.in(ctx, dir)
	}
	var all []attr.Account
	if err == nil {
		all, err = c.groups.first.accounts(ctx, 0)
	}
	if err == nil && c.number != 0 {
		all, err = addAccountsOf(ctx, all, c)
	}
	return all, failed(err, "list the quotas")
}

// listHashes returns a page of a ListHashes.
func (c *Client) listHashes(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	rep, err := c.askGroup(ctx, q)
	if err != nil {
		return nil, err
	}
	if rep.GetCrossing() != nil {
		if rep, err = c.listHashes(ctx, restOf(q, rep)); errors.Is(err, rfs.ErrStale) { // an rmdir is half done
			err = refused(wire.StatusNotFound)
		}
		return rep, err
	}
	if !slices.ContainsFunc(rep.GetHashed(), (*metapb.Hashed).GetBorder) {
		return rep, nil
	}
	last := rep.Hashed[len(rep.Hashed)-1].GetCookie()
	if err := parallel.For(len(rep.Hashed), statsAtOnce, func(i int) (err error) {
		if x := rep.Hashed[i]; x.GetBorder() {
			rep.Hashed[i], err = c.hashedTop(ctx, q.GetCaller(), x)
		}
		return err
	}); err != nil {
		return nil, err
	}
	if rep.Hashed = slices.DeleteFunc(rep.Hashed, func(x *metapb.Hashed) bool { return x == nil }); len(rep.Hashed) == 0 && rep.GetMore() {
		q = proto.CloneOf(q) // an empty page would have no cookie for the next
		q.GetListHashes().Cookie = last
		return c.listHashes(ctx, q)
	}
	return rep, nil
}

// hashedTop returns what a listing shows in the place of a stub, or nil if its top has been removed.
func (c *Client) hashedTop(ctx context.Context, caller *metapb.Caller, stub *metapb.Hashed) (*metapb.Hashed, error) {
	itself := &metapb.SubtreeQuery_ListHashes{ListHashes: &metapb.ListHashes{Itself: true}}
	rep, err := c.askGroup(ctx, &metapb.SubtreeQuery{Dir: stub.GetInode(), Caller: caller, Op: itself})
	if errors.Is(err, rfs.ErrStale) {
		return nil, nil
	} else if err != nil {
		return nil, failed(err, "directory %q", stub.GetName())
	}
	top := rep.GetHashed()[0]
	top.Name, top.Cookie, top.Border = stub.GetName(), stub.GetCookie(), true
	return top, nil
}
