package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// smallKB are the sizes of small files: 1 to 64 KB, 11 on average.
var smallKB = [...]int{1, 8, 2, 21, 5, 1, 14, 3, 64, 4, 9, 2, 18, 6, 7, 11}

func smallSize(i int) int { return smallKB[i%len(smallKB)] * 1000 }

// writeSmall makes small files, and syncs each if asked.
func writeSmall(sync bool, size func(i int) int) func(rank) (task, error) {
	return func(p rank) (task, error) {
		kind, b := "small", make([]byte, 64e3)
		if sync {
			kind = "synced"
		}
		for i := range b {
			b[i] = byte(i*i>>8 + p.worker)
		}
		return task{do: func(i int) error {
			f, err := os.OpenFile(p.named(kind, i), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o644)
			if err != nil {
				return err
			}
			if _, err = f.Write(b[:size(i)]); err == nil && sync {
				err = f.Sync()
			}
			return errors.Join(err, f.Close())
		}}, nil
	}
}

// readListed reads the files whose names begin with prefix, in the order in which the directory lists them.
func (p rank) readListed(prefix string) (task, error) {
	d, err := os.Open(p.dir)
	if err != nil {
		return task{}, err
	}
	defer d.Close()
	var paths []string
	all, err := d.Readdirnames(-1)
	for _, name := range all {
		if strings.HasPrefix(name, prefix) {
			paths = append(paths, filepath.Join(p.dir, name))
		}
	}
	if err == nil && len(paths) < p.most {
		err = fmt.Errorf("%s lists %d files %s*, of %d that were made", p.dir, len(paths), prefix, p.most)
	}
	return task{do: reader(func(i int) string { return paths[i] })}, err
}

// readByAll returns two jobs. In the first, each client reads the files of all workers until the time limit. In the
// second, it reads the same files again.
func (n *workers) readByAll() (first, again func(context.Context, ...string) (Work, error)) {
	readers := &workers{limit: n.limit}
	again = readers.step("small all")
	return func(ctx context.Context, dirs ...string) (Work, error) {
		files := 0
		for _, made := range n.made {
			files += made
		}
		readers.procs, readers.made = len(dirs), slices.Repeat([]int{files}, len(dirs))
		return again(ctx, dirs...)
	}, again
}

func statSmall(p rank) (task, error) {
	var st syscall.Stat_t
	return task{do: func(i int) error { return syscall.Stat(p.named("small", i), &st) }}, nil
}

func readAtRandom(p rank) (task, error) {
	order := rand.New(rand.NewPCG(1, uint64(p.worker))).Perm(p.most)
	return task{do: reader(func(i int) string { return p.named("small", order[i]) })}, nil
}

// reader reads whole files.
func reader(path func(i int) string) func(i int) error {
	b := make([]byte, 128<<10)
	return func(i int) error {
		f, err := os.Open(path(i))
		if err != nil {
			return err
		}
		defer f.Close()
		for err == nil {
			_, err = f.Read(b)
		}
		if errors.Is(err, io.EOF) {
			err = nil
		}
		return err
	}
}
