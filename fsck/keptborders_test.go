package fsck

import (
	"testing"
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
)

func TestBordersInTheTrashAreNoDamage(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		ctx := t.Context()
		op := &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(time.Hour)}}
		_, err := c.Admin().Meta.ChangeSubtree(ctx, &metapb.SubtreeCommand{Dir: uint64(rfs.RootInode), Op: op})
		c.ok(err)
		_, before := c.check(false)
		fs, end := c.connect()
		for _, at := range [][2]string{{"/1", "2"}, {"/", "1"}} {
			outer, err := fs.Walk(ctx, at[0])
			c.ok(err)
			top, err := fs.Lookup(ctx, outer.Inode, at[1])
			c.ok(err)
			for _, name := range []string{"big", "small0", "small1", "small2"} {
				_, err := fs.Unlink(ctx, top.Inode, name)
				c.ok(err)
			}
			_, err = fs.Rmdir(ctx, outer.Inode, at[1])
			c.ok(err)
		}
		end()
		c.wantClean(before.Inodes)
	})
}
