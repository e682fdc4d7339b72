// Package reach finds the files that a program can read through a local path, for the commands that fill caches. It
// follows symbolic links, because a model's directory often contains only links. The walk runs in the user's process,
// so that the kernel resolves each link with that user's mounts and permissions.
//
// Each file is visited once, however many names and links it has. The walk stays on the file system of its path.
package reach

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs/internal/base/syscalls"
)

// The reasons for which a name is left out although nothing has failed.
var (
	errElsewhere = errors.New("it leads to another file system")
	errAbove     = errors.New("it leads to a directory above the path")
	errSpecial   = errors.New("it is neither a file nor a directory")
)

var errDangling = errors.New("the symbolic link leads to nothing")

// Harmless reports whether a name was left out because it has no bytes for the cache, such as a link to /usr/bin.
func Harmless(err error) bool {
	return errors.Is(err, errElsewhere) || errors.Is(err, errAbove) || errors.Is(err, errSpecial)
}

// An Entry is a regular file or a directory.
type Entry struct {
	Name  string // the path by which the walk reached it
	Path  string // without symbolic links
	Inode uint64
	Size  int64
	IsDir bool
	// Linked says that Name is a symbolic link below the top.
	Linked bool
}

// MayRead returns an error unless the process may read the entry.
func (e *Entry) MayRead() error {
	return syscalls.Again(func() error { return unix.Faccessat(unix.AT_FDCWD, e.Path, unix.R_OK, unix.AT_EACCESS) })
}

// A Walker visits each file only once, even across several calls of Walk.
type Walker struct {
	// Visit is called for each entry, for a directory before its contents. If it returns an error, the entry is left
	// out and the error is passed to Skip.
	Visit func(Entry) error
	// Skip is called for each name that is left out.
	Skip func(name string, why error)

	seen  map[fileID]bool
	above map[fileID]bool // the top's ancestors; following a link to one would pull in unrelated files
	dev   uint64
}

type fileID struct{ dev, ino uint64 }

func idOf(info fs.FileInfo) fileID {
	st := info.Sys().(*syscall.Stat_t)
	return fileID{st.Dev, st.Ino}
}

// Walk visits what is at and below a path, in the order of the names, until ctx ends.
func (w *Walker) Walk(ctx context.Context, top string) {
	path, info, err := follow(top)
	if err == nil {
		if w.dev, w.above = idOf(info).dev, above(path); w.seen == nil {
			w.seen = map[fileID]bool{}
		}
		err = w.enter(ctx, Entry{Name: top, Path: path}, info)
	}
	w.report(top, err)
}

// follow resolves a path. It calls stat first, so that the kernel can refuse to follow a link.
func follow(name string) (path string, info fs.FileInfo, err error) {
	if info, err = os.Stat(name); err == nil {
		path, err = filepath.EvalSymlinks(name)
	}
	return path, info, err
}

// above returns the directories above a path.
func above(path string) map[fileID]bool {
	all := map[fileID]bool{}
	for {
		path = filepath.Join(path, "..")
		info, err := os.Stat(path)
		if err != nil || all[idOf(info)] {
			return all
		}
		all[idOf(info)] = true
	}
}

func (w *Walker) report(name string, err error) {
	if inPath, ok := errors.AsType[*fs.PathError](err); ok {
		err = inPath.Err
	}
	if err != nil {
		w.Skip(name, err)
	}
}

func (w *Walker) enter(ctx context.Context, e Entry, info fs.FileInfo) error {
	id := idOf(info)
	switch {
	case id.dev != w.dev:
		return errElsewhere
	case !info.IsDir() && !info.Mode().IsRegular():
		return errSpecial
	case w.seen[id]:
		return nil
	case w.above[id] && e.Linked:
		return errAbove
	}
	e.Inode, e.Size, e.IsDir = id.ino, info.Size(), info.IsDir()
	err := w.Visit(e)
	if w.seen[id] = err == nil; err != nil || !e.IsDir {
		return err
	}
	entries, err := os.ReadDir(e.Path)
	for i := 0; i < len(entries) && ctx.Err() == nil; i++ {
		in := Entry{Name: filepath.Join(e.Name, entries[i].Name()), Path: filepath.Join(e.Path, entries[i].Name())}
		w.report(in.Name, w.step(ctx, in))
	}
	return err
}

// step enters an entry of a directory, or what it points to.
func (w *Walker) step(ctx context.Context, e Entry) error {
	info, err := os.Lstat(e.Path)
	if errors.Is(err, fs.ErrNotExist) { // it has just been removed
		return nil
	}
	if e.Linked = err == nil && info.Mode()&fs.ModeSymlink != 0; e.Linked {
		if e.Path, info, err = follow(e.Path); errors.Is(err, fs.ErrNotExist) {
			return errDangling
		}
	}
	if err != nil {
		return err
	}
	return w.enter(ctx, e, info)
}
