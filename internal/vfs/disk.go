package vfs

import (
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Disk is a simulated disk with a file system. For each file it keeps the current sectors, the sectors as of the last
// flush, and all writes in between. For each directory it keeps the current and the durable names.
//
// CrashClone returns the disk as it may be after a power failure (diskcrash.go). Errors, a
// full disk, bit rot and read-only mode can be injected (diskfaults.go).
type Disk struct {
	mu       sync.Mutex
	root     *node
	locks    map[string]bool
	rules    []*rule
	readOnly bool
	capacity int64 // 0 means unlimited
	used     int64 // bytes of sectors that are not zeros
	others   int64 // bytes occupied by Crowd
	boot     string
	onOp     func(Op, string)
	hung     chan struct{} // closed when the disk answers again; nil: it does not hang
}

type sector = *[SectorSize]byte

var zeroSector sector = new([SectorSize]byte)

// A node is a file or a directory. Sectors are never changed in place, so that
// clones share them.
type node struct {
	dir bool
	mod time.Time

	// Current and durable contents of a file. A missing sector is zeros.
	size, durableSize int64
	now, durable      map[int64]sector
	// Sectors and sizes written since the last flush, in order. A crash may leave any of
	// them in the place of the durable ones.
	pending      map[int64][]sector
	pendingSizes []int64
	// forgotten holds the sectors that a Sync failed to write. As on Linux, they stay in the page cache, marked clean.
	// The older durable bytes show only in reads with O_DIRECT, or after a crash.
	forgotten map[int64]bool
	// bad are the sectors that cannot be read, with their errors.
	bad map[int64]syscall.Errno

	// Current and durable names of a directory, and the changes in between, in order. A
	// crash keeps a prefix of the changes, as on file systems that journal names. If it
	// kept any subset, it could lose a file that got a new name before the old one was removed.
	names, durableNames map[string]*node
	journal             []nameChange
}

// A nameChange is an atomic change to a directory. It points the name set at n, or removes that name if n is nil. It
// also removes the name gone, unless gone is empty.
type nameChange struct {
	set  string
	n    *node
	gone string
}

func (c nameChange) apply(names map[string]*node) {
	names[c.set] = c.n
	if c.n == nil {
		delete(names, c.set)
	}
	delete(names, c.gone)
}

// change applies a change to the names of a directory, and adds it to the journal.
func (n *node) change(c nameChange) {
	c.apply(n.names)
	n.journal = append(n.journal, c)
}

func newFile() *node {
	return &node{
		now: map[int64]sector{}, durable: map[int64]sector{}, pending: map[int64][]sector{}, forgotten: map[int64]bool{}, mod: time.Now(),
	}
}

func newDir() *node {
	return &node{dir: true, names: map[string]*node{}, durableNames: map[string]*node{}, mod: time.Now()}
}

// NewDisk returns an empty disk. A capacity of 0 means unlimited.
func NewDisk(capacity int64) *Disk {
	return &Disk{root: newDir(), locks: map[string]bool{}, capacity: capacity, boot: "boot 1"}
}

// walk returns the directory that holds name, and name's last element.
func (d *Disk) walk(op, name string) (*node, string, error) {
	name = strings.Trim(path.Clean("/"+name), "/")
	dir := d.root
	for {
		first, rest, more := strings.Cut(name, "/")
		if !more {
			return dir, first, nil
		}
		if dir = dir.names[first]; dir == nil {
			return nil, "", &os.PathError{Op: op, Path: name, Err: syscall.ENOENT}
		}
		if !dir.dir {
			return nil, "", &os.PathError{Op: op, Path: name, Err: syscall.ENOTDIR}
		}
		name = rest
	}
}

func (d *Disk) find(op, name string) (*node, error) {
	dir, last, err := d.walk(op, name)
	if err != nil {
		return nil, err
	}
	if last == "" {
		return dir, nil
	}
	if n := dir.names[last]; n != nil {
		return n, nil
	}
	return nil, &os.PathError{Op: op, Path: name, Err: syscall.ENOENT}
}

func (d *Disk) file(op, name string) (*node, error) {
	n, err := d.find(op, name)
	if err == nil && n.dir {
		return nil, &os.PathError{Op: op, Path: name, Err: syscall.EISDIR}
	}
	return n, err
}

func (d *Disk) Create(name string) (File, error) {
	_, err := d.begin(OpCreate, name)
	defer d.mu.Unlock()
	if err != nil {
		return nil, err
	}
	dir, last, err := d.walk("create", name)
	if err != nil {
		return nil, err
	}
	n := dir.names[last]
	if n == nil {
		n = newFile()
		dir.change(nameChange{set: last, n: n})
	} else if n.dir {
		return nil, &os.PathError{Op: "create", Path: name, Err: syscall.EISDIR}
	} else {
		d.resize(n, 0)
	}
	return &diskFile{d: d, n: n, name: name, write: true}, nil
}

// Open implements FS. Direct behaves like ReadWrite, but checks alignment and does not see forgotten sectors.
func (d *Disk) Open(name string, m Mode) (File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.file("open", name)
	if err != nil {
		return nil, err
	}
	if d.readOnly && m != ReadOnly {
		return nil, &os.PathError{Op: "open", Path: name, Err: syscall.EROFS}
	}
	return &diskFile{d: d, n: n, name: name, write: m != ReadOnly, direct: m == Direct}, nil
}

// Mkdir implements FS. For simplicity, a new directory's own name is durable at once.
func (d *Disk) Mkdir(name string) error {
	_, err := d.begin(OpCreate, name)
	defer d.mu.Unlock()
	if err != nil {
		return err
	}
	dir := d.root
	for part := range strings.SplitSeq(strings.Trim(path.Clean("/"+name), "/"), "/") {
		n := dir.names[part]
		if part == "" {
			n = dir
		}
		if n == nil {
			n = newDir()
			dir.names[part], dir.durableNames[part] = n, n
		} else if !n.dir {
			return &os.PathError{Op: "mkdir", Path: name, Err: syscall.ENOTDIR}
		}
		dir = n
	}
	return nil
}

func (d *Disk) Remove(name string) error {
	_, err := d.begin(OpRemove, name)
	defer d.mu.Unlock()
	if err != nil {
		return err
	}
	dir, last, err := d.walk("remove", name)
	if err != nil {
		return err
	}
	n := dir.names[last]
	if n == nil {
		return &os.PathError{Op: "remove", Path: name, Err: syscall.ENOENT}
	}
	if len(n.names) > 0 {
		return &os.PathError{Op: "remove", Path: name, Err: syscall.ENOTEMPTY}
	}
	dir.change(nameChange{set: last})
	// This frees the space too early if the file has another hard link, but only Pebble's checkpoints create links.
	d.used -= int64(len(n.now)) * SectorSize
	return nil
}

func (d *Disk) Rename(oldname, newname string) error { return d.link(OpRename, oldname, newname) }

// Link gives a file one more name, for Pebble.
func (d *Disk) Link(oldname, newname string) error { return d.link(OpLink, oldname, newname) }

func (d *Disk) link(op Op, oldname, newname string) error {
	_, err := d.begin(op, newname)
	defer d.mu.Unlock()
	if err != nil {
		return err
	}
	from, old, err := d.walk("rename", oldname)
	if err != nil {
		return err
	}
	to, name, err := d.walk("rename", newname)
	if err != nil {
		return err
	}
	switch n, move := from.names[old], op == OpRename; {
	case n == nil:
		return &os.LinkError{Op: "rename", Old: oldname, New: newname, Err: syscall.ENOENT}
	case !move && to.names[name] != nil:
		return &os.LinkError{Op: "link", Old: oldname, New: newname, Err: syscall.EEXIST}
	case move && from == to && old == name:
	case !move:
		to.change(nameChange{set: name, n: n})
	case from == to:
		to.change(nameChange{set: name, n: n, gone: old})
	default:
		to.change(nameChange{set: name, n: n})
		from.change(nameChange{set: old})
	}
	return nil
}

func (d *Disk) List(dir string) ([]string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.find("list", dir)
	if err != nil {
		return nil, err
	}
	if !n.dir {
		return nil, &os.PathError{Op: "list", Path: dir, Err: syscall.ENOTDIR}
	}
	return slices.Sorted(maps.Keys(n.names)), nil
}

func (d *Disk) Stat(name string) (os.FileInfo, error) { return d.stat(name) }

func (d *Disk) stat(name string) (vfs.FileInfo, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.find("stat", name)
	if err != nil {
		return nil, err
	}
	return info{name: path.Base(name), size: n.size, dir: n.dir, mod: n.mod}, nil
}

type info struct {
	name string
	size int64
	dir  bool
	mod  time.Time
}

func (i info) Name() string           { return i.name }
func (i info) Size() int64            { return i.size }
func (i info) ModTime() time.Time     { return i.mod }
func (i info) IsDir() bool            { return i.dir }
func (i info) DeviceID() vfs.DeviceID { return vfs.DeviceID{} }
func (i info) Sys() any               { return nil }
func (i info) Mode() fs.FileMode {
	if i.dir {
		return fs.ModeDir | 0o750
	}
	return 0o640
}

func (d *Disk) SyncDir(dir string) error {
	_, err := d.begin(OpSync, dir)
	defer d.mu.Unlock()
	if err != nil {
		return err
	}
	n, err := d.find("sync", dir)
	if err != nil {
		return err
	}
	n.durableNames, n.journal = maps.Clone(n.names), nil
	return nil
}

// syncName makes the name of a file durable when Pebble syncs the file. POSIX does not
// promise that, but ext4, XFS and btrfs do it, and Pebble relies on it: its marker
// names a manifest whose directory is not synced yet.
func (d *Disk) syncName(name string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if dir, last, err := d.walk("sync", name); err == nil && dir.names[last] != nil {
		dir.durableNames[last] = dir.names[last]
		dir.journal = slices.DeleteFunc(dir.journal, func(c nameChange) bool { return c.set == last && c.gone == "" })
	}
}

func (d *Disk) Lock(name string) (io.Closer, error) {
	if _, err := d.Stat(name); err != nil {
		if _, err := d.Create(name); err != nil {
			return nil, err
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.readOnly {
		return nil, &os.PathError{Op: "lock", Path: name, Err: syscall.EROFS}
	}
	if d.locks[name] {
		return nil, &os.PathError{Op: "lock", Path: name, Err: syscall.EWOULDBLOCK}
	}
	d.locks[name] = true
	return &diskLock{d: d, name: name}, nil
}

type diskLock struct {
	d    *Disk
	name string
	once sync.Once
}

func (l *diskLock) Close() error {
	l.once.Do(func() {
		l.d.mu.Lock()
		defer l.d.mu.Unlock()
		delete(l.d.locks, l.name)
	})
	return nil
}

func (d *Disk) Usage(string) (Usage, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return Usage{Total: d.size(), Avail: max(d.size()-d.used-d.others, 0), Sparse: true}, nil
}

func (d *Disk) BootID() string { return d.boot }

func (d *Disk) Pebble() vfs.FS { return pebbleFS{d} }
