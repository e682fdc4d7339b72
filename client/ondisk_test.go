package client_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/zerocopy"
	"rfs/internal/diskcache"
	"rfs/internal/diskcache/cachetest"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// A cachingClient has a cache on a simulated disk, and counts its READs.
type cachingClient struct {
	*client.FS
	t     *testing.T
	disk  *vfs.Disk
	store *diskcache.Store
	reads atomic.Int64
	sent  atomic.Int64                  // the payload of their answers
	held  atomic.Pointer[chan struct{}] // the answers to READs wait for it
}

func newCachingClient(t *testing.T, d *node.DevCluster, disk *vfs.Disk, size int64) *cachingClient {
	c := &cachingClient{t: t, disk: disk, store: cachetest.Open(disk, size)}
	t.Cleanup(c.store.Close)
	c.FS = newClientWith(t, d, client.Config{SlowRead: time.Minute, Transport: &tap{call: func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
		reply, err := send(ctx, op, hdr, src, dst)
		if op == wire.OpRead {
			c.sent.Add(int64(reply.Pushed))
			c.reads.Add(1)
			if held := c.held.Load(); held != nil {
				<-*held
			}
		}
		return reply, err
	}}})
	c.UseDiskCache(c.store)
	return c
}

// has checks the bytes of files, and returns the READs that this took.
func (c *cachingClient) has(want map[string][]byte, n int) int64 {
	c.t.Helper()
	before := c.reads.Load()
	for name, p := range want {
		f := openPath(c.t, c.FS, name, client.OpenRead)
		compare(c.t, f, p, n)
		mustClose(c.t, f)
	}
	time.Sleep(time.Second) // read-ahead and the disk end their work
	return c.reads.Load() - before
}

// keeps checks a file's bytes twice. The second time they must come from the cache.
func (c *cachingClient) keeps(name string, want []byte) {
	c.t.Helper()
	c.has(map[string][]byte{name: want}, 100_000)
	if n := c.has(map[string][]byte{name: want}, 100_000); n > 0 {
		c.t.Fatalf("%s is read again with %d READs: %+v", name, n, c.store.Status())
	}
}

func changeFile(t *testing.T, fs *client.FS, name string, flags client.OpenFlags, change func(*client.File)) {
	t.Helper()
	f, err := fs.CreatePath(t.Context(), name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite|flags)
	if err != nil {
		t.Fatal(err)
	}
	change(f)
	mustClose(t, f)
	time.Sleep(time.Second) // a small file gets into its pack
}

func putAt(t *testing.T, fs *client.FS, name string, p []byte, off int64) {
	t.Helper()
	changeFile(t, fs, name, 0, func(f *client.File) { writeAt(t, f, p, off) })
}

func cloneFile(t *testing.T, fs *client.FS, from, to string) {
	t.Helper()
	src := openPath(t, fs, from, client.OpenRead)
	changeFile(t, fs, to, 0, func(f *client.File) {
		if _, err := src.CloneRange(t.Context(), 0, f, 0, src.Size()); err != nil {
			t.Fatal(err)
		}
	})
	mustClose(t, src)
}

func TestASecondEpochSendsNoRead(t *testing.T) { synctest.Test(t, testASecondEpochSendsNoRead) }

func testASecondEpochSendsNoRead(t *testing.T) {
	d := newCluster(t)
	writer := newClient(t, d)
	all := makeSmall(t, writer, "small", 20)
	all["/large"], all["/sparse"] = pattern(1, 2<<20+4321), append(make([]byte, 1<<20+5), "end"...)
	all["/clone"] = bytes.Clone(all["/large"])
	putAt(t, writer, "/large", all["/large"], 0)
	putAt(t, writer, "/sparse", []byte("end"), 1<<20+5)
	cloneFile(t, writer, "/large", "/clone")
	copy(all["/clone"][300_000:], "own")
	putAt(t, writer, "/clone", []byte("own"), 300_000)

	c := newCachingClient(t, d, vfs.NewDisk(0), 64<<20)
	if c.has(all, 300_000) == 0 {
		t.Fatal("the first epoch sent no READ")
	}
	if n := c.has(all, 3<<20); n > 0 {
		t.Errorf("the second epoch sent %d READs: %+v", n, c.store.Status())
	}
	c = newCachingClient(t, d, c.disk.Fork(), 64<<20)
	if n := c.has(all, 70_001); n > 0 {
		t.Errorf("the epoch after a restart sent %d READs: %+v", n, c.store.Status())
	}

	f, p := openPath(t, c.FS, "/large", client.OpenRead|client.OpenDirect), make([]byte, 1<<20)
	var loan zerocopy.Loan
	for _, off := range []int{1 << 20, 5} { // in one piece, and in two
		if _, err := f.ReadZeroCopy(t.Context(), p, int64(off), zerocopy.Dest{Loan: &loan}); err != nil || loan.Has() != (off == 1<<20) {
			t.Fatalf("at %d: %v, with a loan: %v", off, err, loan.Has())
		}
		if loan.MoveTo(p); !bytes.Equal(p, all["/large"][off:][:len(p)]) {
			t.Errorf("the bytes at %d are wrong", off)
		}
	}
	c.TryReads(t.Context(), 2, func(i int) (*client.File, []byte, int64) { return f, p[i*100:][:100], int64(i) << 20 }, func(int, int, bool) {})
	if n := c.reads.Load(); n > 0 {
		t.Errorf("loans and batches sent %d READs", n)
	}
}

