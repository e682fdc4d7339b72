package rfsclient

import (
	"io"
	"io/fs"
	"syscall"

	"rfs/internal/tree/paging"
)

// ReadDir returns the next n entries of a directory, or io.EOF if there are no more. With n <= 0 it returns all that
// are left, and no io.EOF. The entries are not sorted. An entry that exists throughout the listing is returned exactly
// once.
func (f *File) ReadDir(n int) ([]fs.DirEntry, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	entries := []fs.DirEntry{}
	err := f.call("readdir", func() error {
		if f.data != nil {
			return syscall.ENOTDIR
		}
		if f.listing == nil {
			f.listing = paging.Dir(f.c.ctx, f.c.files.ReadDir, f.inode, false)
		}
		for e, err := range f.listing.All() {
			if err != nil {
				return err
			}
			if entries = append(entries, &dirEntry{f.c, f.name, e.Name, fileMode(e.Type)}); len(entries) == n {
				break
			}
		}
		return nil
	})
	if err == nil && n > 0 && len(entries) == 0 {
		err = io.EOF
	}
	return entries, err
}

type dirEntry struct {
	c         *Client
	dir, name string
	typ       fs.FileMode
}

func (e *dirEntry) Name() string               { return e.name }
func (e *dirEntry) IsDir() bool                { return e.typ.IsDir() }
func (e *dirEntry) Type() fs.FileMode          { return e.typ }
func (e *dirEntry) Info() (fs.FileInfo, error) { return e.c.Lstat(e.dir + "/" + e.name) }
func (e *dirEntry) String() string             { return fs.FormatDirEntry(e) }
