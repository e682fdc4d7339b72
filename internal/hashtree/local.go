package hashtree

import (
	"context"
	"io/fs"
	"os"
	"syscall"

	"rfs/internal/door"
	"rfs/internal/merkle"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// local is a tree of which no hash is recorded: it is on another file system or in a snapshot, the mount or the cluster is older, or the mount cannot
// tell who asks.
type local struct {
	top    string
	reader *merkle.Reader
}

func (l local) path(at Path) string { return Location{Path: l.top}.Below(at).Path }

func (l local) stat(_ context.Context, at Path) (Entry, error) {
	stat := os.Lstat
	if len(at) == 0 {
		stat = os.Stat
	}
	info, err := stat(l.path(at))
	if err != nil {
		return Entry{}, err
	}
	return localEntry(l.path(at), info)
}

func localEntry(name string, info fs.FileInfo) (Entry, error) {
	st := info.Sys().(*syscall.Stat_t)
	e := Entry{Inode: st.Ino, Size: st.Size, Ctime: st.Ctim.Nano()}
	e.Name, e.Mode, e.Mtime, e.UID, e.GID = info.Name(), st.Mode, access.Nano(st.Mtim), st.Uid, st.Gid
	switch e.Kind() {
	case attr.TypeFile, attr.TypeDir:
	case attr.TypeLink:
		target, err := os.Readlink(name)
		e.Sum = merkle.Link([]byte(target))
		return e, err
	default:
		e.Sum = merkle.Link(nil)
	}
	return e, nil
}

// open does not wait for a pipe that has taken the place of a file.
func (l local) open(at Path, flags int) (*os.File, error) {
	if len(at) > 0 {
		flags |= syscall.O_NOFOLLOW
	}
	return os.OpenFile(l.path(at), flags|os.O_RDONLY|syscall.O_NONBLOCK, 0)
}

func (l local) list(_ context.Context, dir Path) ([]Entry, error) {
	d, err := l.open(dir, syscall.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	itself, err := d.Stat()
	if err != nil {
		return nil, err
	}
	infos, err := d.Readdir(0)
	all := make([]Entry, len(infos))
	for i := 0; i < len(infos) && err == nil; i++ {
		all[i], err = localEntry(d.Name()+"/"+infos[i].Name(), infos[i])
		all[i].Mounted = infos[i].IsDir() && infos[i].Sys().(*syscall.Stat_t).Dev != itself.Sys().(*syscall.Stat_t).Dev
	}
	return all, err
}

func (l local) leaves(ctx context.Context, dir Path, files []*Entry, span int) ([]door.Leaves, int64, error) {
	f, err := l.open(dir.With(files[0].Name), 0)
	if err != nil {
		return nil, 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return nil, 0, err
	} else if !info.Mode().IsRegular() {
		return nil, 0, merkle.ErrChanged
	}
	off, end, leaves := merkle.Span(info.Size(), span)
	x := door.Leaves{Size: info.Size(), Sums: make([]merkle.Sum, leaves)}
	read, err := l.reader.Fill(ctx, x.Sums, off, end, func(_ context.Context, p []byte, off int64) (int, error) { return f.ReadAt(p, off) })
	if err != nil {
		return nil, read, err
	}
	return []door.Leaves{x}, read, nil
}

func (local) seal(context.Context, Path) error { return nil }
func (local) close()                           {}
