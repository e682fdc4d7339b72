package node

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/testseed"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// smallStripe is the size of a stripe in the cluster small.
const smallStripe = 4 * 64 << 10

// account makes a directory with a quota.
func (x *tenant) account(d *DevCluster, name string, limit attr.Quota) *subtree.Scope {
	dir, err := x.Mkdir(x.Context(), rfs.RootInode, name, 0o755, 0, 0)
	x.ok(errors.Join(err, x.SyncDir(x.Context(), rfs.RootInode)))
	x.ok(d.Admin().Meta.SetQuota(x.Context(), dir.Inode, limit))
	return &subtree.Scope{Service: x.cluster.Meta, Dir: dir.Inode, IsDir: true}
}

func (x *tenant) open(path string, flags client.OpenFlags) *client.File {
	x.Helper()
	if flags&client.OpenWrite == 0 {
		f, err := x.OpenPath(x.Context(), path, flags)
		x.ok(err)
		return f
	}
	f, err := x.CreatePath(x.Context(), path, attr.CreateSpec{Mode: 0o644}, flags)
	x.ok(err)
	return f
}

func (x *tenant) write(path string, p []byte, off int64) {
	x.Helper()
	f := x.open(path, client.OpenWrite)
	_, err := f.WriteAt(x.Context(), p, off)
	x.ok(errors.Join(err, f.Close(x.Context())))
}

// readAll reads a file in order, so many bytes at a time.
func (x *tenant) readAll(f *client.File, step int) (all []byte) {
	x.Helper()
	for p := make([]byte, step); ; {
		n, err := f.ReadAt(x.Context(), p, int64(len(all)))
		if all = append(all, p[:n]...); errors.Is(err, io.EOF) {
			return all
		}
		x.ok(err)
	}
}

// A tree has the bytes and the extended attribute user.k of files, by their paths.
type tree map[string]treeFile

type treeFile struct {
	bytes []byte
	xattr string
}

func (x *tenant) tree(top string) tree {
	x.Helper()
	all := tree{}
	for dirs := []string{""}; len(dirs) > 0; dirs = dirs[1:] {
		dir, err := x.Walk(x.Context(), top+"/"+dirs[0])
		x.ok(err)
		entries, _, err := x.ReadDir(x.Context(), dir.Inode, 0, 0, false)
		x.ok(err)
		for _, e := range entries {
			name := path.Join(dirs[0], e.Name)
			if e.Type == attr.TypeDir {
				dirs = append(dirs, name)
				continue
			}
			f := x.open(top+"/"+name, client.OpenRead)
			value, _ := x.Getxattr(x.Context(), e.Inode, "user.k")
			all[name] = treeFile{x.readAll(f, 100_000), string(value)}
			x.ok(f.Close(x.Context()))
		}
	}
	return all
}

func (x *tenant) sameTree(top string, want tree) {
	x.Helper()
	got := x.tree(top)
	for name := range maps.Keys(want) {
		x.sameBytes(top+"/"+name, got[name].bytes, want[name].bytes)
		if got[name].xattr != want[name].xattr {
			x.Fatalf("%s/%s has the attribute %q, want %q", top, name, got[name].xattr, want[name].xattr)
		}
	}
	if a, b := slices.Sorted(maps.Keys(got)), slices.Sorted(maps.Keys(want)); !slices.Equal(a, b) {
		x.Fatalf("%s has %v, want %v", top, a, b)
	}
}

func (x *tenant) sameBytes(name string, got, want []byte) {
	x.Helper()
	if !bytes.Equal(got, want) {
		at := 0
		for at < min(len(got), len(want)) && got[at] == want[at] {
			at++
		}
		x.Fatalf("%s has %d bytes, want %d; they differ from %d on", name, len(got), len(want), at)
	}
}

// used returns the bytes that the targets store, after they have had the time to delete.
func (x *tenant) used() int64 {
	time.Sleep(time.Minute)
	s, err := x.Statfs(x.Context())
	x.ok(err)
	return s.Used
}

// A history is two clients that change a tree at random, and what they must find in it and in its snapshots.
type history struct {
	*rand.Rand
	clients   [2]*tenant
	handles   [2]map[string]*client.File
	top       *subtree.Scope
	now       tree
	snapshots map[string]tree
	made      int
}

