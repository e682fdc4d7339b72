package mount

import (
	"context"
	"errors"
	"io"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
)

func (fs *fileSystem) Lseek(cancel <-chan struct{}, in *fuse.LseekIn, out *fuse.LseekOut) fuse.Status {
	return fs.withFile("lseek", cancel, &in.InHeader, in.Fh, func(c *call, f *file) error {
		seek := fs.seekData
		if in.Whence == unix.SEEK_HOLE {
			seek = fs.seekHole
		} else if in.Whence != unix.SEEK_DATA { // the kernel handles all other kinds itself
			return rfs.ErrInvalid
		}
		off, err := seek(c, f, int64(in.Offset))
		if out.Offset = uint64(off); errors.Is(err, io.EOF) {
			return syscall.ENXIO
		}
		return err
	})
}

// seekData also finds the stores that a mapping has made into a hole. The kernel does not write them before it asks.
func (fs *fileSystem) seekData(ctx context.Context, f *file, off int64) (int64, error) {
	end, err := f.SeekData(ctx, off)
	if errors.Is(err, io.EOF) && off >= 0 {
		end = f.Size()
	} else if err != nil {
		return 0, err
	}
	if end <= off || !f.kept.mayBeDirty() {
		return end, err
	}
	fs.writeStores(f, off, end-off)
	if err := fs.pins.BeforeRead(ctx, f.Inode(), off, end); err != nil {
		return 0, err
	}
	return f.SeekData(ctx, off)
}

// seekHole returns the first hole that is left when seekData has searched it for stores.
func (fs *fileSystem) seekHole(ctx context.Context, f *file, off int64) (int64, error) {
	for searched := int64(-1); ; {
		hole, err := f.SeekHole(ctx, off)
		if err != nil || hole <= searched || !f.kept.mayBeDirty() {
			return hole, err
		}
		if _, err := fs.seekData(ctx, f, hole); err != nil && !errors.Is(err, io.EOF) {
			return 0, err
		}
		searched = hole
	}
}