// In a broadcast other nodes read the next pieces of a file, and its neighbours in a pack.
func TestWarmPieceFetchesNothingAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		writer, c := newClient(t, d), newCachingClient(t, d, vfs.NewDisk(0), 64<<20)
		makeFiles(t, writer, "small", 24, func(int) int { return 8 << 10 })
		putAt(t, writer, "/large", pattern(1, 6<<20), 0)
		var want int64
		warm := func(name string, pieces int64) {
			f := openPath(t, c.FS, name, client.OpenRead)
			for i := range pieces {
				if err := f.WarmPiece(t.Context(), i<<20, func(_ diskcache.Piece, b []byte, _ bool) { want += int64(len(b)) }); err != nil {
					t.Fatal(err)
				}
			}
			mustClose(t, f)
		}
		for i := range 8 {
			warm(fmt.Sprint("/small/", i), 1)
		}
		warm("/large", 2)
		if time.Sleep(time.Second); want != 2<<20+64<<10 || c.sent.Load() != want {
			t.Errorf("the targets have sent %d bytes for %d", c.sent.Load(), want)
		}
	})
}

func TestTheCacheHasNoOldBytes(t *testing.T) { synctest.Test(t, testTheCacheHasNoOldBytes) }

func testTheCacheHasNoOldBytes(t *testing.T) {
	d := newCluster(t)
	c, other := newCachingClient(t, d, vfs.NewDisk(0), 64<<20), newClient(t, d)
	ctx := t.Context()
	for who, fs := range map[string]*client.FS{"own": c.FS, "other": other} {
		makeSmall(t, fs, who, 5) // the directory is delegated
		for _, size := range []int{100, 5 * cell} {
			name, want := fmt.Sprintf("/%s/f%d", who, size), pattern(1, size)
			for i, change := range []func(f *client.File){
				func(f *client.File) { writeAt(t, f, want, 0) },
				func(f *client.File) { want = pattern(2, size); writeAt(t, f, want, 0) },
				func(f *client.File) { // as rsync --inplace --times does
					a, _ := f.Attr(ctx)
					want[7]++
					writeAt(t, f, want[7:8], 7)
					f.Setattr(ctx, attr.SetAttr{Mtime: &a.Mtime})
				},
				func(f *client.File) { clear(want[10:20]); f.Punch(ctx, 10, 10) },
				func(f *client.File) { clear(want[50:]); f.Truncate(ctx, 50); f.Truncate(ctx, int64(size)) },
			} {
				var flags client.OpenFlags
				if i == 1 {
					flags = client.OpenTruncate
				}
				changeFile(t, fs, name, flags, change)
				c.keeps(name, want)
			}
		}
	}

	// A reader keeps its handle while others write, and uses the cache again afterwards.
	want := pattern(3, 5*cell)
	putAt(t, other, "/open", want, 0)
	r := openPath(t, c.FS, "/open", client.OpenRead)
	for _, fs := range []*client.FS{other, c.FS} {
		compare(t, r, want, cell)
		changeFile(t, fs, "/open", 0, func(f *client.File) {
			for i := range 2 {
				want[i]++
				writeAt(t, f, want[i:i+1], int64(i))
				compare(t, r, want, cell)
			}
		})
		for range 3 {
			time.Sleep(10 * time.Second)
			compare(t, r, want, cell)
		}
		before := c.reads.Load()
		if compare(t, r, want, cell); fs == other && c.reads.Load() > before {
			t.Error("the reader has not got the cache back")
		}
	}

	// An object that was sealed is written in place when its clone has gone.
	for i := range 2 {
		want = pattern(uint64(10+i), 5*unit)
		putAt(t, other, "/source", want, 0)
		cloneFile(t, other, "/source", "/clone")
		c.keeps("/clone", want)
		if _, err := other.Unlink(ctx, rfs.RootInode, "clone"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
	}

	// A writer dies without a report.
	c.keeps("/source", want)
	victim, g := mortal(t, d)
	f, err := victim.OpenPath(ctx, "/source", client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	g.left.Store(5)
	copy(want, pattern(20, 4*unit))
	writeAt(t, f, want[:4*unit], 0)
	g.waitDead(t)
	c.keeps("/source", want)
}

func TestAPieceIsNotKeptIfAWriterCameDuringItsFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		c, other := newCachingClient(t, d, vfs.NewDisk(0), 64<<20), newClient(t, d)
		putAt(t, other, "/f", pattern(1, 5*cell), 0)
		f, held, read := openPath(t, c.FS, "/f", client.OpenRead), make(chan struct{}), make(chan error)
		c.held.Store(&held)
		go func() { _, err := f.ReadAt(t.Context(), make([]byte, 10), 0); read <- err }()
		time.Sleep(100 * time.Millisecond)
		putAt(t, other, "/f", pattern(2, 5*cell), 0)
		close(held)
		if err := errors.Join(<-read, c.store.Flush(t.Context())); err != nil || c.store.Status().Pieces > 0 {
			t.Errorf("%v: %+v", err, c.store.Status())
		}
	})
}

