package session

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// twinTrees makes the same tree twice, once with borders, and returns the inodes of both by their paths.
func (c *grouped) twinTrees(cl *Client) (plain, bordered map[string]rfs.InodeID) {
	grow := func(name string, borders bool) map[string]rfs.InodeID {
		all := map[string]rfs.InodeID{"": c.mkdir(cl, rfs.RootInode, name, attr.Birth{}).Inode}
		for i, d := range []struct {
			path        string
			group, mode uint32
		}{
			{"one", 1, 0o755}, {"one/sub", 0, 0o755}, {"one/sub/two", 2, 0o755}, {"one/sub/two/one", 1, 0o755}, {"two", 2, 0o755},
			{"shut", 0, 0o700}, {"shut/one", 1, 0o755}, {"dark", 2, 0o711}, {"dark/one", 1, 0o755}, {"locked", 1, 0o700},
		} {
			cut := strings.LastIndexByte(d.path, '/')
			spec := attr.MknodSpec{Mode: attr.TypeDir | 0o777, UID: uint32(i % 2), Birth: attr.Birth{InGroup: borders && d.group != 0}}
			if spec.Birth.InGroup {
				spec.Birth.Group = d.group
			}
			dir := metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), all[d.path[:max(cut, 0)]], d.path[cut+1:], spec)).Inode
			for k := range 3 {
				metatest.Must[attr.Attr](c.T)(c.touch(cl, dir, fmt.Sprint("f", k)))
			}
			metatest.Must[attr.Attr](c.T)(cl.Setattr(c.Ctx(), dir, attr.SetAttr{Mode: &d.mode}))
			all[d.path] = dir
		}
		return all
	}
	return grow("plain", false), grow("bordered", true)
}

// scanned returns all that a scan shows, but for inodes and times.
func scanned(ctx context.Context, cl *Client, q *metapb.SubtreeQuery) (all []string, _ error) {
	sums := map[uint32]int64{}
	for q = proto.CloneOf(q); ; {
		rep, err := cl.AskSubtree(ctx, q)
		if err != nil {
			return nil, err
		}
		for path, f := range rep.Paths() {
			x := f.GetFacts()
			all = append(all, fmt.Sprintf("%q %v %o %d %d", path, f.GetClosed(), x.GetMode(), x.GetUid(), x.GetSize()))
		}
		for _, x := range rep.GetSums() {
			sums[x.GetKey()] += x.GetFiles()
		}
		if q.GetScan().Cursor = rep.GetCursor(); rep.GetCursor() == nil {
			return append(all, fmt.Sprint(sums)), nil
		}
	}
}

func scanOf(dir rfs.InodeID, op *metapb.Scan) *metapb.SubtreeQuery {
	return &metapb.SubtreeQuery{Dir: uint64(dir), Op: &metapb.SubtreeQuery_Scan{Scan: op}}
}

func stepsOf(path string) [][]byte { return bytes.Split([]byte(path), []byte("/")) }

func TestAScanShowsNoBorder(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		plain, bordered := c.twinTrees(cl)
		for _, op := range []*metapb.Scan{
			{}, {Attrs: true}, {Depth: new(uint32(1))}, {Depth: new(uint32(1)), Attrs: true}, {Depth: new(uint32(3))},
			{Filter: &metapb.Filter{Names: stepsOf("one/f1")}}, {Filter: &metapb.Filter{Uids: []uint32{1}}},
			{Kind: &metapb.Scan_Sums{Sums: &metapb.Sums{}}},
			{Below: stepsOf("one"), Depth: new(uint32(0)), Attrs: true}, {Below: stepsOf("one/sub/two"), Depth: new(uint32(1))},
			{Below: stepsOf("one/sub/two/one/f0")}, {Below: stepsOf("shut/one")}, {Below: stepsOf("dark/one")}, {Below: stepsOf("one/none")},
		} {
			for i, from := range []string{"", "", "", "one"} {
				var got [2][]string
				for k, tree := range []map[string]rfs.InodeID{plain, bordered} {
					q := scanOf(tree[from], op)
					if q.Bytes = []uint32{1, 150, 0, 0}[i]; i%2 == 1 {
						q.Caller = &metapb.Caller{Uid: 7, Gid: 7}
					}
					got[k] = metatest.Must[[]string](t)(scanned(c.Ctx(), cl, q))
				}
				if !slices.Equal(got[0], got[1]) {
					t.Errorf("scan %d {%v} of %q finds\n%q, want\n%q", i, op, from, got[1], got[0])
				}
			}
		}
	})
}

func TestACursorLeadsIntoNoBorderThatIsOutOfReach(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		_, tree := c.twinTrees(cl)
		q := scanOf(tree[""], &metapb.Scan{Below: stepsOf("shut")})
		for q.Bytes = 1; q.GetScan().GetCursor().GetInner() == nil; {
			q.GetScan().Cursor = metatest.Must[*metapb.SubtreeReply](t)(cl.AskSubtree(c.Ctx(), q)).GetCursor()
		}
		q.Caller = &metapb.Caller{Uid: 7, Gid: 7}
		if got := metatest.Must[[]string](t)(scanned(c.Ctx(), cl, q)); len(got) != 1 {
			t.Errorf("another user's cursor finds %q", got)
		}
	})
}

func hashesIn(ctx context.Context, cl *Client, dir rfs.InodeID, below [][]byte) (all []string, _ error) {
	err := paging.Hashes(func(op *metapb.ListHashes) (*metapb.SubtreeReply, error) {
		op.Below = below
		return cl.AskSubtree(ctx, &metapb.SubtreeQuery{Dir: uint64(dir), Bytes: 200, Caller: &metapb.Caller{Uid: 7}, Op: &metapb.SubtreeQuery_ListHashes{ListHashes: op}})
	}).Each(func(x *metapb.Hashed) error {
		all = append(all, fmt.Sprintf("%s %o %d %d", x.GetName(), x.GetMode(), x.GetUid(), x.GetSize()))
		return nil
	})
	return all, err
}

