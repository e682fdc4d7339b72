package load

import (
	"context"
	"os"

	"golang.org/x/sys/unix"
)

// stream returns the file in which a rank has its records, and their offsets. In a shared file the ranks' records
// alternate.
func (r *fileRank) stream(rank int) (path string, key uint64, offset func(i int64) int64) {
	first, stride := r.Set.Header, r.Set.Size
	if r.Set.Shared {
		first, stride, rank = first+int64(rank)*stride, stride*int64(r.Nodes*r.Ranks), 0
	}
	path, key = r.names(rank)(0)
	return path, key, func(i int64) int64 { return first + i*stride }
}

func (r *fileRank) write() task {
	path, key, offset := r.stream(r.me)
	first := path
	if r.Set.Header > 0 {
		first += ".tmp"
	}
	return task{
		begin: func() error {
			if err := r.file.open(first, unix.O_RDWR|unix.O_CREAT, key); err != nil {
				return err
			}
			return r.writePiece(r.buf[:r.Set.Header], 0)
		},
		step: func(_ context.Context, i int64) (ops, bytes int64, err error) {
			return 1, r.Set.Size, r.writePiece(r.buf[:r.Set.Size], offset(i))
		},
		finish: func() error {
			if err := r.file.sync(); err != nil {
				return err
			}
			if err := r.file.close(); err != nil || first == path {
				return err
			}
			return os.Rename(first, path)
		},
	}
}

// openCold opens a file for reading. In a single-node phase this node also wrote the file, so openCold drops it from
// the page cache.
func (r *fileRank) openCold(path string, key uint64) error {
	err := r.file.open(path, unix.O_RDONLY, key)
	if err == nil && r.Nodes == 1 {
		r.file.forget()
	}
	return err
}

func (r *fileRank) read() task {
	path, key, offset := r.stream(r.neighbour(1))
	return task{
		begin: func() error {
			if err := r.openCold(path, key); err != nil {
				return err
			}
			return r.file.read(r.buf[:r.Set.Header], 0, r.want)
		},
		step: func(_ context.Context, i int64) (ops, bytes int64, err error) {
			return 1, r.Set.Size, r.file.read(r.buf[:r.Set.Size], offset(i), r.want)
		},
		finish: r.file.close,
	}
}

// random reads each block once at most. With three nodes or more, it reads on a node that has neither written nor read
// the file.
func (r *fileRank) random() task {
	path, key, offset := r.stream(r.neighbour(2))
	blocks := r.Set.Size / block
	return task{
		begin: func() error {
			err := r.file.open(path, unix.O_RDONLY, key)
			if err == nil && r.Nodes <= 2 {
				r.file.forget()
			}
			return err
		},
		step: func(_ context.Context, i int64) (ops, bytes int64, err error) {
			n := shuffled(i, r.Set.Count*blocks)
			in, want := n%blocks*block, r.want
			if want != nil {
				want = want[in:]
			}
			if err = r.file.read(r.buf[:block], offset(n/blocks)+in, want); err == nil && i+1 == r.Set.Count*blocks {
				err = errLast
			}
			return 1, block, err
		},
		finish: r.file.close,
	}
}
