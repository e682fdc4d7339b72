package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

const (
	archiveJob    = "archive"
	archiveTime   = time.Hour // longer than a hunt, and shorter than the jumps of clocks
	archiveObjs   = 3
	archiveClones = 3
	salvagedClone = "salvaged" // nobody reads it
)

// An archive has the files of a hunt that nobody changes. No write mends them, and they must survive a restore.
//
//	/jobs/archive   a space that ends in an hour: a large file, its clones, a sparse one, and packed sources and objects
//	/past           a file that only a snapshot has, and one in the trash
type archive struct {
	space, past rfs.InodeID
	files       []*volume
	inodes      []rfs.InodeID
	trashed     *volume
}

func newArchive(h *hunt) *archive {
	ctx := h.ctx
	space, err := h.admin.CreateJob(ctx, attr.JobSpec{Name: archiveJob, TTL: archiveTime, Force: true})
	h.must("job", err)
	m, err := h.newSeat(ctx, "founder", false)
	h.must("founder", err)
	past, err := m.process.Mkdir(ctx, rfs.RootInode, "past", 0o755, 0, 0)
	h.must("past", errors.Join(err, m.SyncDir(ctx, rfs.RootInode), h.admin.SetQuota(ctx, past.Inode, attr.Quota{})))
	a := &archive{space: space.Inode, past: past.Inode}
	put := func(dir rfs.InodeID, path, name string, hole, size int) *volume {
		content := append(make([]byte, hole), contentOf(name, size)...)
		ino, err := putFile(ctx, m.FS, dir, name, content, hole)
		h.must(name, err)
		a.inodes = append(a.inodes, ino)
		return &volume{path, name, [][]byte{content}}
	}
	remove := func(name string) {
		_, err := m.Unlink(ctx, a.past, name)
		h.must(name, errors.Join(err, m.SyncDir(ctx, a.past)))
	}
	const job = "/jobs/" + archiveJob
	a.files = []*volume{
		put(a.space, job, "large", 0, 2*slots*stripeSize),
		put(a.space, job, "sparse", 3*stripeSize/2, slots*stripeSize),
		put(a.past, "/past/.snapshots/"+huntSnapshot, "frozen", 0, stripeSize),
	}
	for i := range archiveObjs {
		a.files = append(a.files, put(a.space, job, fmt.Sprint(i, ".c"), 0, 200))
		put(a.space, job, fmt.Sprint(i, ".o"), 0, 3500)
	}
	for i := range archiveClones {
		h.must("clone", a.addClone(ctx, m, fmt.Sprint("clone", i), h.rand(80+i)))
	}
	h.must("clone", a.addClone(ctx, m, salvagedClone, h.rand(80+archiveClones)))
	a.files = a.files[:len(a.files)-1]
	h.must("sync", m.SyncFiles(ctx, a.inodes))
	_, err = h.scope(a.past).CreateSnapshot(ctx, huntSnapshot)
	h.must("snapshot", err)
	remove("frozen")
	a.trashed = put(a.past, "/past", "trashed", 0, stripeSize)
	h.must("sync", syncFile(ctx, m.FS, a.inodes[len(a.inodes)-1]))
	h.must("trash", h.scope(a.past).SetTrash(ctx, archiveTime))
	remove("trashed")
	h.must("founder", h.leave(m))
	return a
}

// addClone makes a file that shares the start of the first one, and has an end of its own.
func (a *archive) addClone(ctx context.Context, m *seat, name string, rng *rand.Rand) error {
	from, err := m.Open(ctx, a.inodes[0], client.OpenRead)
	if err != nil {
		return err
	}
	to, made, err := m.Create(ctx, a.space, name, attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
	if err != nil {
		return err
	}
	n, cloned := from.CloneRange(ctx, 0, to, 0, stripeSize+rng.Int64N(stripeSize))
	end := contentOf(name, rng.IntN(rfs.BlockSize))
	_, err = to.WriteAt(ctx, end, n)
	first := a.files[0]
	a.files = append(a.files, &volume{first.dir, name, [][]byte{slices.Concat(first.contents[0][:n], end)}})
	a.inodes = append(a.inodes, made.Inode)
	return errors.Join(cloned, err, to.Close(ctx), from.Close(ctx))
}

// clean removes the object files, so that the cluster rewrites their pack.
func (a *archive) clean(ctx context.Context, m *seat) error {
	for i := range archiveObjs {
		if _, err := m.Unlink(ctx, a.space, fmt.Sprint(i, ".o")); unlessGone(err) != nil {
			return err
		}
	}
	return nil
}

// untrash gives the file in the trash its name back.
func (a *archive) untrash(ctx context.Context, h *hunt) error {
	p := retention{root: h.scope(a.past)}
	all, err := p.ghosts(ctx)
	if err != nil {
		return err
	}
	return p.root.Restore(ctx, all, func(subtree.Hit, wire.Status) {})
}
