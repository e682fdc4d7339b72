package node

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/base/testseed"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
)

// cp clones a whole file.
func (x *tenant) cp(from, to string) {
	x.Helper()
	src, dst := x.open(from, client.OpenRead), x.open(to, client.OpenWrite)
	_, err := src.CloneRange(x.Context(), 0, dst, 0, src.Size())
	x.ok(errors.Join(err, dst.Close(x.Context()), src.Close(x.Context())))
}

// change opens a file for a change, and closes it.
func (x *tenant) change(path string, do func(*client.File) error) {
	x.Helper()
	f := x.open(path, client.OpenRead|client.OpenWrite)
	x.ok(errors.Join(do(f), f.Close(x.Context())))
}

func (x *tenant) shrink(path string, size int) {
	x.Helper()
	x.change(path, func(f *client.File) error { return f.Truncate(x.Context(), int64(size)) })
}

func (x *tenant) hasBytes(path string, want []byte) {
	x.Helper()
	f := x.open(path, client.OpenRead)
	x.sameBytes(path, x.readAll(f, 100_000), want)
	x.ok(f.Close(x.Context()))
}

// putBytes returns the bytes that all targets have written.
func putBytes(d *DevCluster) (n int64) {
	for _, t := range d.targets {
		n += t.bays[0].current.Load().store.Stats().PutBytes
	}
	return n
}

// A plain write of a block costs three blocks. The folds that may follow count here, too.
func TestASmallWriteIntoSharedBytesIsSmall(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, top *subtree.Scope) {
		was, block := noise(1, 2*smallStripe), noise(2, rfs.BlockSize)
		other := newTenant(x.T, d)
		for _, name := range []string{"source", "old", "watched"} {
			x.write("/a/"+name, was, 0)
		}
		x.snapshot(top, "s")
		x.cp("/a/source", "/a/clone")
		watcher := other.open("/a/watched", client.OpenRead)
		for _, name := range []string{"/a/watched", "/a/source", "/a/clone", "/a/old"} {
			before, want := putBytes(d), slices.Clone(was)
			for _, off := range []int64{150_001, 240_001} {
				x.write(name, block, off)
				copy(want[off:], block)
			}
			x.used()
			if n := putBytes(d) - before; n != 2*3*rfs.BlockSize {
				x.Errorf("two blocks of %s cost %d bytes", name, n)
			}
			other.hasBytes(name, want)
		}
		x.ok(watcher.Close(x.Context()))
		other.hasBytes("/a/.snapshots/s/source", was)
	})
}

// Beside a kernel that keeps pages, a write first copies the two blocks that it touches.
func TestAWriteThroughCopiesOnlyItsBlocks(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, _ *subtree.Scope) {
		want, block := noise(1, smallStripe), noise(2, rfs.BlockSize)
		x.write("/a/source", want, 0)
		x.cp("/a/source", "/a/clone")
		f := x.open("/a/clone", client.OpenWrite)
		other := newTenant(x.T, d)
		mapped := other.open("/a/clone", client.OpenRead)
		_, pages, err := mapped.ReadPages(x.Context(), make([]byte, rfs.BlockSize), 0)
		x.ok(err)
		before := putBytes(d)
		_, err = f.WriteAt(x.Context(), block, 150_001)
		if n := putBytes(d) - before; n != 3*3*rfs.BlockSize {
			x.Errorf("a block costs %d bytes", n)
		}
		pages.Dropped()
		copy(want[150_001:], block)
		other.sameBytes("the clone", other.readAll(mapped, 100_000), want)
		x.ok(errors.Join(err, f.Close(x.Context()), mapped.Close(x.Context())))
	})
}

