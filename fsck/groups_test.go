package fsck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/replica"
)

const bigFile = 300 << 10

// withGroups runs a test on a cluster with the directories /1 and /1/2 in the groups of these numbers. Each has a large
// file and a packed one.
func withGroups(t *testing.T, test func(t *testing.T, c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, t.TempDir())
		for range 2 {
			_, err := c.Admin().Meta.AddGroup(t.Context())
			c.ok(err)
		}
		fs, end := c.connect()
		c.fillBorder(fs, "/1", 1)
		c.fillBorder(fs, "/1/2", 2)
		c.write(fs, "/big", bigFile)
		end()
		test(t, c)
	})
}

func (c *cluster) fillBorder(fs *client.FS, path string, group uint32) {
	c.t.Helper()
	dir, err := fs.Walk(c.t.Context(), filepath.Dir(path))
	c.ok(err)
	_, err = fs.Mknod(c.t.Context(), dir.Inode, filepath.Base(path), attr.MknodSpec{Mode: attr.TypeDir | 0o755, Birth: attr.Birth{InGroup: true, Group: group}})
	c.ok(err)
	c.write(fs, path+"/big", bigFile)
	for i := range 3 {
		f, err := fs.CreatePath(c.t.Context(), fmt.Sprint(path, "/small", i), attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		c.ok(err)
		_, err = f.WriteAt(c.t.Context(), []byte("s"), 0)
		c.ok(errors.Join(err, f.Close(c.t.Context())))
	}
}

func (c *cluster) wantClean(inodes int) {
	c.t.Helper()
	if _, res := c.check(false); len(res.Findings)+len(res.UncheckedGroups) > 0 || res.Inodes != inodes {
		c.t.Errorf("want %d inodes and no finding: %+v", inodes, res)
	}
}

func (c *cluster) backup() *bytes.Buffer {
	c.t.Helper()
	b := new(bytes.Buffer)
	_, n, err := c.Admin().Meta.Backup(c.t.Context(), b, nil)
	if c.ok(err); n != int64(b.Len()) {
		c.t.Errorf("a backup of %d bytes is said to have %d", b.Len(), n)
	}
	return b
}

// restore replaces some groups by their states in a backup.
func (c *cluster) restore(backup *bytes.Buffer, groups ...uint32) {
	c.t.Helper()
	members, err := c.Admin().Meta.Members(c.t.Context())
	c.ok(errors.Join(err, c.StopMeta(0)))
	dir := filepath.Join(c.Dir(), "meta1", "raft")
	for _, g := range groups {
		s, err := replica.OpenSurvivor(replica.StoreDir(dir, g), nil, nil)
		c.ok(err)
		c.ok(s.Discard())
	}
	all, err := replica.RestoreGroups(dir, nil, backup, func(g uint32) bool { return slices.Contains(groups, g) }, nil)
	if c.ok(err); len(all) != len(groups) {
		c.t.Fatalf("%d groups are restored", len(all))
	}
	for _, s := range all {
		_, _, err := s.LearnMap(c.t.Context(), c.Admin().Network.Transport, c.Admin().Network.Arena, c.t.TempDir())
		c.ok(errors.Join(err, s.Recover(members[0].Addr), s.Close()))
	}
	c.ok(c.StartMeta(c.t.Context(), 0))
	time.Sleep(10 * time.Second) // the targets have registered again
	c.ok(c.WaitSynced(c.t.Context()))
}

// The targets still have the files that were made after the first restore.
func TestASecondRestoreRepeatsNoNumber(t *testing.T) {
	for _, groups := range [][]uint32{{0, 1, 2}, {1}} {
		withGroups(t, func(t *testing.T, c *cluster) {
			backup, used := c.backup().Bytes(), map[rfs.InodeID]bool{}
			for round := range 2 {
				c.restore(bytes.NewBuffer(backup), groups...)
				fs, end := c.connect()
				for _, g := range groups {
					path := []string{"/new", "/1/new", "/1/2/new"}[g]
					c.write(fs, path, bigFile)
					a, err := fs.Walk(t.Context(), path)
					if c.ok(err); used[a.Inode>>32] {
						t.Errorf("restore %d of the groups %v: %s is %v, in a used block", round, groups, path, a.Inode)
					}
					used[a.Inode>>32] = true
				}
				c.read(fs, "/1/big", "/1/big", bigFile)
				end()
			}
		})
	}
}

// The store of the second restore is made first, as if its host's clock were behind.
func TestASecondRestoreWithAnEarlierClock(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		backup, aside := c.backup(), t.TempDir()
		members, err := c.Admin().Meta.Members(t.Context())
		c.ok(err)
		early, err := replica.RestoreGroups(aside, nil, bytes.NewReader(backup.Bytes()), func(g uint32) bool { return g == 1 }, nil)
		c.ok(err)
		c.ok(errors.Join(early[0].Recover(members[0].Addr), early[0].Close()))
		time.Sleep(5 * time.Second)
		newBlock := func() rfs.InodeID {
			fs, end := c.connect()
			defer end()
			c.write(fs, "/1/new", bigFile)
			a, err := fs.Walk(t.Context(), "/1/new")
			c.ok(err)
			return a.Inode >> 32
		}
		c.restore(backup, 1)
		used, store := newBlock(), replica.StoreDir(filepath.Join(c.Dir(), "meta1", "raft"), 1)
		c.ok(errors.Join(c.StopMeta(0), os.RemoveAll(store), os.Rename(replica.StoreDir(aside, 1), store), c.StartMeta(t.Context(), 0)))
		time.Sleep(10 * time.Second)
		if c.ok(c.WaitSynced(t.Context())); newBlock() == used {
			t.Errorf("block %d is used again", used)
		}
	})
}

