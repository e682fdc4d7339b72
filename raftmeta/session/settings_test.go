package session

import (
	"bytes"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
)

// promptSession returns a client whose changes reach the service before its calls return.
func (c *grouped) promptSession() *Client {
	cl := c.client(func(cfg *Config) { cfg.SyncNames = true })
	metatest.Must[rfs.SessionID](c.T)(cl.OpenSession(c.Ctx(), "test", attr.Events{}))
	return cl
}

func (c *grouped) change(dir rfs.InodeID, cmd *metapb.SubtreeCommand) *metapb.SubtreeReply {
	c.T.Helper()
	cmd.Dir = uint64(dir)
	return metatest.Must[*metapb.SubtreeReply](c.T)(c.admin.ChangeSubtree(c.Ctx(), cmd))
}

func (c *grouped) setTrash(dir rfs.InodeID, keep time.Duration) {
	c.change(dir, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SetTrash{SetTrash: &metapb.SetTrash{Keep: int64(keep)}}})
}

// found counts what a scan finds below a directory.
func (c *grouped) found(dir rfs.InodeID, op *metapb.Scan) int {
	c.T.Helper()
	return len(metatest.Must[[]string](c.T)(scanned(c.Ctx(), c.admin, scanOf(dir, op)))) - 1
}

// withOldLink makes a directory in group 2 below one in group 1, with a link that a rule of the root will purge in two
// minutes.
func (c *grouped) withOldLink() (dir rfs.InodeID) {
	cl := c.promptSession()
	dir = c.born(cl, c.born(cl, rfs.RootInode, 1), 2)
	metatest.Must[attr.Attr](c.T)(cl.Mknod(c.Ctx(), dir, "old", attr.MknodSpec{Mode: attr.TypeLink | 0o777, Target: "none"}))
	metatest.OK(c.T, cl.CloseSession(c.Ctx()))
	c.setRule(time.Minute)
	return dir
}

func (c *grouped) setRule(older time.Duration) {
	metatest.Must[*metapb.AgeRule](c.T)(c.admin.SetAgeRule(c.Ctx(), &metapb.AgeRule{Account: uint64(rfs.RootInode), Older: int64(older), NoTrash: true}))
}

func TestAnEndedRulePurgesNothingBelowAGroupThatIsDown(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		dir := c.withOldLink()
		c.Stop(1)
		c.setRule(0)
		time.Sleep(150 * time.Second)
		c.Start(1, false)
		time.Sleep(30 * time.Second)
		if len(c.names(c.admin, dir)) != 1 {
			t.Error("the link was purged")
		}
	})
}

func TestARecoveredGroupHearsOfAnEndedRule(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		dir, backup, host := c.withOldLink(), new(bytes.Buffer), c.Replicas[2]
		_, _, err := c.groupClient(2).BackupGroup(c.Ctx(), backup, func(int64) {})
		metatest.OK(t, err)
		c.setRule(0)
		c.Stop(2)
		host.FS = vfs.NewMem()
		s := metatest.Must[*replica.Survivor](t)(replica.Restore(replica.StoreDir("store", 2), host.FS, backup, nil))
		metatest.OK(t, s.Recover(host.Addr))
		metatest.OK(t, s.Close())
		c.Start(2, true)
		c.Eventually("the rule ends", func() bool {
			q := &metapb.SubtreeQuery{Dir: uint64(dir), Op: &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{}}}
			return len(metatest.Must[*metapb.SubtreeReply](t)(c.admin.AskSubtree(c.Ctx(), q)).GetRules()) == 0
		})
	})
}

func TestGhostsDoNotAgeWhileTheFirstGroupIsDown(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.promptSession()
		dir, ghosts := c.born(cl, rfs.RootInode, 1), &metapb.Scan{Kind: &metapb.Scan_Trash{Trash: true}}
		c.setTrash(rfs.RootInode, 16*time.Second)
		metatest.Must[attr.Attr](t)(c.touch(cl, dir, "f"))
		_, err := cl.Unlink(c.Ctx(), dir, "f")
		metatest.OK(t, err)
		c.Stop(0)
		time.Sleep(30 * time.Second)
		if c.found(dir, ghosts) != 1 {
			t.Error("the ghost has expired while nobody could restore it")
		}
		c.Start(0, false)
		c.Eventually("the ghost expires after so short an outage", func() bool { return c.found(dir, ghosts) == 0 })
	})
}

func TestATrashInOneGroupNeedsNoOther(t *testing.T) {
	withGroups(t, func(t *testing.T, c *grouped) {
		cl := c.promptSession()
		dir := c.born(cl, rfs.RootInode, 1)
		metatest.OK(t, c.admin.SetQuota(c.Ctx(), dir, attr.Quota{}))
		c.setTrash(rfs.RootInode, time.Hour)
		c.setTrash(dir, time.Hour)
		c.Stop(2)
		for dir, want := range map[rfs.InodeID]error{dir: nil, rfs.RootInode: rfs.ErrUnavailable} {
			op := &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Total: true}}
			_, err := c.admin.AskSubtree(c.CtxFor(time.Second), &metapb.SubtreeQuery{Dir: uint64(dir), Op: op})
			wantError(t, "the size of the trash", err, want)
		}
	})
}