func TestWritesIntoACloneShareTheirCommands(t *testing.T) {
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, _ *subtree.Scope) {
		const stripes = 8
		want := noise(1, stripes*smallStripe)
		x.write("/a/source", want, 0)
		x.cp("/a/source", "/a/clone")
		x.change("/a/clone", func(f *client.File) error {
			version := func() uint64 {
				a, err := d.Admin().Meta.GetattrLazy(x.Context(), f.Inode())
				x.ok(err)
				return a.Shared.Version
			}
			before := version()
			for off := 5; off < len(want); off += 10_000 {
				want[off]++
				_, err := f.WriteAt(x.Context(), want[off:off+1], int64(off))
				x.ok(err)
			}
			if x.sameBytes("the dirty clone", x.readAll(f, 100_000), want); version() != before {
				x.Error("a write has waited for the service")
			}
			if x.ok(f.Sync(x.Context())); version()-before > stripes {
				x.Errorf("%d stripes took %d commands", stripes, version()-before)
			}
			return nil
		})
		newTenant(x.T, d).hasBytes("/a/clone", want)
	})
}

// The writers copy short extents while the others write next to these.
func TestRandomWritesLeaveFewExtents(t *testing.T) {
	const record, writes = 64, 240
	for _, writers := range []int{1, 3} {
		order := rand.New(rand.NewPCG(testseed.Of(t), 0)).Perm(smallStripe / record)[:writes]
		withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, _ *subtree.Scope) {
			was, news := noise(1, smallStripe), noise(2, smallStripe)
			x.write("/a/source", was, 0)
			x.cp("/a/source", "/a/clone")
			want := slices.Clone(was)
			var wg sync.WaitGroup
			for mine := range slices.Chunk(order, writes/writers) {
				f := newTenant(x.T, d).open("/a/clone", client.OpenWrite|client.OpenSync)
				wg.Go(func() {
					for _, i := range mine {
						copy(want[i*record:], news[i*record:][:record])
						_, err := f.WriteAt(x.Context(), news[i*record:][:record], int64(i*record))
						x.fails(nil, err)
					}
					x.fails(nil, f.Close(x.Context()))
				})
			}
			wg.Wait()
			a, err := x.Walk(x.Context(), "/a/clone")
			x.ok(err)
			if all, _, _, err := x.cluster.Meta.Extents(x.Context(), a.Inode, 0); len(all) != 64 || err != nil {
				x.Errorf("%d writers leave %d extents: %v", writers, len(all), err)
			}
			x.hasBytes("/a/clone", want)
			x.hasBytes("/a/source", was)
		})
	}
}

// Each change leaves bytes that only the source or a snapshot has. Once that has gone, the file takes as much space as
// one that was never shared.
func TestSharedBytesAreFreedInPart(t *testing.T) {
	const stripes, size = 6, 6 * smallStripe
	withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, top *subtree.Scope) {
		was := noise(1, size)
		for i, change := range []func(name string) []byte{
			func(name string) []byte { x.shrink(name, smallStripe); return was[:smallStripe] },
			func(name string) []byte { x.shrink(name, 1000); return was[:1000] },
			func(name string) []byte {
				x.change(name, func(f *client.File) error { return f.Punch(x.Context(), smallStripe, 4*smallStripe) })
				return slices.Concat(was[:smallStripe], make([]byte, 4*smallStripe), was[5*smallStripe:])
			},
			func(name string) []byte {
				p := noise(2, 5*smallStripe)
				x.write(name, p, 0)
				return append(p, was[len(p):]...)
			},
		} {
			used, plain := x.used(), int64(0)
			for _, how := range []string{"plain", "clone", "snapshot"} {
				name := fmt.Sprint("/a/", how, i)
				switch x.write(name, was, 0); how {
				case "clone":
					x.cp(name, "/whole")
				case "snapshot":
					x.snapshot(top, "s")
				}
				want := change(name)
				switch x.used(); how {
				case "clone":
					x.hasBytes("/whole", was)
					stopTargets(x.T, d, i) // it catches up
					x.remove("whole")
					time.Sleep(10 * time.Second)
					startTargets(x.T, d, i)
				case "snapshot":
					x.hasBytes("/a/.snapshots/s"+name[2:], was)
					x.ok(top.RemoveSnapshot(x.Context(), "s"))
				}
				takes := x.used() - used
				if used += takes; how == "plain" {
					plain = takes
				} else if takes > plain+stripes*6*rfs.BlockSize { // an empty shard takes a block
					x.Errorf("%s takes %d bytes, a plain file %d", name, takes, plain)
				}
				x.hasBytes(name, want)
			}
		}
	})
}