func (h *history) handle(c int, name string) *client.File {
	if h.handles[c][name] == nil {
		h.handles[c][name] = h.clients[c].open("/a/"+name, client.OpenRead|client.OpenWrite)
		if _, ok := h.now[name]; !ok {
			h.now[name] = treeFile{}
		}
	}
	return h.handles[c][name]
}

func (h *history) close(c int, name string) {
	if f := h.handles[c][name]; f != nil {
		h.clients[c].ok(f.Close(h.clients[c].Context()))
		delete(h.handles[c], name)
	}
}

func (h *history) name() string { return []string{"f", "g", "d/f", "d/g", "d/h"}[h.IntN(5)] }

// offset returns one in the first stripes, often at the border of a cell or a stripe.
func (h *history) offset() int64 {
	unit := []int64{1, 16 << 10, smallStripe}[h.IntN(3)]
	return h.Int64N(4*smallStripe/unit) * unit
}

// put changes the model as a write does.
func (h *history) put(name string, p []byte, off int64) {
	f := h.now[name]
	f.bytes = slices.Concat(f.bytes, make([]byte, max(int(off)+len(p)-len(f.bytes), 0)))
	copy(f.bytes[off:], p)
	h.now[name] = f
}

func (h *history) step() {
	c, name := h.IntN(2), h.name()
	x := h.clients[c]
	ctx, size := x.Context(), int64(len(h.now[name].bytes))
	op := h.IntN(20)
	x.Log("client", c, "op", op, name)
	switch op {
	case 0, 1, 2, 3:
		p, off := make([]byte, 1+h.Int64N([]int64{3000, 3 * smallStripe}[h.IntN(2)])), []int64{0, size, h.offset()}[h.IntN(3)]
		for i := range p {
			p[i] = byte(h.Uint32())
		}
		_, err := h.handle(c, name).WriteAt(ctx, p, off)
		x.ok(err)
		h.put(name, p, off)
	case 4:
		size := []int64{0, h.offset()}[h.IntN(2)]
		x.ok(h.handle(c, name).Truncate(ctx, size))
		h.put(name, nil, size)
		h.now[name] = treeFile{h.now[name].bytes[:size], h.now[name].xattr}
	case 5:
		off, n := h.offset(), 1+h.offset()
		x.ok(h.handle(c, name).Punch(ctx, off, n))
		h.put(name, make([]byte, max(min(n, size-off), 0)), min(off, size))
	case 6, 7, 8:
		h.clone(c, name)
	case 9, 10, 11:
		x.sameBytes(name, x.readAll(h.handle(c, name), 1+h.IntN(2*smallStripe)), h.now[name].bytes)
		if at, err := h.handle(c, name).SeekData(ctx, 0); len(bytes.Trim(h.now[name].bytes[:at], "\x00")) > 0 || err != nil && len(bytes.Trim(h.now[name].bytes, "\x00")) > 0 {
			x.Fatalf("the data of %s begins at %d: %v", name, at, err)
		}
	case 12, 13:
		h.close(c, name)
	case 14:
		h.move(x, name, []string{h.name(), ""}[h.IntN(2)])
	case 15:
		value := fmt.Sprint(h.Int())
		x.ok(x.Setxattr(ctx, h.handle(c, name).Inode(), "user.k", []byte(value), 0))
		h.now[name] = treeFile{h.now[name].bytes, value}
	case 16, 17:
		h.made++
		_, err := h.top.CreateSnapshot(ctx, fmt.Sprint("s", h.made))
		x.ok(err)
		h.snapshots[fmt.Sprint("s", h.made)] = maps.Clone(h.now)
	case 18, 19:
		if s := h.snapshot(); s != "" {
			time.Sleep(time.Duration(h.IntN(2)) * time.Second) // removed objects go
			x.sameTree("/a/.snapshots/"+s, h.snapshots[s])
			if h.checkDiff(x, s); len(h.snapshots) > 3 {
				x.ok(h.top.RemoveSnapshot(ctx, s))
				delete(h.snapshots, s)
			}
		}
	}
}

func (h *history) snapshot() string {
	if all := slices.Sorted(maps.Keys(h.snapshots)); len(all) > 0 {
		return all[h.IntN(len(all))]
	}
	return ""
}

