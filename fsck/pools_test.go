package fsck

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

func (c *cluster) addPool() rfs.PoolID {
	spec := attr.PoolSpec{Name: "trial", Scheme: placement.Scheme{K: 2, M: 1}, Slots: 4, Unit: 64 << 10}
	id, err := c.Admin().Meta.CreatePool(c.t.Context(), spec)
	c.ok(err)
	return id
}

// setPool gives the root a pool.
func (c *cluster) setPool(id rfs.PoolID) {
	cl, err := c.Connect()
	c.ok(err)
	_, err = cl.Meta.OpenSession(c.t.Context(), "admin", attr.Events{})
	c.ok(errors.Join(err, cl.Meta.SetPool(c.t.Context(), rfs.RootInode, id), cl.Close()))
}

func TestAPoolIsRemovedDuringACheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startCluster(t, "")
		c.addPool()
		cfg, remove := c.config(), sync.OnceFunc(func() {
			c.ok(c.Admin().Meta.RemovePool(t.Context(), "trial"))
			time.Sleep(5 * time.Second) // the targets have the map
		})
		cfg.Progress = func(Stage, int64, int64) { remove() }
		if _, err := Run(t.Context(), cfg); !errors.Is(err, errPoolRemoved) {
			t.Error(err)
		}
		c.wantClean(1)
	})
}

func TestARestoreBringsBackAFileOfARemovedPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := startCluster(t, t.TempDir()), t.Context()
		pool, admin := c.addPool(), c.Admin().Meta
		c.setPool(pool)
		fs, end := c.connect()
		c.write(fs, "/f", bigFile)
		f, err := fs.OpenPath(ctx, "/f", client.OpenWrite) // the restored leader has to recover its size
		c.ok(err)
		backup := c.backup()
		_, err = fs.Unlink(ctx, rfs.RootInode, "f")
		c.ok(errors.Join(err, f.Close(ctx)))
		end()
		c.setPool(0)
		c.ok(admin.RemovePool(ctx, "trial"))
		time.Sleep(5 * time.Second) // the targets have the map
		c.restore(backup, 0)
		if c.addPool() == pool {
			t.Error("the pool's id is used again")
		}
		c.finds(false, "no-data /f")

		fs, end = c.connect()
		f, err = fs.OpenPath(ctx, "/f", client.OpenRead|client.OpenWrite)
		c.ok(err)
		if _, err := f.ReadAt(ctx, make([]byte, 1), 0); !errors.Is(err, rfs.ErrCorrupt) {
			t.Errorf("read: %v", err)
		}
		if _, err := f.WriteAt(ctx, []byte{1}, bigFile); errors.Join(err, f.Close(ctx)) == nil {
			t.Error("the file takes a write")
		}
		_, err = fs.Unlink(ctx, rfs.RootInode, "f")
		c.ok(err)
		c.setPool(0)
		c.write(fs, "/g", bigFile)
		end()
		c.wantClean(2)
	})
}
