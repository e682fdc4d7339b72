package broadcast

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/config"
	"rfs/internal/diskcache/cachetest"
	"rfs/internal/simnet"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/recorder"
	"rfs/internal/vfs"
	"rfs/mount/internal/broadcast/member"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

func must[T any](x T, err error) T {
	if err != nil {
		panic(err)
	}
	return x
}

// A seed passes on the pieces that match what is recorded of their file's tree, and no others.
func TestSeedComparesWithTheRecordedTree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		d := must(node.Dev(config.WithSockets(ctx, simnet.Steady()), node.DevOptions{Replicas: 1, Targets: 3, Scheme: "ec:2+1", Slots: 4}))
		defer d.Close()
		conn := must(d.Connect())
		defer conn.Close()
		fs, store := must(conn.Files(ctx)), cachetest.Open(vfs.NewDisk(0), 64<<20)
		defer store.Close()
		defer fs.Close(ctx)
		fs.UseDiskCache(store)
		c := cache{store, resume.New(fs, false, nil, slog.New(slog.DiscardHandler)), conn.Meta}
		defer c.files.Stop()

		// put makes a file that ends with abc. Its recorded tree is that of a file which ends with the other bytes.
		put := func(name string, leaves int, end string) member.Part {
			f, off := must(fs.CreatePath(ctx, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)), int64(leaves-1)*merkle.LeafSize
			must(f.WriteAt(ctx, []byte("abc"), off))
			must(0, errors.Join(f.Sync(ctx), f.Close(ctx)))
			sums := append(slices.Repeat([]merkle.Sum{merkle.Leaf(make([]byte, merkle.LeafSize))}, leaves-1), merkle.Leaf([]byte(end)))
			root, stamps := merkle.Root(sums), must(conn.Meta.StampHashes(ctx, &metapb.StampHashes{Inodes: []uint64{uint64(f.Inode())}}))
			rec := &metapb.Recorded{Inode: uint64(f.Inode()), Stamp: uint64(stamps[0].GetOffset()), Sum: root[:]}
			for _, sum := range sums[:leaves*min(leaves-1, 1)] {
				rec.Leaves = append(append(rec.Leaves, bytes.Repeat([]byte{1}, 8)...), sum[:]...)
			}
			must(0, conn.Meta.RecordHashes(ctx, &metapb.RecordHashes{All: []*metapb.Recorded{rec}}))
			if got := must(recorder.Recorded(ctx, conn.Meta, f.Inode(), 0)); got.Root != root {
				t.Fatalf("%s has the record %+v", name, got)
			}
			return member.Part{Inode: f.Inode(), Off: off, Size: 3}
		}
		for _, x := range []struct {
			part    member.Part
			skipped error
		}{
			{put("/small", 1, "abc"), nil},
			{put("/large", 9, "abc"), nil},
			{put("/small other", 1, "abd"), errDiffers},
			{put("/large other", 9, "abd"), errDiffers},
			{member.Part{Inode: 1 << 30, Size: 3}, rfs.ErrStale},
		} {
			s := must(c.Seed(ctx, []member.Part{x.part}))
			if passed := len(s.Pieces) == 1 && s.Pieces[0].Leaf == merkle.Leaf([]byte("abc")); !errors.Is(s.Skipped[x.part.Inode], x.skipped) || passed != (x.skipped == nil) {
				t.Errorf("%+v: %+v, want %v", x.part, s, x.skipped)
			}
		}
	})
}
