package disk

import (
	"path/filepath"

	"rfs/internal/vfs"
)

// hollow is a file system that lets a small drive hold the store of a large one. It drops all writes to the files that
// grow with the payload: the segments and the checksums. These files exist with their full lengths and take
// descriptors, but consist of holes. The index, the log and the catalog are real.
type hollow struct{ vfs.FS }

func (h hollow) Usage(string) (vfs.Usage, error) {
	return vfs.Usage{Total: 1 << 60, Avail: 1 << 60}, nil
}

func (h hollow) Create(name string) (vfs.File, error) {
	f, err := h.FS.Create(name)
	return hollowed(name, f, err)
}

func (h hollow) Open(name string, m vfs.Mode) (vfs.File, error) {
	f, err := h.FS.Open(name, m)
	return hollowed(name, f, err)
}

func hollowed(name string, f vfs.File, err error) (vfs.File, error) {
	if err == nil && (filepath.Base(name) == "sums" || filepath.Base(filepath.Dir(name)) == "segments") {
		f = hollowFile{f}
	}
	return f, err
}

type hollowFile struct{ vfs.File }

func (hollowFile) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }
func (hollowFile) Sync() error                            { return nil }

func (f hollowFile) Allocate(off, n int64) error {
	size, err := f.Size()
	if err != nil || size >= off+n {
		return err
	}
	return f.Truncate(off + n)
}
