package mount

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"rfs/client/resume"
	"rfs/internal/base/zerocopy"
	"rfs/mount/internal/hub"
)

// Read first tries to serve the reads as one batch. Each read that the batch cannot serve gets its own goroutine.
func (rs *rings) Read(ctx context.Context, by hub.Program, ops []hub.Op) {
	if len(ops) == 1 {
		rs.read(ctx, by, &ops[0])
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
			others.Go(func() { rs.read(ctx, by, &ops[i]) })
			return
		}
		c.countOne(time.Now(), uint64(fileOf(i).Inode()), got)
		ops[i].Done(int64(got))
	})
}

// read carries out one read.
func (rs *rings) read(ctx context.Context, by hub.Program, op *hub.Op) {
	f := op.File.(*file) //nolint:forcetypeassert // ioctl binds nothing else
	if result := f.refusal(op, unix.O_RDONLY); result != 0 || len(op.Bytes) == 0 {
		op.Done(result)
		return
	}
	c := rs.begin(ctx, "read", by, f)
	n, err := f.ReadZeroCopy(c, op.Bytes, op.Offset, zerocopy.Dest{Region: &op.Region.InPlace})
	result := int64(n)
	if c.bytes = n; err != nil && !errors.Is(err, io.EOF) {
		c.bytes, result = 0, -int64(c.status(err))
	}
	c.end()
	op.Done(result)
}
