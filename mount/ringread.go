package mount

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/base/zerocopy"
	"rfs/internal/mountapi/ring"
	"rfs/mount/internal/hub"
)

// Read first tries to serve short reads as one batch. Each read that the batch cannot serve gets its own goroutine.
func (rs *rings) Read(ctx context.Context, by hub.Program, ops []hub.Op) {
	if len(ops) == 1 || len(ops[0].Bytes) > ring.ShortRead {
		rs.read(ctx, by, ops)
		return
	}
	var others sync.WaitGroup
	defer others.Wait()
	fileOf := func(i int) *file { return ops[i].File.(*file) } //nolint:forcetypeassert // ioctl binds nothing else
	c := rs.begin(ctx, "read", by, fileOf(0))
	rs.fs.c.TryReads(c, len(ops), func(i int) (*resume.File, []byte, int64) {
		if f := fileOf(i); f.refusal(&ops[i], unix.O_RDONLY) == 0 && rs.fs.spaces.jobOf(f.Inode()).keyOr(0) == c.job.keyOr(0) {
			return f.File, ops[i].Bytes, ops[i].Offset
		}
		return nil, nil, 0
	}, func(i, got int, ok bool) {
		if !ok {
			others.Go(func() { rs.read(ctx, by, ops[i:i+1]) })
			return
		}
		c.countOne(time.Now(), uint64(fileOf(i).Inode()), got)
		ops[i].Done(int64(got))
	})
}

// read carries out one read, or several that follow each other as one. If some of the bytes cannot be read, each
// request is tried again by itself, so that it does not fail for its neighbour's.
func (rs *rings) read(ctx context.Context, by hub.Program, ops []hub.Op) {
	first, p := &ops[0], hub.Joined(ops)
	f := first.File.(*file) //nolint:forcetypeassert // ioctl binds nothing else
	if result := f.refusal(first, unix.O_RDONLY); result != 0 || len(p) == 0 {
		for i := range ops {
			ops[i].Done(result)
		}
		return
	}
	c := rs.begin(ctx, "read", by, f)
	n, err := f.ReadZeroCopy(c, p, first.Offset, zerocopy.Dest{Region: &first.Region.InPlace})
	var failure int64
	switch {
	case err == nil || errors.Is(err, io.EOF):
	case len(ops) > 1 && errors.Is(err, rfs.ErrCorrupt):
		for i := range ops {
			rs.read(ctx, by, ops[i:i+1])
		}
		return
	default:
		n, failure = 0, -int64(c.status(err))
	}
	now := time.Now()
	for i := range ops {
		got := min(n, len(ops[i].Bytes))
		n -= got
		c.countOne(now, c.node, got)
		ops[i].Done(cmp.Or(failure, int64(got)))
	}
}