// A database and a log are copied again and again, and some bytes of each generation stay in use.
func TestOldGenerationsAreFreed(t *testing.T) {
	const generations, step = 12, 5000
	for _, watched := range []bool{false, true} {
		withTenant(t, attr.Quota{}, func(d *DevCluster, x *tenant, _ *subtree.Scope) {
			other, db, log := newTenant(x.T, d), noise(1, smallStripe), noise(2, smallStripe/2)
			x.write("/a/db", db, 0)
			x.write("/a/log", log, 0)
			plain := x.used()
			write := func(path string, p []byte, off int) {
				x.cp(path, "/backup")
				f := x.open(path, client.OpenWrite)
				if watched {
					mapped := other.open(path, client.OpenRead)
					_, pages, err := mapped.ReadPages(x.Context(), make([]byte, rfs.BlockSize), 0)
					x.ok(err)
					pages.Dropped()
					defer func() { x.ok(mapped.Close(x.Context())) }()
				}
				_, err := f.WriteAt(x.Context(), p, int64(off))
				x.ok(errors.Join(err, f.Close(x.Context())))
				x.remove("backup")
			}
			for i := range generations {
				p := db[:smallStripe-(i+1)*step]
				slices.Reverse(p)
				write("/a/db", p, 0)
				write("/a/log", p[:step], len(log))
				log = append(log, p[:step]...)
			}
			if used := x.used(); used > 3*plain {
				x.Errorf("the files take %d bytes, and took %d at first", used, plain)
			}
			a, err := x.Walk(x.Context(), "/a/log")
			x.ok(err)
			if all, _, _, err := x.cluster.Meta.Extents(x.Context(), a.Inode, 0); len(all) > generations/2 || err != nil {
				x.Errorf("the log has %d extents: %v", len(all), err)
			}
			other.hasBytes("/a/db", db)
			other.hasBytes("/a/log", log)
		})
	}
}

func TestShrinkingNeedsNoRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small
		o.Replicas, o.Targets, o.Capacity = 1, 6, 32<<20
		d := startDev(t, o)
		x, other := newTenant(t, d), newTenant(t, d)
		top, was := x.account(d, "a", attr.Quota{}), noise(1, 2*smallStripe)
		for i := range 20 {
			x.write(fmt.Sprint("/a/", i), was[:15_000], 0)
		}
		x.write("/a/old", was, 0)
		x.snapshot(top, "s")
		x.write("/a/plain", was, 0)
		x.cp("/a/old", "/a/clone")
		x.cp("/a/old", "/a/watched")
		x.ok(d.Admin().Meta.SetQuota(t.Context(), top.Dir, attr.Quota{Bytes: 1}))
		for size, i := 4<<20, 0; size > 1000; i++ {
			if err := other.put(rfs.RootInode, fmt.Sprint(i), size); err != nil {
				x.fails(rfs.ErrNoSpace, err)
				size /= 4
			}
		}
		for _, name := range []string{"18", "19", "old", "clone", "watched", "plain"} {
			path := "/a/" + name
			if name == "19" || name == "watched" {
				f := other.open(path, client.OpenWrite)
				defer func() { x.ok(f.Close(t.Context())) }()
			}
			x.shrink(path, 14_000)
			if a, err := x.Walk(t.Context(), path); err != nil || name != "plain" && a.Shared.Bytes != 14_000 {
				t.Errorf("%s was copied: %+v, %v", name, a.Shared, err)
			}
			x.change(path, func(f *client.File) error { return f.Punch(t.Context(), 0, 10) })
			other.hasBytes(path, slices.Concat(make([]byte, 10), was[10:14_000]))
		}
		other.hasBytes("/a/.snapshots/s/19", was[:15_000])
	})
}
