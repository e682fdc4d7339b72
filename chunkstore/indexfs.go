package chunkstore

import (
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// An indexFS is the file system below Pebble. Once the store has a log of its own, it keeps the index from getting
// ahead of that log on the disk:
//
//   - It flushes the log before Pebble creates a table. The table's entries were all logged by then.
//   - It leaves Pebble's own logs empty. Pebble's option for that cannot be changed while the store serves.
type indexFS struct {
	vfs.FS
	s *Store
}

func (x indexFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	j := x.s.journal.Load()
	if j != nil && strings.HasSuffix(name, ".sst") {
		if err := j.sync(); err != nil {
			return nil, err
		}
	}
	f, err := x.FS.Create(name, category)
	if err == nil && j != nil && strings.HasSuffix(name, ".log") {
		f = emptyFile{f}
	}
	return f, err
}

func (x indexFS) ReuseForWrite(oldname, newname string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if x.s.journal.Load() == nil {
		return x.FS.ReuseForWrite(oldname, newname, category)
	}
	if err := x.Remove(oldname); err != nil {
		return nil, err
	}
	return x.Create(newname, category)
}

// An emptyFile ignores what is written to it.
type emptyFile struct{ vfs.File }

func (emptyFile) Write(p []byte) (int, error)    { return len(p), nil }
func (emptyFile) Preallocate(int64, int64) error { return nil }
func (emptyFile) Sync() error                    { return nil }
func (emptyFile) SyncData() error                { return nil }
func (emptyFile) SyncTo(int64) (bool, error)     { return true, nil }
