package hashtree

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"syscall"

	"rfs/internal/door"
	"rfs/internal/merkle"
	"rfs/raftmeta/attr"
)

// local is a tree of which no hash is recorded.
type local struct {
	top    string
	reader *merkle.Reader
}

func openLocal(name string, jobs int) (source, entry, error) {
	info, err := os.Stat(name)
	if err != nil {
		return nil, entry{}, err
	}
	top, err := localEntry(name, info)
	if top.Name = ""; err == nil && top.Sum.Known() {
		err = errNoFile
	}
	return local{name, merkle.NewReader(jobs)}, top, err
}

// errNoFile refuses a top whose hash would say nothing of its bytes, such as /dev/stdin.
var errNoFile = errors.New("it is neither a regular file nor a directory")

func localEntry(name string, info fs.FileInfo) (entry, error) {
	st := info.Sys().(*syscall.Stat_t)
	e := entry{Entry: merkle.Entry{Name: info.Name(), Mode: st.Mode}, inode: st.Ino, size: st.Size}
	switch e.kind() {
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
func (l local) open(at path, flags int) (*os.File, error) {
	if len(at) > 0 {
		flags |= syscall.O_NOFOLLOW
	}
	return os.OpenFile(join(l.top, at), flags|os.O_RDONLY|syscall.O_NONBLOCK, 0)
}

func (l local) list(dir path) ([]entry, error) {
	d, err := l.open(dir, syscall.O_DIRECTORY)
	if err != nil {
		return nil, err
	}
	defer d.Close()
	infos, err := d.Readdir(0)
	all := make([]entry, len(infos))
	for i := 0; i < len(infos) && err == nil; i++ {
		all[i], err = localEntry(d.Name()+"/"+infos[i].Name(), infos[i])
	}
	return all, err
}

func (l local) leaves(ctx context.Context, dir path, names []string, span int) ([]door.Leaves, int64, error) {
	f, err := l.open(dir.with(names[0]), 0)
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
	return []door.Leaves{x}, read, err
}

func (local) seal(path) error { return nil }
func (local) close()          {}
