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
	"rfs/internal/subtree"
	"rfs/internal/testseed"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// smallStripe is the size of a stripe in the cluster small.
const smallStripe = 4 * 64 << 10

// account makes a directory with a quota.
func (x *tenant) account(d *DevCluster, name string, limit attr.Quota) *subtree.Place {
	dir, err := x.Mkdir(x.Context(), rfs.RootInode, name, 0o755, 0, 0)
	x.ok(errors.Join(err, x.SyncDir(x.Context(), rfs.RootInode)))
	x.ok(d.Admin().Meta.SetQuota(x.Context(), dir.Inode, limit))
	return &subtree.Place{Service: x.cluster.Meta, Dir: dir.Inode, IsDir: true}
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
	top       *subtree.Place
	now       tree
	snapshots map[string]tree
	made      int
}

func (h *history) handle(c int, name string) *client.File {
	if h.handles[c][name] == nil {
		h.handles[c][name] = h.clients[c].open("/a/"+name, client.OpenRead|client.OpenWrite)
		h.now[name] = h.now[name]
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

// Each snapshot stays as the tree was, whatever two clients do to its files and their clones. When all is removed, all space is free.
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
