package session

import (
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// watchAll begins a watch of the root, and returns its cursor.
func (c *grouped) watchAll() *metapb.StreamCursor {
	op := &metapb.OpenStream{Everywhere: true}
	return c.change(rfs.RootInode, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: op}}).GetStream()
}

func (c *grouped) changesAt(at *metapb.StreamCursor) *metapb.SubtreeReply {
	op := &metapb.SubtreeQuery_ReadStream{ReadStream: &metapb.ReadStream{Cursor: at, Recursive: true}}
	return metatest.Must[*metapb.SubtreeReply](c.T)(c.admin.AskSubtree(c.Ctx(), &metapb.SubtreeQuery{Dir: uint64(rfs.RootInode), Op: op}))
}

// wantChanges reads until it has as many changes as it wants, and returns the cursor after them.
func (c *grouped) wantChanges(at *metapb.StreamCursor, want ...string) *metapb.StreamCursor {
	c.T.Helper()
	var got []string
	c.Eventually("the changes arrive", func() bool {
		rep := c.changesAt(at)
		for _, x := range rep.GetChanges() {
			got = append(got, string(x.GetPath()))
		}
		at = rep.GetStream()
		return len(got) >= len(want)
	})
	if !slices.Equal(got, want) {
		c.T.Errorf("the changes are of %q, want %q", got, want)
	}
	return at
}

func TestAWatchBeginsWhileAGroupIsDown(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.promptSession()
		one, two := c.born(cl, rfs.RootInode, 1), c.born(cl, rfs.RootInode, 2)
		c.watchAll()
		metatest.Must[attr.Attr](t)(c.touch(cl, two, "before"))
		c.Stop(2)
		time.Sleep(time.Millisecond)
		at := c.watchAll()
		if !c.groupClient(2).silent.Load() {
			t.Error("each page will wait for group 2")
		}
		metatest.Must[attr.Attr](t)(c.touch(cl, one, "meanwhile"))
		at = c.wantChanges(at, "1/meanwhile")
		c.Start(2, false)
		metatest.Must[attr.Attr](t)(c.touch(cl, two, "after"))
		c.wantChanges(at, "2/after")
	})
}

func (c *grouped) groupClient(number uint32) *Client {
	return metatest.Must[*Client](c.T)(c.admin.Group(c.Ctx(), number))
}

func TestAWatchMissesNothingOfAGroupThatEnds(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.promptSession()
		two := c.born(cl, rfs.RootInode, 2)
		metatest.Must[attr.Attr](t)(c.touch(cl, two, "f"))
		early := c.watchAll()
		_, err := cl.Unlink(c.Ctx(), two, "f")
		metatest.OK(t, err)
		_, err = cl.Rmdir(c.Ctx(), rfs.RootInode, "2")
		metatest.OK(t, err)
		metatest.OK(t, c.admin.DrainGroup(c.Ctx(), 2, false))
		c.Eventually("the group closes", func() bool {
			return metatest.Must[[]attr.Group](t)(c.admin.Groups(c.Ctx()))[2].State == attr.GroupClosed
		})
		late := c.wantChanges(early, "2/f", "2")
		metatest.OK(t, c.admin.RemoveGroup(c.Ctx(), 2))
		if a, b := c.changesAt(early).GetBehind(), c.changesAt(late).GetBehind(); !a || b {
			t.Errorf("the early cursor is behind: %v; the late one: %v", a, b)
		}
	})
}
