package cluster

import (
	"bytes"
	"errors"
	"maps"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/subtree"
	"rfs/mount/mounttest"
)

// shareAged takes snapshots and clones of all that the earlier releases have stored. Then it changes both the files and their clones, and reads all three.
func (m *machines) shareAged(a *aged, s *secondAged) {
	t, was := m.t, maps.Clone(s.files)
	for name, b := range a.files {
		was["aged/"+name] = b
	}
	accounts := []string{"second/", "jobs/aged/", ""}
	for _, dir := range accounts {
		top := &subtree.Scope{Service: m.Meta, Dir: m.inodeOf(dir), IsDir: true}
		_, err := top.CreateSnapshot(t.Context(), "aged")
		mounttest.Check(t, err)
		defer func() { mounttest.Check(t, top.RemoveSnapshot(t.Context(), "aged")) }()
	}
	is := map[string][]byte{}
	for name, b := range was {
		dir := accounts[slices.IndexFunc(accounts, func(dir string) bool { return strings.HasPrefix(name, dir) })]
		is[dir+".snapshots/aged/"+name[len(dir):]] = b
		m.clone(name, "clones/"+name, len(b))
	}
	for name, b := range was { // the names of one file make the same change
		is[name], is["clones/"+name] = m.overwrite(name, b, len(b)/2), m.overwrite("clones/"+name, b, len(b)/3)
	}
	m.exchange(os.Getenv("RFS_BIN"), "client") // it has nothing cached
	for name, want := range is {
		if b, err := os.ReadFile(mounted(name)); err != nil || !bytes.Equal(b, want) {
			t.Errorf("%s: %d bytes, %v; not the %d that were stored", name, len(b), err, len(want))
		}
	}
	run(t, ".", "rfs", "fsck")
	for name := range s.files {
		s.files[name] = is[name]
	}
	mounttest.Check(t, os.RemoveAll(mounted("clones")))
}

func (m *machines) inodeOf(name string) rfs.InodeID {
	var st unix.Stat_t
	mounttest.Check(m.t, unix.Stat(mounted(name), &st))
	return rfs.InodeID(st.Ino)
}

// clone copies a file by copy_file_range, which must share the bytes of one that is longer than a cell.
func (m *machines) clone(from, to string, size int) {
	t := m.t
	mounttest.Check(t, os.MkdirAll(mounted(path.Dir(to)), 0o755))
	src, err := os.Open(mounted(from))
	mounttest.Check(t, err)
	dst, err := os.Create(mounted(to))
	mounttest.Check(t, err)
	_, err = dst.ReadFrom(src)
	mounttest.Check(t, errors.Join(err, dst.Sync(), dst.Close(), src.Close()))
	if a, err := m.Meta.GetattrLazy(t.Context(), m.inodeOf(to)); err != nil || size > int(a.Layout.Cell) && a.Shared.Bytes == 0 {
		t.Errorf("%s shares nothing with %s: %+v, %v", to, from, a, err)
	}
}

// overwrite changes a file that has the bytes b, and returns what it then has.
func (m *machines) overwrite(name string, b []byte, off int) []byte {
	const change = "changed"
	f, err := os.OpenFile(mounted(name), os.O_WRONLY, 0)
	mounttest.Check(m.t, err)
	_, err = f.WriteAt([]byte(change), int64(off))
	mounttest.Check(m.t, errors.Join(err, f.Close()))
	return slices.Concat(b[:off], []byte(change), b[min(off+len(change), len(b)):])
}