// clone has a file share a range of another, which may be open for writing on both clients, or in a snapshot.
func (h *history) clone(c int, name string) {
	x, from, in, source := h.clients[c], "/a/", h.now, h.name()
	if s := h.snapshot(); s != "" && h.IntN(3) == 0 {
		from, in = "/a/.snapshots/"+s+"/", h.snapshots[s]
	}
	off := []int64{0, h.offset()}[h.IntN(2)]
	p := in[source].bytes[min(off, int64(len(in[source].bytes))):]
	if len(p) == 0 {
		return
	}
	if h.IntN(4) > 0 {
		h.close(1-c, name)
	}
	src, to := x.open(from+source, client.OpenRead), []int64{off, h.offset()}[h.IntN(2)]
	n, err := src.CloneRange(x.Context(), off, h.handle(c, name), to, []int64{1 << 30, h.offset()}[h.IntN(2)])
	if !errors.Is(err, rfs.ErrUnsupported) {
		x.ok(err)
		x.Log("cloned", n, "bytes from", from+source, off, "to", to)
		h.put(name, p[:n], to)
	}
	x.ok(src.Close(x.Context()))
}

// move renames a file, or without a new name removes it.
func (h *history) move(x *tenant, name, to string) {
	f, there := h.now[name]
	if !there || name == to {
		return
	}
	dirOf := func(name string) rfs.InodeID {
		a, err := x.Walk(x.Context(), path.Dir("/a/"+name))
		x.ok(err)
		return a.Inode
	}
	for c := range h.handles {
		h.close(c, name)
		h.close(c, to)
	}
	if delete(h.now, name); to == "" {
		_, err := x.Unlink(x.Context(), dirOf(name), path.Base(name))
		x.ok(err)
		return
	}
	x.ok(x.Rename(x.Context(), dirOf(name), path.Base(name), dirOf(to), path.Base(to), 0))
	h.now[to] = f
}

// checkDiff fails if the diff from a snapshot to the newest one leaves a change out.
func (h *history) checkDiff(x *tenant, from string) {
	to := fmt.Sprint("s", h.made)
	if h.snapshots[to] == nil {
		return
	}
	kinds := map[string]string{}
	err := h.top.Diff(x.Context(), from, to, func(rep *metapb.SubtreeReply) error {
		for _, d := range rep.GetDifferences() {
			kinds[string(d.GetPath())] += d.GetKind().String() + " "
		}
		return nil
	})
	if errors.Is(err, rfs.ErrWouldBlock) { // a snapshot between the two is being removed
		return
	}
	x.ok(err)
	for _, name := range []string{"f", "g", "d/f", "d/g", "d/h"} {
		was, before := h.snapshots[from][name]
		is, after := h.snapshots[to][name]
		added, removed := strings.Contains(kinds[name], "ADDED"), strings.Contains(kinds[name], "REMOVED")
		ok := added == after && removed == before
		if before && after && !added && !removed {
			ok = strings.Contains(kinds[name], "MODIFIED") || bytes.Equal(was.bytes, is.bytes) && (was.xattr == is.xattr || kinds[name] != "")
		}
		if !ok || from == to && kinds[name] != "" {
			x.Fatalf("the diff from %s to %s has %q for %s", from, to, kinds[name], name)
		}
	}
}

// Each snapshot stays as the tree was, whatever two clients do to its files and their clones. When all is removed, all
// space is free.
func TestSnapshotsAndClonesAtRandom(t *testing.T) {
	seed := testseed.Of(t)
	synctest.Test(t, func(t *testing.T) {
		o := small
		o.Replicas = 1
		d := startDev(t, o)
		x := newTenant(t, d)
		h := &history{
			Rand: rand.New(rand.NewPCG(seed, 0)), clients: [2]*tenant{x, newTenant(t, d)}, handles: [2]map[string]*client.File{{}, {}},
			top: x.account(d, "a", attr.Quota{}), now: tree{}, snapshots: map[string]tree{},
		}
		_, err := x.Mkdir(t.Context(), h.top.Dir, "d", 0o755, 0, 0)
		x.ok(err)
		empty := x.used()
		for range testseed.Steps(200, 3000) {
			h.step()
		}
		x.sameTree("/a", h.now)
		for _, name := range slices.Sorted(maps.Keys(h.now)) {
			h.move(x, name, "")
		}
		time.Sleep(time.Minute)
		for _, s := range slices.Sorted(maps.Keys(h.snapshots)) {
			x.sameTree("/a/.snapshots/"+s, h.snapshots[s])
			x.ok(h.top.RemoveSnapshot(t.Context(), s))
		}
		used := x.used()
		if set, _, err := h.top.Snapshots(t.Context()); used != empty || set.GetHeld() != 0 || err != nil {
			t.Errorf("the targets have %d bytes, and had %d; the snapshots are %v: %v", used, empty, set, err)
		}
	})
}