// A latePolls has a session whose lease is renewed late, as on a busy machine.
type latePolls struct {
	*session.Client
	late atomic.Bool
}

func (l *latePolls) LeaseUntil() time.Time {
	if l.late.Load() {
		return time.Now()
	}
	return l.Client.LeaseUntil()
}

func (l *latePolls) lapse() {
	l.late.Store(true)
	time.AfterFunc(time.Second, func() { l.late.Store(false) })
}

// The lease lapses before Warm, and again during its READ.
func TestWarmOutlastsALateRenewal(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newCluster(t)
		putAt(t, newClient(t, d), "/f", pattern(1, cell), 0)
		conn, store := metatest.Must[*node.Cluster](t)(d.Connect()), cachetest.Open(vfs.NewDisk(0), 64<<20)
		defer conn.Close()
		defer store.Close()
		meta := &latePolls{Client: conn.Meta}
		line := &tap{call: func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf, send metatest.Call) (transport.Reply, error) {
			if op == wire.OpRead {
				meta.lapse()
			}
			return send(ctx, op, hdr, src, dst)
		}}
		line.carriedBy(conn.Transport)
		fs := metatest.Must[*client.FS](t)(client.New(t.Context(), client.Config{Meta: meta, Transport: line, Arena: conn.Arena, Memory: 64 << 20}))
		defer fs.Close(t.Context())
		fs.UseDiskCache(store)
		f := openPath(t, fs, "/f", client.OpenRead)
		meta.lapse()
		if kept, err := f.Warm(t.Context(), 0, cell); kept != cell || err != nil {
			t.Errorf("%d of %d bytes are warm: %v", kept, cell, err)
		}
		mustClose(t, f)
	})
}

func TestABadCacheCostsSpeedOnly(t *testing.T) { synctest.Test(t, testABadCacheCostsSpeedOnly) }

func testABadCacheCostsSpeedOnly(t *testing.T) {
	d := newCluster(t)
	all := map[string][]byte{"/f": pattern(1, 3<<20+100)}
	putAt(t, newClient(t, d), "/f", all["/f"], 0)
	c := newCachingClient(t, d, vfs.NewDisk(0), 5<<19)
	f := openPath(t, c.FS, "/f", client.OpenRead)
	for _, off := range []int64{1 << 20, 3 << 20} { // one read then has pieces from both sides by turns
		if kept, err := f.Warm(t.Context(), off, 100); kept != 100 || err != nil {
			t.Fatalf("%d bytes at %d are warm: %v", kept, off, err)
		}
	}
	c.has(all, 4<<20)
	for name, spoil := range map[string]func() (mend func()){
		"hangs": c.disk.Hang,
		"fails": func() func() { return c.disk.Inject(vfs.Rule{Op: vfs.OpRead, Err: syscall.EIO}) },
		"rots": func() func() {
			names, _ := c.disk.List(cachetest.Path)
			for _, name := range names {
				if strings.HasSuffix(name, ".data") {
					c.disk.FlipBit(cachetest.Path+"/"+name, 5000, 0)
				}
			}
			return func() {}
		},
	} {
		c.store.Drop(t.Context())
		c.has(all, 1<<20)
		before, mend := c.store.Status(), spoil()
		c.has(all, 1<<20)
		if now := c.store.Status(); now.Faults+now.Damaged == before.Faults+before.Damaged {
			t.Errorf("a disk that %s was not noticed: %+v", name, now)
		}
		mend()
		time.Sleep(time.Minute)
	}
	if _, err := f.ReadAt(t.Context(), make([]byte, 10), 4<<20); !errors.Is(err, io.EOF) {
		t.Errorf("a read behind the end: %v", err)
	}
}
