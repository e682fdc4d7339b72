package rfsclient

import "io/fs"

// FS returns the whole file system as an fs.FS, for reading. It is also an fs.StatFS and an fs.ReadLinkFS, and its
// files are of type *File. Names have no leading slash there, and must be valid UTF-8 (fs.ValidPath).
//
// fs.Sub of it is no boundary: a symbolic link can lead out of the directory, as with os.DirFS.
func (c *Client) FS() fs.FS { return ioFS{c} }

type ioFS struct{ c *Client }

func (s ioFS) Open(name string) (fs.File, error) {
	f, err := ifValid("open", name, s.c.Open)
	if err != nil {
		return nil, err // avoid returning a typed nil
	}
	return f, nil
}

func (s ioFS) Stat(name string) (fs.FileInfo, error)  { return ifValid("stat", name, s.c.Stat) }
func (s ioFS) Lstat(name string) (fs.FileInfo, error) { return ifValid("lstat", name, s.c.Lstat) }
func (s ioFS) ReadLink(name string) (string, error)   { return ifValid("readlink", name, s.c.Readlink) }

// ifValid calls f if package io/fs allows the name.
func ifValid[T any](op, name string, f func(string) (T, error)) (none T, err error) {
	if !fs.ValidPath(name) {
		return none, pathError(op, name, fs.ErrInvalid)
	}
	return f(name)
}
