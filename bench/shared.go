package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// recordSize is the size of the records that several clients write to one file: that of the benchmark IOR in its hard
// mode.
const recordSize = 47008

// writeRecords writes records, and syncs the file at the end. The function at chooses the file and the position.
func writeRecords(at func(p rank, i int) (name string, record int)) func(rank) (task, error) {
	return func(p rank) (task, error) {
		name, _ := at(p, 0)
		f, err := os.OpenFile(filepath.Join(p.dir, name), os.O_CREATE|os.O_WRONLY, 0o644)
		b := make([]byte, recordSize)
		return task{do: func(i int) error {
			_, record := at(p, i)
			_, err := f.WriteAt(b, int64(record)*recordSize)
			return err
		}, end: func() error { return errors.Join(f.Sync(), f.Close()) }}, err
	}
}

// inRecords counts the bytes of a job whose operations are records.
func inRecords(run func(context.Context, ...string) (Work, error)) func(context.Context, ...string) (Work, error) {
	return func(ctx context.Context, dirs ...string) (Work, error) {
		w, err := run(ctx, dirs...)
		w.Bytes = w.Ops * recordSize
		return w, err
	}
}

// lockFile locks and unlocks a file that no other process has open, as SQLite does for each query.
func lockFile(p rank) (task, error) {
	f, err := os.OpenFile(filepath.Join(p.dir, "locked"), os.O_CREATE|os.O_RDWR, 0o644)
	return task{do: func(int) error {
		for _, typ := range []int16{unix.F_WRLCK, unix.F_UNLCK} {
			if err := unix.FcntlFlock(f.Fd(), unix.F_SETLK, &unix.Flock_t{Type: typ}); err != nil {
				return fmt.Errorf("lock of %s: %w", f.Name(), err)
			}
		}
		return nil
	}, end: f.Close}, err
}

// writeBlocks writes 4 KiB at a time. It is the baseline for lockFile.
func writeBlocks(p rank) (task, error) {
	f, err := os.OpenFile(filepath.Join(p.dir, "locked"), os.O_CREATE|os.O_RDWR, 0o644)
	b := make([]byte, 4096)
	return task{do: func(i int) error {
		_, err := f.WriteAt(b, int64(i%4096)*4096)
		return err
	}, end: f.Close}, err
}