func TestDamageInAFurtherGroupHasItsPath(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		c.wantClean(12)
		fs, end := c.connect()
		defer end()
		a, err := fs.Walk(t.Context(), "/1/2/big")
		c.ok(err)
		c.loseShards(a.Inode, a.Layout, 0, 1)
		if left, res := c.check(false); !slices.Equal(left, []string{"degraded /1/2/big"}) || res.Findings[0].Group != 2 {
			t.Errorf("found %+v", res)
		}
		c.check(true)
		c.wantClean(12)
	})
}

// takeAway restarts the daemon without the store of a group.
func (c *cluster) takeAway(group uint32) (bringBack func()) {
	store, away := replica.StoreDir(filepath.Join(c.Dir(), "meta1", "raft"), group), filepath.Join(c.Dir(), "away")
	restart := func(from, to string) {
		c.ok(errors.Join(c.StopMeta(0), os.Rename(from, to), c.StartMeta(c.t.Context(), 0)))
		time.Sleep(10 * time.Second)
		c.ok(c.WaitSynced(c.t.Context()))
	}
	restart(store, away)
	return func() { restart(away, store) }
}

func TestAGroupThatDoesNotAnswerKeepsItsDataAndItsBorders(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		bringBack := c.takeAway(1)
		if _, res := c.check(true); len(res.Findings) > 0 || len(res.UncheckedGroups) != 1 || res.UncheckedGroups[0].Group != 1 {
			t.Errorf("found %+v", res)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		if _, _, err := c.Admin().Meta.Backup(ctx, new(bytes.Buffer), nil); !errors.Is(err, rfs.ErrUnavailable) {
			t.Errorf("a backup without group 1: %v", err)
		}
		bringBack()
		c.wantClean(12)
		fs, end := c.connect()
		defer end()
		c.read(fs, "/1/big", "/1/big", bigFile)
	})
}

// The lost group has /1, with /1/2 in another group below it, and a client has its names in its cache.
func TestALostGroupIsGivenUp(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		fs, end := c.connect()
		defer end()
		c.fillBorder(fs, "/1/mine", 1)
		mine, err := fs.Walk(t.Context(), "/1/mine")
		c.ok(errors.Join(err, fs.SyncDir(t.Context(), mine.Inode)))
		if err := c.Admin().Meta.RemoveLostGroup(t.Context(), 1); !errors.Is(err, rfs.ErrInvalid) {
			t.Fatalf("the removal of a group that answers: %v", err)
		}
		bringBack := c.takeAway(1)
		c.ok(c.Admin().Meta.RemoveLostGroup(t.Context(), 1))
		time.Sleep(10 * time.Second)
		if _, err := fs.Mkdir(t.Context(), mine.Inode, "late", 0o755, 0, 0); !errors.Is(err, rfs.ErrStale) {
			t.Errorf("mkdir in a lost directory: %v", err)
		}
		c.backup()

		left, res := c.check(true)
		kinds := map[Kind]int{}
		for _, f := range res.Findings {
			if kinds[f.Kind]++; f.Kind == NoName {
				c.read(fs, f.Path+"/big", "/1/2/big", bigFile)
			}
		}
		if len(left) > 0 || kinds[NoInode] != 1 || kinds[NoName] != 1 || kinds[Orphan] < 2 {
			t.Errorf("found %+v", res)
		}
		bringBack()
		c.wantClean(8)
		c.read(fs, "/big", "/big", bigFile)
	})
}

func TestAGroupWhoseStoreDoesNotOpenIsNotLost(t *testing.T) {
	withGroups(t, func(t *testing.T, c *cluster) {
		lock := filepath.Join(replica.StoreDir(filepath.Join(c.Dir(), "meta1", "raft"), 1), "LOCK")
		c.ok(errors.Join(c.StopMeta(0), os.Remove(lock), os.Mkdir(lock, 0o700), c.StartMeta(t.Context(), 0)))
		if err := c.Admin().Meta.RemoveLostGroup(t.Context(), 1); !errors.Is(err, rfs.ErrInvalid) {
			t.Fatal(err)
		}
	})
}

func TestGroupsGoOnFromABackup(t *testing.T) {
	for _, x := range []struct {
		name   string
		groups []uint32
		found  []string
	}{
		{"all", []uint32{0, 1, 2}, []string{"orphan", "orphan"}},
		{"the parent's", []uint32{0}, []string{"no-name"}},
		{"the directory's", []uint32{2}, []string{"no-inode /late", "orphan", "orphan"}},
	} {
		t.Run(x.name, func(t *testing.T) {
			withGroups(t, func(t *testing.T, c *cluster) {
				backup := c.backup()
				fs, end := c.connect()
				c.fillBorder(fs, "/late", 2)
				end()
				c.restore(backup, x.groups...)
				if left, _ := c.check(false); !slices.Equal(left, x.found) {
					t.Errorf("found %q, want %q", left, x.found)
				}
				left, res := c.check(true)
				if len(left) > 0 {
					t.Errorf("not repaired: %+v", res)
				}
				fs, end = c.connect()
				defer end()
				c.read(fs, "/1/2/big", "/1/2/big", bigFile)
				inodes := 12
				if len(res.Findings) == 1 && res.Findings[0].Kind == NoName {
					c.read(fs, res.Findings[0].Path+"/big", "/late/big", bigFile)
					inodes += 6
				}
				c.wantClean(inodes)
				c.fillBorder(fs, "/late", 2)
				c.read(fs, "/late/big", "/late/big", bigFile)
			})
		})
	}
}