// noise returns n bytes that follow from a seed.
func noise(seed uint64, n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(p)
	return p
}

func (x *tenant) snapshot(top *subtree.Scope, name string) {
	x.Helper()
	_, err := top.CreateSnapshot(x.Context(), name)
	x.ok(err)
}

func (x *tenant) names(top *subtree.Scope) (names []string, held int64) {
	set, _, err := top.Snapshots(x.Context())
	x.ok(err)
	for _, s := range set.GetAll() {
		names = append(names, string(s.GetName()))
	}
	return names, set.GetHeld()
}

func (x *tenant) fails(want, got error) {
	x.Helper()
	if !errors.Is(got, want) {
		x.Errorf("got %v, want %v", got, want)
	}
}

// withTenant runs a test on a cluster with one replica, in the account /a.
func withTenant(t *testing.T, limit attr.Quota, test func(d *DevCluster, x *tenant, top *subtree.Scope)) {
	synctest.Test(t, func(t *testing.T) {
		o := small
		o.Replicas = 1
		d := startDev(t, o)
		x := newTenant(t, d)
		test(d, x, x.account(d, "a", limit))
	})
}

// A clone takes no space, and a change takes that of its bytes. A file of many unaligned extents is read ahead like
// any other.
func TestClonesShareTheirBytes(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, _ *subtree.Scope) {
		const parts, part = 300, smallStripe + 4099
		p := noise(1, 8*smallStripe)
		src, dst := x.open("/a/src", client.OpenRead|client.OpenWrite), x.open("/a/dst", client.OpenWrite)
		_, err := src.WriteAt(x.Context(), p, 0)
		x.ok(errors.Join(err, src.Sync(x.Context())))
		before := x.used()
		var want []byte
		for i := range int64(parts) {
			off := 1 + i*7919%int64(len(p)-part)
			_, err := src.CloneRange(x.Context(), off, dst, i*part, part)
			x.ok(err)
			want = append(want, p[off:][:part]...)
		}
		if used := x.used(); used != before {
			x.Errorf("the clones take %d bytes", used-before)
		}
		_, err = dst.WriteAt(x.Context(), []byte{want[5]}, 5)
		x.ok(errors.Join(err, dst.Close(x.Context()), src.Truncate(x.Context(), 0), src.Close(x.Context())))
		if more := x.used() - before; more <= 0 || more > 3*rfs.BlockSize {
			x.Errorf("one changed byte takes %d", more)
		}
		reader := newTenant(x.T, d)
		f := reader.open("/a/dst", client.OpenRead)
		reader.sameBytes("dst", reader.readAll(f, 64<<10), want)
		if reads, hits := int64(len(want)>>16), reader.Stats().ReadAheadHits; hits < reads {
			x.Errorf("%d reads found %d pieces read ahead", reads, hits)
		}
		x.ok(f.Close(x.Context()))
	})
}

