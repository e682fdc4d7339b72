package fsck

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
)

const stripeSize = 128 << 10

// sharing is a cluster with the snapshot s, and these files in /d:
//
//	source, clone   share all. The second stripe of the clone is its own
//	gone, small     are only in the snapshot; small is in a pack
//	anew            was written anew after the snapshot
type sharing struct {
	*cluster
	was map[string]attr.Attr // before the snapshot
	is  map[string]attr.Attr
}

func (c *cluster) ok(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *cluster) root() *subtree.Scope {
	return &subtree.Scope{Service: c.Admin().Meta, Dir: rfs.RootInode, IsDir: true}
}

func startSharing(t *testing.T, dir string) *sharing {
	c, ctx := &sharing{cluster: startCluster(t, dir)}, t.Context()
	fs, end := c.connect()
	defer end()
	open := func(name string) *client.File {
		f, err := fs.CreatePath(ctx, "/d/"+name, attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
		c.ok(err)
		return f
	}
	stat := func(names ...string) map[string]attr.Attr {
		all := map[string]attr.Attr{}
		for _, name := range names {
			a, err := fs.Walk(ctx, "/d/"+name)
			c.ok(err)
			all[name], err = c.Admin().Meta.GetattrLazy(ctx, a.Inode)
			c.ok(err)
		}
		return all
	}
	d, err := fs.Mkdir(ctx, rfs.RootInode, "d", 0o755, 0, 0)
	c.ok(err)
	for _, name := range []string{"first", "second", "small2", "small"} { // the first ones get the client the directory
		f, _, err := fs.Create(ctx, d.Inode, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		c.ok(err)
		_, err = f.WriteAt(ctx, bytes.Repeat([]byte("/d/small"), 100), 0)
		c.ok(errors.Join(err, f.Close(ctx)))
	}
	c.ok(fs.SyncDir(ctx, d.Inode))
	for _, name := range []string{"first", "second"} {
		_, err := fs.Unlink(ctx, d.Inode, name)
		c.ok(err)
	}
	for _, name := range []string{"source", "gone", "anew"} {
		c.write(fs, "/d/"+name, 3*stripeSize)
	}
	c.was = stat("small", "source", "gone", "anew")
	_, err = c.root().CreateSnapshot(ctx, "s")
	c.ok(err)

	src, err := fs.OpenPath(ctx, "/d/source", client.OpenRead)
	c.ok(err)
	dst := open("clone")
	_, err = src.CloneRange(ctx, 0, dst, 0, 3*stripeSize)
	c.ok(err)
	_, err = dst.WriteAt(ctx, bytes.Repeat([]byte("/d/source"), stripeSize)[stripeSize:][:stripeSize], stripeSize)
	c.ok(errors.Join(err, dst.Sync(ctx), dst.Close(ctx), src.Close(ctx)))
	f := open("anew")
	c.ok(errors.Join(f.Truncate(ctx, 0), f.Close(ctx)))
	c.write(fs, "/d/anew", 2*stripeSize)
	for _, name := range []string{"gone", "small", "small2"} {
		_, err := fs.Unlink(ctx, d.Inode, name)
		c.ok(err)
	}
	c.ok(fs.SyncDir(ctx, d.Inode))
	c.is = stat("clone", "anew")
	if c.was["small"].Place.Pack == 0 || c.is["clone"].Shared.Bytes != 2*stripeSize || c.is["anew"].Shared.Object == 0 {
		t.Fatalf("the files were %+v, and are %+v", c.was, c.is)
	}
	return c
}

func (c *cluster) finds(repair bool, want ...string) *Result {
	c.t.Helper()
	left, res := c.check(repair)
	if !slices.Equal(left, want) {
		c.t.Fatalf("found %q, want %q: %+v", left, want, res)
	}
	return res
}

func (c *sharing) readAll() {
	c.t.Helper()
	fs, end := c.connect()
	defer end()
	c.read(fs, "/d/clone", "/d/source", 3*stripeSize)
	c.read(fs, "/d/anew", "/d/anew", 2*stripeSize)
	c.read(fs, "/.snapshots/s/d/small", "/d/small", 800)
	for _, name := range []string{"/d/source", "/d/gone", "/d/anew"} {
		c.read(fs, "/.snapshots/s"+name, name, 3*stripeSize)
	}
}

// Shared data is no orphan. Its damage is reported for the files that have these bytes, also in snapshots.
func TestDamagedSharedData(t *testing.T) { synctest.Test(t, testDamagedSharedData) }

func testDamagedSharedData(t *testing.T) {
	c := startSharing(t, "")
	time.Sleep(time.Minute) // the numbers of the client's session are no excuse any more
	if res := c.finds(true); len(res.Findings) > 0 || res.Stripes != 1+3*3+1+2 {
		t.Fatalf("a healthy cluster: %+v", res)
	}
	source, gone, small, anew, clone := c.was["source"], c.was["gone"], c.was["small"], c.is["anew"], c.is["clone"]
	c.loseShards(source.Inode, source.Layout, 1, 1)
	c.loseShards(gone.Inode, gone.Layout, 0, 2)
	c.loseShards(small.Place.Pack, small.Place.Layout(small.Layout), 0, 1)
	c.loseShards(anew.Object(), anew.Layout, 1, 1)
	c.finds(false, "degraded /.snapshots/s/d/gone", "degraded /.snapshots/s/d/small", "degraded /.snapshots/s/d/small2", "degraded /d/anew", "degraded /d/source")
	c.finds(true)
	c.finds(false)
	c.readAll()

	c.loseShards(source.Inode, source.Layout, 2, 3)
	for _, f := range c.finds(false, "lost /d/clone", "lost /d/source").Findings {
		if f.Offset != 2*stripeSize || f.Stripes != 1 {
			t.Errorf("found %+v", f)
		}
	}
	for i := range uint32(3) {
		c.loseShards(gone.Inode, gone.Layout, i, 4)
	}
	c.loseShards(clone.Object(), clone.Layout, 1, 4)
	res := c.finds(true, "lost /d/clone", "lost /d/source", "no-data /.snapshots/s/d/gone", "no-data /d/clone")
	for _, f := range res.Findings {
		if f.Kind == NoData && f.Inode == clone.Inode && f.Offset/stripeSize != 1 {
			t.Errorf("the clone's first stripe is intact, and fsck finds %+v", f)
		}
	}
}

func recordKey(object rfs.InodeID) []byte {
	return binary.BigEndian.AppendUint64([]byte("AO"), uint64(object))
}

// change replaces the value of a key, or with nil removes it.
func (s store) change(key []byte, f func(v []byte) []byte) {
	s.t.Helper()
	v, closer, err := s.db.Get(key)
	if err != nil {
		s.t.Fatal(err)
	}
	v = f(bytes.Clone(v))
	if _ = closer.Close(); v == nil {
		err = s.db.Delete(key, pebble.Sync)
	} else {
		err = s.db.Set(key, v, pebble.Sync)
	}
	if err != nil {
		s.t.Fatal(err)
	}
}

// Wrong counts of references are found, and a repair deletes no data because of them.
func TestWrongReferences(t *testing.T) { synctest.Test(t, testWrongReferences) }

func testWrongReferences(t *testing.T) {
	c := startSharing(t, t.TempDir())
	time.Sleep(time.Minute)
	remove := func([]byte) []byte { return nil }
	c.damageNames(func(s store) {
		s.change(recordKey(c.was["gone"].Inode), remove)
		s.change(recordKey(c.was["anew"].Inode), func(v []byte) []byte {
			v[len(v)-12]++ // the account of its keeper
			return v
		})
		s.change(recordKey(c.was["source"].Inode), func(v []byte) []byte {
			v[1]-- // its references
			if err := s.db.Set(recordKey(1<<40), v, pebble.Sync); err != nil {
				t.Fatal(err)
			}
			return v
		})
	})
	res := c.finds(true, "no-record /.snapshots/s/d/gone", "wrong-references", "wrong-references /.snapshots/s/d/anew", "wrong-references /d/source")
	for _, f := range res.Findings {
		if f.Path == "/d/source" && (f.Have != 2 || f.Want != 3) || f.Path == "" && (f.Object != 1<<40 || f.Want != 0) {
			t.Errorf("found %+v", f)
		}
	}
	c.readAll()

	clone := c.is["clone"]
	c.damageNames(func(s store) {
		s.change(recordKey(1<<40), remove)
		s.change(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte("AX"), uint64(clone.Inode)), stripeSize), remove)
	})
	others := []string{"no-record /.snapshots/s/d/gone", "wrong-references /.snapshots/s/d/anew"}
	c.finds(false, "lost /d/clone", others[0], "wrong-extents /d/clone", others[1]) // no object has that stripe now

	c.damageNames(func(s store) { s.dropInode(clone.Inode) }) // its own object looks like an orphan
	c.finds(true, "no-inode /d/clone", others[0], "orphan", others[1])
}

// Neither the freed stripes of a sealed object nor a stripe with bytes in two objects is damage.
func TestPartlyFreedData(t *testing.T) { synctest.Test(t, testPartlyFreedData) }

func testPartlyFreedData(t *testing.T) {
	const size = 2*stripeSize + 1000
	c, ctx := startSharing(t, ""), t.Context()
	fs, end := c.connect()
	defer end()
	for path, size := range map[string]int64{"/d/source": 20, "/d/clone": size} {
		f, err := fs.OpenPath(ctx, path, client.OpenWrite)
		c.ok(err)
		_, err = f.WriteAt(ctx, []byte("source"), 3)
		c.ok(errors.Join(err, f.Truncate(ctx, size), f.Close(ctx)))
	}
	c.ok(c.root().RemoveSnapshot(ctx, "s"))
	time.Sleep(time.Minute)
	c.finds(false)
	c.read(fs, "/d/clone", "/d/source", size)
}
