package transfer

import (
	"cmp"
	"context"
	"slices"

	"rfs/transfer/internal/plan"
)

// Put copies files of up to smallFile bytes in batches, each of which is made durable together.
const (
	smallFile             = 128 << 10
	leastBatch, mostBatch = 32, 256
)

func (r *copyRun) fileCopier() *fileCopier {
	c := &fileCopier{Copier: r.Copier, plan: r.plan, keeps: keepByTime, moves: streamed, retries: retryAlone}
	switch c.marks = r.isPut; {
	case !r.isPut:
		c.syncs = syncEach
	case r.dst != nil:
		c.syncs = syncInodes
	default:
		c.syncs = syncDirs
	}
	if r.Verify && r.isPut { // the file in rfs is read again
		c.checks = checkPart
	} else if r.Verify {
		c.checks = checkSource
	}
	return c
}

// copyFiles is the plan.Carrier of Put and Get: it copies the content of regular files.
func (r *copyRun) copyFiles(ctx context.Context, files []*plan.Step) {
	if r.dst != nil {
		defer r.FS.DelayNames()()
	}
	// Order the files for locality: consecutive inodes share packs, and the files of a directory share its
	// descriptor.
	if !r.isPut {
		dirOf := func(s *plan.Step) uint64 { return cmp.Or(s.Parent, s).Want.ID.Ino }
		slices.SortStableFunc(files, func(a, b *plan.Step) int {
			return cmp.Or(cmp.Compare(dirOf(a), dirOf(b)), cmp.Compare(a.Want.ID.Ino, b.Want.ID.Ino))
		})
	}
	c := r.fileCopier()
	var jobs []job
	add := func(batch ...*plan.Step) {
		j := job{files: len(batch), run: func(ctx context.Context) error { r.copyBatch(ctx, c, batch); return nil }}
		for _, s := range batch {
			j.size += s.Want.Size
		}
		jobs = append(jobs, j)
	}
	var batched []*plan.Step
	for _, s := range files {
		if r.isPut && s.Want.Size <= smallFile {
			batched = append(batched, s)
		} else {
			add(s)
		}
	}
	// Aim for one batch for each token.
	for batch := range slices.Chunk(batched, min(max(len(batched)/r.tokens(), leastBatch), mostBatch)) {
		add(batch...)
	}
	_ = r.runJobs(ctx, jobs, bySize) // a job fails only if ctx ends
}

func (r *copyRun) copyBatch(ctx context.Context, c *fileCopier, batch []*plan.Step) {
	for _, f := range c.copyBatch(ctx, batch) {
		if f.err == nil {
			r.moved(1, 0)
			r.mu.Lock()
			r.result.add(f.result())
			r.mu.Unlock()
		}
		r.plan.Done(ctx, f.step, f.err)
	}
}