// A snapshot cannot be changed, hides behind a real name, leaves nested accounts out, and keeps its files in their
// account.
func TestTheBordersOfASnapshot(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, top *subtree.Scope) {
		ctx, other := x.Context(), x.account(d, "b", attr.Quota{})
		_, err := x.Lookup(ctx, top.Dir, attr.SnapshotsDir)
		x.fails(rfs.ErrNotFound, err)
		old, err := x.Mkdir(ctx, top.Dir, "old", 0o755, 0, 0)
		x.write("/a/f", []byte("packed"), 0)
		x.ok(errors.Join(err, x.Rename(ctx, rfs.RootInode, "b", top.Dir, "b", 0)))
		x.write("/a/b/nested", []byte("x"), 0)
		x.snapshot(top, "s")
		x.sameTree("/a/.snapshots/s", tree{"f": {bytes: []byte("packed")}})
		s, err := x.Walk(ctx, "/a/.snapshots/s/old/../../s")
		x.ok(err)
		_, err = x.OpenPath(ctx, "/a/.snapshots/s/f", client.OpenWrite)
		x.fails(rfs.ErrReadOnly, err)
		_, err = x.Unlink(ctx, s.Inode, "f")
		x.fails(rfs.ErrReadOnly, err)
		x.fails(rfs.ErrReadOnly, x.Rename(ctx, top.Dir, "f", s.Inode, "g", 0))

		x.fails(rfs.ErrCrossDevice, x.Rename(ctx, top.Dir, "f", other.Dir, "f", 0))
		x.fails(rfs.ErrInvalid, d.Admin().Meta.SetQuota(ctx, old.Inode, attr.Quota{}))
		x.fails(rfs.ErrNotEmpty, d.Admin().Meta.RemoveQuota(ctx, top.Dir))
		x.write("/a/new", nil, 0)
		x.ok(x.Rename(ctx, top.Dir, "new", other.Dir, "new", 0))

		x.ok(x.Rename(ctx, top.Dir, "old", top.Dir, attr.SnapshotsDir, 0))
		x.sameTree("/a/.snapshots", tree{})
		x.sameTree("/a/.rfs-snapshots/s", tree{"f": {bytes: []byte("packed")}})

		x.snapshot(other, "s")
		for _, name := range []string{"nested", "new"} {
			_, err = x.Unlink(ctx, other.Dir, name)
			x.ok(err)
		}
		_, err = x.Rmdir(ctx, top.Dir, "b")
		x.fails(rfs.ErrNotEmpty, err)
	})
}

// A reader of a snapshot that is removed gets an error, and never the zeros of deleted bytes.
func TestARemovedSnapshotIsStale(t *testing.T) {
	withTenant(t, attr.Quota{}, func(_ *DevCluster, x *tenant, top *subtree.Scope) {
		x.write("/a/f", noise(1, smallStripe), smallStripe) // behind a hole, so that no target has to have it
		for i := range 5 {                                  // the last ones go into a pack
			x.write(fmt.Sprint("/a/", i), noise(2, 100), 0)
		}
		x.snapshot(top, "s")
		for _, name := range []string{"0", "1", "2", "3", "4", "f"} {
			f := x.open("/a/.snapshots/s/"+name, client.OpenRead)
			was, is := make([]byte, 10), make([]byte, 10)
			_, err := f.ReadAt(x.Context(), was, f.Size()-10)
			_, failed := x.Unlink(x.Context(), top.Dir, name)
			x.ok(errors.Join(err, failed))
			defer func() {
				if _, err = f.ReadAt(x.Context(), is, f.Size()-10); !bytes.Equal(is, was) { // the client may have kept the pack
					x.fails(rfs.ErrStale, err)
				}
				x.ok(f.Close(x.Context()))
			}()
		}
		x.ok(top.RemoveSnapshot(x.Context(), "s"))
		x.used()
	})
}

// The leader makes and removes snapshots by their schedule, and the oldest go when they hold more than the quota.
func TestSnapshotsFollowTheirRule(t *testing.T) {
	const size = 2 * smallStripe
	withTenant(t, attr.Quota{Bytes: 2 * size}, func(_ *DevCluster, x *tenant, top *subtree.Scope) {
		for i, want := range []string{"[0] 0", "[0 1] 1", "[0 1 2] 2", "[1 2 3] 2"} {
			f := x.open("/a/f", client.OpenWrite|client.OpenTruncate)
			_, err := f.WriteAt(x.Context(), noise(uint64(i), size), 0)
			x.ok(errors.Join(err, f.Close(x.Context())))
			x.snapshot(top, fmt.Sprint(i))
			time.Sleep(5 * time.Second)
			if names, held := x.names(top); fmt.Sprint(names, float64(held)/size) != want {
				x.Errorf("the snapshots %v hold %d bytes, want %s files", names, held, want)
			}
		}
		x.ok(top.SetSnapshotRule(x.Context(), &metapb.SnapshotRule{Every: int64(time.Minute), Keep: 2}))
		time.Sleep(time.Until(time.Date(2000, 1, 1, 0, 5, 30, 0, time.UTC)))
		if names, _ := x.names(top); len(names) != 5 || !strings.HasPrefix(names[3], "2000-01-01T00040") || !strings.HasPrefix(names[4], "2000-01-01T00050") {
			x.Errorf("the snapshots are %v", names)
		}
	})
}

