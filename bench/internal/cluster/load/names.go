package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"rfs"
)

// eachFile returns a task that calls do on one of a rank's small files in each step. bytes is how much each call reads
// or writes.
func (r *fileRank) eachFile(rank int, bytes int64, do func(path string, key uint64) error) task {
	name := r.names(rank)
	return task{step: func(_ context.Context, i int64) (int64, int64, error) { return 1, bytes, do(name(i)) }}
}

func (r *fileRank) create() task { return r.eachFile(r.me, r.Set.Size, r.writeFile) }

// load opens the files for writing, too, because mdtest does.
func (r *fileRank) load() task {
	return r.eachFile(r.neighbour(2), r.Set.Size, func(path string, key uint64) error { return r.readFile(path, unix.O_RDWR, key) })
}

func (r *fileRank) stat() task {
	return r.eachFile(r.neighbour(1), 0, func(path string, _ uint64) error { return r.statFile(path) })
}

func (r *fileRank) unlink() task {
	return r.eachFile(r.neighbour(3), 0, func(path string, _ uint64) error {
		return sys("unlink", path, func() error { return unix.Unlink(path) })
	})
}

func (r *fileRank) statFile(path string) error {
	st, err := stat(path)
	if err == nil && st.Size != r.Set.Size {
		err = fmt.Errorf("%s has %d bytes, and %d were written: %w", path, st.Size, r.Set.Size, rfs.ErrCorrupt)
	}
	return err
}

func (r *fileRank) writeFile(path string, key uint64) error {
	if err := r.file.open(path, unix.O_RDWR|unix.O_CREAT, key); err != nil {
		return err
	}
	return r.pieces(r.writePiece)
}

func (r *fileRank) readFile(path string, flags int, key uint64) error {
	if err := r.file.open(path, flags, key); err != nil {
		return err
	}
	return r.pieces(r.readPiece)
}

func (r *fileRank) writePiece(b []byte, off int64) error {
	if r.Set.Check {
		return r.file.write(b, off, block)
	}
	return r.file.write(b, off, sparse)
}

func (r *fileRank) readPiece(b []byte, off int64) error { return r.file.read(b, off, r.want) }

// pieces reads or writes the whole open file in pieces of the transfer size, and closes it.
func (r *fileRank) pieces(move func(b []byte, off int64) error) error {
	for off := int64(0); off < r.Set.Size; off += r.Set.Transfer {
		if err := move(r.buf[:min(r.Set.Transfer, r.Set.Size-off)], off); err != nil {
			return err
		}
	}
	return r.file.close()
}

// find lists the directory of another rank, and stats the files with "01" in their names, as the IO500 does.
func (r *fileRank) find() task {
	path := r.dir(r.neighbour(2))
	var dir *os.File
	var seen int64
	return task{
		begin: func() (err error) {
			dir, err = os.Open(path)
			return err
		},
		step: func(context.Context, int64) (ops, bytes int64, err error) {
			names, err := dir.Readdirnames(1024)
			seen += int64(len(names))
			for _, name := range names {
				if strings.Contains(name, "01") && err == nil {
					err = r.statFile(path + "/" + name)
				}
			}
			if errors.Is(err, io.EOF) {
				if err = errLast; seen != r.Set.Count {
					err = fmt.Errorf("%s lists %d files, and %d were made: %w", path, seen, r.Set.Count, rfs.ErrCorrupt)
				}
			}
			return int64(len(names)), 0, err
		},
		finish: func() error { return dir.Close() },
	}
}

// epoch reads the samples of all other nodes in a random order. All ranks together read each sample once.
func (r *fileRank) epoch() task {
	node, count := r.me/r.Ranks, r.Set.Count
	return task{step: func(_ context.Context, i int64) (ops, bytes int64, err error) {
		n := shuffled(int64(r.me%r.Ranks)*count+i, int64(r.Ranks)*count)
		owner := (node + 1 + int(n)%max(r.Nodes-1, 1)) % r.Nodes
		if err := r.openCold(r.names(owner*r.Ranks + int(n/count))(n % count)); err != nil {
			return 0, 0, err
		}
		return 1, r.Set.Size, r.pieces(r.readPiece)
	}}
}

func (r *fileRank) remove() task {
	return task{step: func(context.Context, int64) (ops, bytes int64, err error) {
		if r.ownsDir() {
			err = os.RemoveAll(r.dir(r.me))
		}
		return 1, 0, err
	}}
}
