package sim

import (
	"context"

	"rfs"
	"rfs/client"
	"rfs/internal/base/zerocopy"
)

// readWithoutCopy is ReadAt as a mount does it: whole blocks go into a program's region, and others into a loan.
func readWithoutCopy(ctx context.Context, f file, p []byte, off int64) (int, error) {
	h, ok := f.(*client.File)
	if !ok {
		return f.ReadAt(ctx, p, off)
	}
	if off%rfs.BlockSize == 0 && len(p)%rfs.BlockSize == 0 {
		return h.ReadZeroCopy(ctx, p, off, zerocopy.Dest{Region: &zerocopy.Region{Bytes: p}})
	}
	var loan zerocopy.Loan
	defer loan.MoveTo(p)
	return h.ReadZeroCopy(ctx, p, off, zerocopy.Dest{Loan: &loan})
}
