package fsck

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// emptyShards replaces shards of a file's first stripe by empty ones, as a repair of release 0.3 could.
func (c *cluster) emptyShards(fs *client.FS, name string, positions ...uint8) {
	ctx := c.t.Context()
	a, err := fs.Lookup(ctx, rfs.RootInode, name)
	c.ok(err)
	x, m := &checker{cfg: c.config()}, fs.Map()
	x.lines.T = x.cfg.Transport
	defer x.lines.Close()
	pool, sl, err := m.Slot(a.Layout, 0)
	c.ok(err)
	ask := x.ask(m, answerTime)
	h, err := server.AskStripe(ctx, ask, m, pool, sl, stripe.Stripe{Inode: a.Object()})
	c.ok(err)
	for _, pos := range positions {
		p := wire.Prepare{Tag: h.Held[pos][0].Tag, W: h.Held[pos][0].W, Common: wire.Common{
			Target: sl.Members[pos], Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Key: rfs.ShardKey{Inode: a.Object(), Shard: pos},
			Flags: wire.FlagRepair | wire.FlagComplete | wire.FlagReplace,
		}}
		_, _, err := ask(ctx, p.Target, wire.OpPrepare, wire.AppendPrepare(nil, &p, nil, nil), nil)
		c.ok(err)
	}
}

func TestEmptiedShards(t *testing.T) { synctest.Test(t, testEmptiedShards) }

func testEmptiedShards(t *testing.T) {
	const size = 256 << 10
	c := startCluster(t, "")
	fs, end := c.connect()
	for name, positions := range map[string][]uint8{"data": {1}, "parity": {2}, "three": {0, 1, 2}} {
		c.write(fs, "/"+name, size)
		c.emptyShards(fs, name, positions...)
	}
	f, err := fs.CreatePath(t.Context(), "/zeros", attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	c.ok(err)
	_, err = f.WriteAt(t.Context(), append([]byte{1}, make([]byte, size)...), 0)
	c.ok(errors.Join(err, f.Sync(t.Context()), f.Close(t.Context())))
	c.emptyShards(fs, "zeros", 1) // it loses nothing, and looks like a hole
	end()
	for i, want := range [][]string{{"degraded /data", "degraded /parity", "lost /three"}, {"lost /three"}, {"lost /three"}} {
		if left, _ := c.check(i == 1); !slices.Equal(left, want) {
			t.Errorf("check %d: %q, want %q", i, left, want)
		}
	}
	fs, end = c.connect()
	defer end()
	c.read(fs, "/data", "/data", size)
}
