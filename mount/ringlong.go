package mount

import (
	"context"
	"errors"
	"io"

	"golang.org/x/sys/unix"

	"rfs/internal/ring/hub"
	"rfs/internal/zerocopy"
)

// read carries out one read.
func (rs *rings) read(ctx context.Context, by hub.Program, op *hub.Op) {
	f := op.File.(*file) //nolint:forcetypeassert // ioctl binds nothing else
	if result := f.refusal(unix.O_RDONLY); result != 0 || len(op.Bytes) == 0 {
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
