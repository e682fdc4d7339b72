package session

import (
	"fmt"
	"testing"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

func TestANodeRenamesBetweenItsDirectoriesInASpreadSpace(t *testing.T) {
	for home := range uint32(2) {
		withGroups(t, func(t *testing.T, c *grouped) {
			time.Sleep(time.Second) // all groups have heard of each other
			spec := attr.JobSpec{Name: "big", Birth: attr.Birth{Spread: true, InGroup: true, Group: home}}
			space := metatest.Must[attr.JobSpace](t)(c.admin.CreateJob(c.Ctx(), spec)).Inode
			var nodes [3]*Client
			var tmp [3]rfs.InodeID
			for i := range nodes {
				nodes[i] = c.session(attr.Events{})
				tmp[i] = c.mkdir(nodes[i], space, fmt.Sprint("tmp", i), attr.Birth{}).Inode
				c.mkdir(nodes[i], c.mkdir(nodes[i], tmp[i], "step", attr.Birth{}).Inode, "part", attr.Birth{})
			}
			c.Stop(int(home))
			c.Start(int(home), home != 0)
			for _, i := range []int{1, 2, 0} {
				out := c.mkdir(nodes[i], space, fmt.Sprint("out", i), attr.Birth{}).Inode
				metatest.OK(t, nodes[i].Rename(c.Ctx(), tmp[i], "step", out, "step", 0))
			}
			c.Eventually("count of the fullest group", func() bool {
				x := metatest.Must[[]attr.JobSpace](t)(c.admin.Jobs(c.Ctx(), "big"))[0]
				return x.Used.Files == 13 && x.MostInGroup >= 5 && x.MostInGroup <= 5+4*int64(home)
			})
		})
	}
}

func TestADirectoryWithABorderStaysBelowItsTop(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.session(attr.Events{})
		top, beside := c.born(cl, rfs.RootInode, 1), c.mkdir(cl, rfs.RootInode, "b", attr.Birth{InGroup: true, Group: 1}).Inode
		below := c.born(cl, c.born(cl, c.mkdir(cl, top, "d", attr.Birth{}).Inode, 2), 1)
		for _, to := range []rfs.InodeID{beside, below} {
			wantError(t, "rename", cl.Rename(c.Ctx(), top, "d", to, "d", 0), rfs.ErrCrossDevice)
		}
	})
}
