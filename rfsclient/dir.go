package rfsclient

import (
	"io"
	"io/fs"
	"syscall"

	"rfs/raftmeta/attr"
)

// A listing is how far ReadDir has come in a directory.
type listing struct {
	fetched []attr.DirEntry // and not yet returned
	cookie  uint64          // of the last entry returned
	last    bool            // nothing is left to fetch
}

// ReadDir returns the next n entries of a directory, or io.EOF if there are no more. With n <= 0 it returns all that are
// left, and no io.EOF. The entries are not sorted. One that exists all the while is returned exactly once.
func (f *File) ReadDir(n int) ([]fs.DirEntry, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	entries, l := []fs.DirEntry{}, &f.listing
	err := f.call("readdir", func() error {
		if f.data != nil {
			return syscall.ENOTDIR
		}
		for n <= 0 || len(entries) < n {
			if len(l.fetched) > 0 {
				e := &l.fetched[0]
				entries = append(entries, &dirEntry{f.c, f.name, e.Name, fileMode(e.Type)})
				l.fetched, l.cookie = l.fetched[1:], e.Cookie
				continue
			}
			if l.last {
				break
			}
			fetched, last, err := f.c.files.ReadDir(f.c.ctx, f.inode, l.cookie, 0, false)
			if err != nil {
				return err
			}
			l.fetched, l.last = fetched, last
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