func TestAListOfHashesShowsNoStub(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		plain, bordered := c.twinTrees(cl)
		for _, below := range [][][]byte{nil, stepsOf("one"), stepsOf("one/sub"), stepsOf("one/sub/two/one"), stepsOf("dark"), stepsOf("dark/one"), stepsOf("shut/one"), stepsOf("one/f0"), stepsOf("two/none")} {
			want, wantErr := hashesIn(c.Ctx(), cl, plain[""], below)
			got, err := hashesIn(c.Ctx(), cl, bordered[""], below)
			if !slices.Equal(got, want) || fmt.Sprint(err) != fmt.Sprint(wantErr) {
				t.Errorf("%q has %q, %v; want %q, %v", below, got, err, want, wantErr)
			}
		}
	})
}

func TestAGroupThatIsDownIsNoEmptyTree(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		_, tree := c.twinTrees(cl)
		metatest.OK(t, cl.CloseSession(c.Ctx()))
		c.Stop(2)
		_, err := scanned(c.CtxFor(time.Minute), c.admin, scanOf(tree["one"], &metapb.Scan{}))
		wantError(t, "scan", err, rfs.ErrUnavailable)
		_, err = hashesIn(c.CtxFor(time.Minute), c.admin, tree["one/sub"], nil)
		wantError(t, "hashes", err, rfs.ErrUnavailable)
		metatest.Must[[]string](t)(scanned(c.Ctx(), c.admin, scanOf(tree["shut"], &metapb.Scan{})))
	})
}

func TestTheQuotasOfATreeInOneGroupNeedNoOther(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.promptSession()
		dir := c.born(cl, rfs.RootInode, 1)
		metatest.OK(t, c.admin.SetQuota(c.Ctx(), dir, attr.Quota{}))
		metatest.OK(t, c.admin.SetQuota(c.Ctx(), c.born(cl, rfs.RootInode, 2), attr.Quota{}))
		if all := metatest.Must[[]attr.Account](t)(c.admin.AccountsBelow(c.Ctx(), rfs.RootInode)); len(all) != 2 {
			t.Errorf("the root has the quotas %v", all)
		}
		user := attr.UserAccount(5)
		metatest.OK(t, c.admin.SetQuota(c.Ctx(), user, attr.Quota{Files: 10}))
		c.Stop(2)
		below := metatest.Must[[]attr.Account](t)(c.admin.AccountsBelow(c.Ctx(), dir))
		if len(below) < 2 || below[0].Dir != dir || !slices.ContainsFunc(below, func(a attr.Account) bool { return a.Dir == user }) {
			t.Errorf("the directory has the quotas %v", below)
		}
		rest, err := c.admin.Accounts(c.CtxFor(time.Minute))
		wantError(t, "the list of all", err, rfs.ErrUnavailable)
		if len(rest) != len(below) || !strings.Contains(fmt.Sprint(err), "metadata group 2") {
			t.Errorf("the list of all has %v, %v", rest, err)
		}
	})
}

func TestAWalkAsksForNoStub(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		maker := c.session(attr.Events{})
		outer := c.mkdir(maker, rfs.RootInode, "outer", attr.Birth{}).Inode
		var stub rfs.InodeID
		for i := range 8 {
			dir := c.mkdir(maker, outer, fmt.Sprint(i), attr.Birth{}).Inode
			stub = c.born(maker, dir, 1)
			c.mkdir(maker, dir, "sub", attr.Birth{})
			metatest.Must[attr.Attr](t)(c.touch(maker, stub, "f"))
		}
		metatest.OK(t, maker.CloseSession(c.Ctx()))
		cl := c.session(attr.Events{})
		var walk func(dir rfs.InodeID) int
		walk = func(dir rfs.InodeID) (names int) {
			list, _, err := cl.Readdir(c.Ctx(), dir, 0, 0, true)
			metatest.OK(t, err)
			for _, e := range list {
				if a := metatest.Must[attr.Attr](t)(cl.Lookup(c.Ctx(), dir, e.Name)); a.IsDir() {
					names += walk(a.Inode)
				}
			}
			return names + len(list)
		}
		if names := walk(outer); names != 8*4 {
			t.Errorf("the walk finds %d names", names)
		}
		parent := metatest.Must[attr.Attr](t)(cl.Getattr(c.Ctx(), stub)).Parent
		list := &metapb.Query_ListTree{ListTree: &metapb.ListTree{Dirs: []uint64{uint64(parent), uint64(stub)}, Bytes: 4096}}
		all := metatest.Must[*metapb.Response](t)(cl.service.Query(c.Ctx(), &metapb.Query{Op: list}, 8192)).GetBatch()
		if all[0].GetTree() == 0 || all[1].GetTree() != 0 || all[1].GetAttr() != nil {
			t.Errorf("ListTree answers %v for a directory, and %v for its stub", all[0], all[1])
		}
	})
}

func TestPublishNamesNoFileOfAnotherGroup(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		f := metatest.Must[attr.OpenResult](t)(cl.Create(c.Ctx(), rfs.RootInode, "", attr.CreateSpec{Mode: 0o644, Open: attr.OpenWrite}))
		files := []*metapb.Published{{Path: []byte("f"), Inode: uint64(f.Attr.Inode)}}
		_, err := cl.Publish(c.Ctx(), &metapb.Publish{Dir: uint64(c.born(cl, rfs.RootInode, 1)), Files: files})
		wantError(t, "publish", err, rfs.ErrCrossDevice)
	})
}
