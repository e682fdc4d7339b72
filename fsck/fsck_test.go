package fsck

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/bits"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"rfs"
	"rfs/client"
	"rfs/internal/config"
	"rfs/internal/quarantine"
	"rfs/internal/simnet"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// cluster is an embedded cluster that a test damages.
type cluster struct {
	*node.DevCluster
	t *testing.T
}

// startCluster starts a cluster on a simulated network. Without dir its disks are in memory.
func startCluster(t *testing.T, dir string) *cluster { return startClusterOf(t, dir, 5) }

func startClusterOf(t *testing.T, dir string, targets int) *cluster {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	d, err := node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{
		Dir: dir, Replicas: 1, Targets: targets, Scheme: "ec:2+2", Slots: 8, Unit: 64 << 10, Cell: 16 << 10, Capacity: 256 << 20,
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return &cluster{d, t}
}

// connect returns a client, and a function that ends it.
func (c *cluster) connect() (*client.FS, func()) {
	c.t.Helper()
	cl, err := c.Connect()
	if err != nil {
		c.t.Fatal(err)
	}
	fs, err := cl.Files(c.t.Context())
	if err != nil {
		c.t.Fatal(errors.Join(err, cl.Close()))
	}
	return fs, func() {
		if err := errors.Join(fs.Close(context.Background()), cl.Close()); err != nil {
			c.t.Error(err)
		}
	}
}

func (c *cluster) write(fs *client.FS, path string, n int) {
	c.t.Helper()
	b := bytes.Repeat([]byte(path), n/len(path)+1)[:n]
	f, err := fs.CreatePath(c.t.Context(), path, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	if err == nil {
		_, err = f.WriteAt(c.t.Context(), b, 0)
		err = errors.Join(err, f.Sync(c.t.Context()), f.Close(c.t.Context()))
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

// read checks what write has written to a file, which had the path was then.
func (c *cluster) read(fs *client.FS, path, was string, n int) {
	c.t.Helper()
	f, err := fs.OpenPath(c.t.Context(), path, client.OpenRead)
	if err != nil {
		c.t.Fatal(err)
	}
	b := make([]byte, n+1)
	have, err := f.ReadAt(c.t.Context(), b, 0)
	if want := bytes.Repeat([]byte(was), n/len(was)+1)[:n]; !errors.Is(err, io.EOF) || !bytes.Equal(b[:have], want) {
		c.t.Errorf("%s: %d bytes, %v", path, have, err)
	}
	if err := f.Close(c.t.Context()); err != nil {
		c.t.Error(err)
	}
}

func (c *cluster) config() Config {
	a := c.Admin()
	return Config{Meta: a.Meta, Transport: a.Transport, Arena: a.Arena, TempDir: c.t.TempDir(), Settle: 200 * time.Millisecond, inMemory: 5}
}

// check runs a check, and returns "kind path" of what it found and did not repair, sorted.
func (c *cluster) check(repair bool) (left []string, res *Result) {
	c.t.Helper()
	cfg := c.config()
	cfg.Repair = repair
	res, err := Run(c.t.Context(), cfg)
	if err != nil {
		c.t.Fatal(err)
	}
	if len(res.Unchecked) > 0 {
		c.t.Errorf("not checked: %+v", res.Unchecked)
	}
	for _, f := range res.Findings {
		if !f.Repaired {
			left = append(left, strings.TrimSpace(fmt.Sprint(f.Kind, " ", f.Path)))
		}
	}
	slices.Sort(left)
	return left, res
}

// loseShards makes the first n targets of a stripe lose their shards, as a damaged index does.
func (c *cluster) loseShards(ino rfs.InodeID, l rfs.Layout, stripeNo uint32, n int) {
	c.t.Helper()
	c.dropShards(ino, l, stripeNo, n, false)
}

// dropShards drops the first n shards of a stripe as a leader does. With keep they stay in the quarantines.
func (c *cluster) dropShards(ino rfs.InodeID, l rfs.Layout, stripeNo uint32, n int, keep bool) {
	c.t.Helper()
	x := &checker{cfg: c.config(), paces: map[rfs.TargetID]chan time.Time{}}
	x.lines.T = x.cfg.Transport
	defer x.lines.Close()
	if err := x.refresh(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	m := x.newest()
	pool, sl, err := m.Slot(l, stripeNo)
	if err != nil {
		c.t.Fatal(err)
	}
	ask := x.ask(m, answerTime)
	h, err := server.AskStripe(c.t.Context(), ask, m, pool, sl, stripe.Stripe{Inode: ino, Stripe: stripeNo})
	if err != nil {
		c.t.Fatal(err)
	}
	for i, vs := range h.Held[:n] {
		q := wire.Common{Target: h.Targets[i], Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Key: rfs.ShardKey{Inode: ino, Stripe: stripeNo, Shard: h.View.Members[i].Pos}}
		for _, v := range vs {
			hdr := wire.AppendCommit(nil, &q, []wire.CommitEntry{{Key: q.Key, Kind: v.Kind, Tag: v.Tag}})
			if _, _, err := ask(c.t.Context(), q.Target, wire.OpAbort, hdr, nil); err != nil {
				c.t.Fatal(err)
			}
		}
		if !keep {
			_, err := quarantine.StripeOf(&q).Call(c.t.Context(), ask, q.Target, 0, quarantine.StepDiscard, quarantine.Request{})
			c.ok(err)
		}
	}
}

func TestALeadersMistakeIsUndone(t *testing.T) { synctest.Test(t, testALeadersMistakeIsUndone) }

func testALeadersMistakeIsUndone(t *testing.T) {
	const size = 2*128<<10 + 100
	c := startCluster(t, "")
	fs, end := c.connect()
	c.write(fs, "/f", size)
	a, err := fs.Lookup(t.Context(), rfs.RootInode, "f")
	c.ok(err)
	end()
	for i, n := range []int{3, 4, 4} {
		c.dropShards(a.Inode, a.Layout, uint32(i), n, true)
	}
	if left, res := c.check(true); len(left) > 0 || len(res.Findings) != 1 || res.Findings[0].Stripes != 3 {
		t.Errorf("the repair finds %+v", res.Findings)
	}
	fs, end = c.connect()
	defer end()
	c.read(fs, "/f", "/f", size)
}

func TestListLongerThanItsBuffer(t *testing.T) { synctest.Test(t, testListLongerThanItsBuffer) }

func testListLongerThanItsBuffer(t *testing.T) {
	c := startCluster(t, "")
	fs, end := c.connect()
	defer end()
	c.write(fs, "/f", 256<<10)
	a, err := fs.Lookup(t.Context(), rfs.RootInode, "f")
	c.ok(err)
	x, m := &checker{cfg: c.config()}, fs.Map()
	x.lines.T = x.cfg.Transport
	defer x.lines.Close()
	pool, slot, err := m.Slot(a.Layout, 0)
	c.ok(err)
	h, err := server.AskStripe(t.Context(), func(ctx context.Context, id rfs.TargetID, op wire.Op, hdr, page []byte) ([]byte, []byte, error) {
		return x.call(ctx, m.NodeOf(id).Addr, op, hdr, page, 8)
	}, m, pool, slot, stripe.Stripe{Inode: a.Inode})
	if c.ok(err); len(slices.Concat(h.Held...)) != 4 {
		t.Errorf("the members hold %v, want a version each", h.Held)
	}
}

// store is the state of the metadata service, for a test that damages it. The package doc of raftmeta/state draws it.
type store struct {
	t  *testing.T
	db *pebble.DB
}

// damageNames stops the metadata replica and changes its state.
func (c *cluster) damageNames(f func(s store)) {
	c.t.Helper()
	if err := c.StopMeta(0); err != nil {
		c.t.Fatal(err)
	}
	db, err := pebble.Open(filepath.Join(c.Dir(), "meta1", "raft"), &pebble.Options{ErrorIfNotExists: true, Logger: quiet{}})
	if err != nil {
		c.t.Fatal(err)
	}
	f(store{c.t, db})
	if err := errors.Join(db.Close(), c.StartMeta(c.t.Context(), 0), c.WaitSynced(c.t.Context())); err != nil {
		c.t.Fatal(err)
	}
}

type quiet struct{}

func (quiet) Infof(string, ...any)         {}
func (quiet) Errorf(f string, args ...any) { slog.Error(fmt.Sprintf(f, args...)) }
func (quiet) Fatalf(f string, args ...any) { panic(fmt.Sprintf(f, args...)) }

func inodeKey(ino rfs.InodeID) []byte {
	return binary.BigEndian.AppendUint64([]byte("Ai"), uint64(ino))
}

// edit changes the value of an inode.
func (s store) edit(ino rfs.InodeID, f func(v []byte)) {
	s.t.Helper()
	v, closer, err := s.db.Get(inodeKey(ino))
	if err != nil {
		s.t.Fatal(err)
	}
	v = bytes.Clone(v)
	_ = closer.Close()
	rest := v
	if v[0] == 3 { // the reports of its writers come first
		rest = v[2+8*bits.OnesCount8(v[1]&63):]
	}
	past := 1 // its flags and fields stand between the version and the rest (docs/reference/formats.md)
	for bit, size := range []int{8, 8, 4, 4, 8, 0, 8, 24} {
		past += size * int(rest[1]>>bit&1)
	}
	f(rest[past:])
	if err := s.db.Set(inodeKey(ino), v, pebble.Sync); err != nil {
		s.t.Fatal(err)
	}
}

// Offsets in the value of an inode.
const (
	atLinks = 8
	atSize  = 24
)

func (s store) dropInode(ino rfs.InodeID) {
	if err := s.db.Delete(inodeKey(ino), pebble.Sync); err != nil {
		s.t.Fatal(err)
	}
}

// dropName removes the entry of a name from a directory, and nothing else.
func (s store) dropName(dir rfs.InodeID, name string) {
	s.t.Helper()
	from := binary.BigEndian.AppendUint64([]byte("Ad"), uint64(dir))
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: binary.BigEndian.AppendUint64([]byte("Ad"), uint64(dir)+1)})
	if err != nil {
		s.t.Fatal(err)
	}
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if string(it.Value()[10:]) == name {
			if err := s.db.Delete(bytes.Clone(it.Key()), pebble.Sync); err != nil {
				s.t.Fatal(err)
			}
			return
		}
	}
	s.t.Fatalf("no name %s", name)
}

// links replaces one path of a file with two by the other: either is right.
func links(left []string) []string {
	if i := slices.Index(left, "wrong-links /again"); i >= 0 {
		left[i] = "wrong-links /d/links"
	}
	slices.Sort(left)
	return left
}

// Each kind of damage is found, named by its path, and repaired if that is possible.
func TestDamage(t *testing.T) { synctest.Test(t, testDamage) }

func testDamage(t *testing.T) {
	c := startCluster(t, t.TempDir())
	fs, end := c.connect()
	must := func(a attr.Attr, err error) attr.Attr {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	dir := must(fs.Mkdir(t.Context(), rfs.RootInode, "d", 0o755, 0, 0))
	a := map[string]attr.Attr{}
	for _, name := range []string{"degraded", "empty", "lost", "links", "noinode", "noname", "orphan", "short", "fine"} {
		c.write(fs, "/d/"+name, 300<<10)
		a[name] = must(fs.Walk(t.Context(), "/d/"+name))
	}
	must(fs.Link(t.Context(), a["links"].Inode, rfs.RootInode, "again"))
	end()
	if left, res := c.check(false); len(left) > 0 || res.Inodes != 11 || res.Stripes != 9*3 {
		t.Fatalf("a healthy cluster: %+v", res)
	}

	c.loseShards(a["degraded"].Inode, a["degraded"].Layout, 1, 2)
	c.loseShards(a["lost"].Inode, a["lost"].Layout, 2, 3)
	for i := range uint32(3) {
		c.loseShards(a["empty"].Inode, a["empty"].Layout, i, 4)
	}
	c.damageNames(func(s store) {
		s.edit(a["links"].Inode, func(v []byte) { v[atLinks] = 7 })
		s.edit(a["short"].Inode, func(v []byte) { binary.LittleEndian.PutUint64(v[atSize:], 200<<10) })
		s.dropInode(a["noinode"].Inode)
		s.dropName(dir.Inode, "noname")
		s.dropName(dir.Inode, "orphan")
		s.dropInode(a["orphan"].Inode)
	})
	all := []string{
		"degraded /d/degraded", "lost /d/lost", "no-data /d/empty", "no-inode /d/noinode", "no-name", "orphan",
		"wrong-count", "wrong-entries /d", "wrong-links /d/links", "wrong-size /d/short",
	}
	for range 2 { // the first check changes nothing
		left, res := c.check(false)
		if !slices.Equal(links(left), all) {
			t.Fatalf("found %q, want %q: %+v", left, all, res)
		}
	}

	if left, res := c.check(true); !slices.Equal(left, []string{"lost /d/lost", "no-data /d/empty"}) {
		t.Fatalf("the repair left %q: %+v", left, res)
	}
	if left, res := c.check(false); len(left) != 2 || len(res.Findings) != 2 {
		t.Fatalf("after the repair: %+v", res)
	}
	fs, end = c.connect()
	defer end()
	for _, name := range []string{"degraded", "links", "noinode", "short", "fine"} {
		c.read(fs, "/d/"+name, "/d/"+name, 300<<10)
	}
	c.read(fs, fmt.Sprintf("/lost+found/#%v", a["noname"].Inode), "/d/noname", 300<<10)
	for _, name := range []string{"degraded", "empty", "lost", "links", "noinode", "short", "fine"} {
		must(fs.Unlink(t.Context(), dir.Inode, name))
	}
	must(fs.Rmdir(t.Context(), rfs.RootInode, "d")) // its counts are right
}

// A target whose directory is an old copy still has what a truncation has cut off. The file keeps its size.
func TestOldCopyOfTarget(t *testing.T) { synctest.Test(t, testOldCopyOfTarget) }

func testOldCopyOfTarget(t *testing.T) {
	c := startCluster(t, t.TempDir())
	fs, end := c.connect()
	defer end()
	c.write(fs, "/cut", 300<<10)
	a, err := fs.Walk(t.Context(), "/cut")
	if err != nil {
		t.Fatal(err)
	}
	m, err := c.Admin().Meta.RefreshMap(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_, sl, err := m.Slot(a.Layout, 1)
	if err != nil {
		t.Fatal(err)
	}
	name, i := m.NodeOf(sl.Members[0]).Domain, 0
	if _, err := fmt.Sscanf(name, "node%d", &i); err != nil {
		t.Fatal(err)
	}
	dir, old := filepath.Join(c.Dir(), name, "t0"), filepath.Join(t.TempDir(), "old")
	whileStopped := func(do ...func() error) {
		t.Helper()
		err := errors.Join(c.StopTarget(i-1), c.WaitUp(t.Context(), 4)) // else the slots look synced until it registers again
		for _, f := range do {
			err = errors.Join(err, f())
		}
		if err = errors.Join(err, c.StartTarget(t.Context(), i-1)); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(c.WaitUp(t.Context(), 5), c.WaitSynced(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
	whileStopped(func() error { return os.CopyFS(old, os.DirFS(dir)) })
	f, err := fs.OpenPath(t.Context(), "/cut", client.OpenWrite)
	if err == nil {
		err = errors.Join(f.Truncate(t.Context(), 100), f.Sync(t.Context()), f.Close(t.Context()))
	}
	if err != nil {
		t.Fatal(err)
	}
	whileStopped(func() error { return os.RemoveAll(dir) }, func() error { return os.Rename(old, dir) })

	_, res := c.check(true) // may rebuild the shards of the first stripe
	if slices.ContainsFunc(res.Findings, func(f Finding) bool { return f.Kind == WrongSize }) {
		t.Errorf("found %+v", res)
	}
	c.read(fs, "/cut", "/cut", 100)
}