func TestSnapshotsHoldNoHoles(t *testing.T) {
	withTenant(t, attr.Quota{}, func(_ *DevCluster, x *tenant, top *subtree.Scope) {
		x.write("/a/f", noise(1, 100), 20*smallStripe)
		x.snapshot(top, "s")
		x.ok(x.open("/a/f", client.OpenWrite|client.OpenTruncate).Close(x.Context()))
		if _, held := x.names(top); held != 100 {
			x.Errorf("the snapshot holds %d bytes", held)
		}
	})
}

func TestADiffHasTheFilesOfWriters(t *testing.T) {
	withTenant(t, attr.Quota{}, func(_ *DevCluster, x *tenant, top *subtree.Scope) {
		var files []*client.File
		for i, size := range []int{100, 2 * smallStripe, 2 * smallStripe} {
			x.write(fmt.Sprint("/a/", i), noise(1, size), 0)
			files = append(files, x.open(fmt.Sprint("/a/", i), client.OpenWrite))
		}
		x.snapshot(top, "s")
		for _, f := range files[:2] {
			_, err := f.WriteAt(x.Context(), []byte("new"), 100)
			x.ok(err)
		}
		all, err := top.Changes(x.Context(), "s", "", func(int64) {})
		if x.ok(err); len(all) != 2 || string(all[0].GetPath())+string(all[1].GetPath()) != "01" {
			x.Errorf("the diff is %v", all)
		}
		for _, f := range files {
			x.ok(f.Close(x.Context()))
		}
	})
}

// The end of a job's space frees what its snapshots hold.
func TestSnapshotsEndWithTheirJob(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, _ *subtree.Scope) {
		empty := x.used()
		space, err := d.Admin().Meta.CreateJob(x.Context(), attr.JobSpec{Name: "1"})
		x.ok(err)
		x.write("/jobs/1/large", noise(1, smallStripe), 0)
		x.write("/jobs/1/small", noise(2, 100), 0)
		x.snapshot(&subtree.Scope{Service: x.cluster.Meta, Dir: space.Inode, IsDir: true}, "s")
		x.write("/jobs/1/large", []byte("x"), 0)
		_, err = d.Admin().Meta.EndJob(x.Context(), "1", 0)
		if x.ok(err); x.used() != empty {
			x.Errorf("the targets have %d bytes, and had %d", x.used(), empty)
		}
	})
}

// A writer that does not yield is named, and the others go on. A clone of its file is refused, so that programs copy.
func TestASnapshotNamesTheClientThatHoldsItUp(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, top *subtree.Scope) {
		x.write("/a/f", noise(1, smallStripe), 0)
		deaf, err := d.Connect()
		x.ok(err)
		defer deaf.Close()
		_, err = deaf.Meta.OpenSession(x.Context(), "node7", attr.Events{})
		x.ok(err)
		src, dst := x.open("/a/f", client.OpenRead), x.open("/a/g", client.OpenWrite)
		_, err = deaf.Meta.Open(x.Context(), src.Inode(), attr.OpenWrite)
		x.ok(err)
		if _, err := top.CreateSnapshot(x.Context(), "s"); !errors.Is(err, subtree.ErrSnapshotFailed) || !strings.Contains(err.Error(), "node7") {
			x.Errorf("the snapshot ends with %v", err)
		}
		_, err = src.CloneRange(x.Context(), 0, dst, 0, smallStripe)
		x.fails(rfs.ErrUnsupported, err)
		x.write("/a/f", []byte("x"), 0)
		x.ok(errors.Join(src.Close(x.Context()), dst.Close(x.Context()), deaf.Meta.CloseSession(x.Context())))
		x.snapshot(top, "s")
	})
}
