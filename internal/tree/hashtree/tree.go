// Package hashtree hashes and compares the trees of files that a user names (package merkle has the definition).
//
// A Tree on rfs uses the recorded hashes, and lets its access.Anchor compute and record the missing ones. Any other
// Tree lists its names through an access.Volume, and reads all bytes.
package hashtree

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"sync/atomic"

	"rfs/internal/base/parallel"
	"rfs/internal/tree/access"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/recorder"
	"rfs/raftmeta/attr"
)

// An Entry is a name in a directory. Its hash may be unknown.
type Entry struct {
	recorder.Entry
	Inode       uint64 // files are read in this order
	Size, Ctime int64
	Writers     bool   // the file is open for writing, so its size may be out of date
	Mounted     bool   // the entry is a directory on a different file system than its parent
	Err         error  // why a file could not be hashed
	Hints       *Hints // may be nil
}

// Hints let a file be hashed with fewer reads.
type Hints struct {
	Like uint64        // the inode that the file may be a clone of
	Seen recorder.Seen // leaves that the caller has computed: see Tree.Stamp; used only in a Cluster
}

func (e *Entry) hints() Hints { return *cmp.Or(e.Hints, new(Hints)) }

// Kind returns the type bits of the mode.
func (e *Entry) Kind() uint32 { return e.Mode & attr.TypeMask }

// IsDir reports whether there is an entry, and it is a directory.
func (e *Entry) IsDir() bool { return e != nil && e.Kind() == attr.TypeDir }

// IsFile reports whether there is an entry, and it is a regular file.
func (e *Entry) IsFile() bool { return e != nil && e.Kind() == attr.TypeFile }

// A Path leads from the top of a tree to a name.
type Path = access.Path

// Counts is the work that a Tree has done.
type Counts struct {
	Names int64 `json:"names"`      // names listed
	Read  int64 `json:"bytes_read"` // bytes read by this process or by the mount
}

// Options configure a Tree.
type Options struct {
	// Jobs is how many requests are under way at once, and how many leaves this process hashes at once. It must be at
	// least 1.
	Jobs int
	// Progress is called, from any goroutine, with the work since its last call. May be nil.
	Progress func(Counts)
	// Skip reports whether listings leave a name out. May be nil.
	Skip func(at Path, isDir bool) bool
	// WithMounts reads a local tree through the kernel, since recorded hashes know nothing of the mounts inside it.
	WithMounts bool
	// Pace sets merkle.Reader.Pace. It applies only to a tree in a Cluster.
	Pace func(ctx context.Context, bytes int64)
}

// A Tree is a file, or a directory with everything below it. It is safe for concurrent use. Its methods fail with an
// *fs.PathError or with the context's error.
type Tree struct {
	// Top is the entry of the tree itself, without a name.
	Top Entry
	// Records is true if the tree's hashes are recorded, so that the next run need not read the files again.
	Records bool
	access.Location

	anchor  access.Anchor // nil where this process reads the files through the kernel
	reader  *merkle.Reader
	shown   func(dir Path) []Entry // see Showing
	absent  bool                   // see Empty
	options Options
	spare   parallel.Spare
	work    *work
}

type work struct{ names, read atomic.Int64 }

// Open returns the tree at a location. It follows a symbolic link at the path's end.
func Open(ctx context.Context, at access.Location, o Options) (*Tree, error) {
	t := &Tree{Location: at, reader: merkle.NewReader(o.Jobs), options: o, spare: make(parallel.Spare, o.Jobs-1), work: new(work)}
	if at.Cluster != nil {
		t.reader.Pace = o.Pace
	}
	var err error
	if !o.WithMounts {
		if t.anchor, t.Records, err = access.OpenAnchor(ctx, at, t.reader); err != nil {
			return nil, t.failed(nil, err)
		}
	}
	// Reject special files such as /dev/stdin, whose hash would not depend on their content.
	if t.Top, err = t.Stat(ctx, nil); err == nil && !t.Top.IsFile() && !t.Top.IsDir() {
		err = t.failed(nil, errors.New("it is neither a regular file nor a directory"))
	}
	if err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// Close ends the use of the tree.
func (t *Tree) Close() {
	if t.anchor != nil {
		t.anchor.Close()
	}
}

// Stat returns the entry at a path.
func (t *Tree) Stat(ctx context.Context, at Path) (Entry, error) {
	e, err := t.stat(ctx, at)
	if e.Name = ""; len(at) > 0 {
		e.Name = at[len(at)-1]
	}
	return e, t.failed(at, err)
}

// List returns the entries of a directory in the order of their names.
func (t *Tree) List(ctx context.Context, dir Path) ([]Entry, error) {
	all, err := t.list(ctx, dir)
	if t.shown == nil {
		t.count(Counts{Names: int64(len(all))})
	}
	if skip := t.options.Skip; skip != nil {
		all = slices.DeleteFunc(all, func(e Entry) bool { return skip(dir.With(e.Name), e.IsDir()) })
	}
	slices.SortFunc(all, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return all, t.failed(dir, err)
}

// Showing returns a view of t whose directory listings come from list. The view is valid until t is closed.
func (t *Tree) Showing(list func(dir Path) []Entry) *Tree {
	other := *t
	other.shown, other.Top.Sum = list, merkle.Sum{}
	return &other
}

// Empty returns an empty tree, which stands in for a directory that does not exist yet.
func Empty(at access.Location) *Tree {
	t := &Tree{Location: at, absent: true, work: new(work)}
	t.Top.Mode = attr.TypeDir
	return t
}

// Counts returns the work so far.
func (t *Tree) Counts() Counts { return Counts{t.work.names.Load(), t.work.read.Load()} }

func (t *Tree) count(c Counts) {
	t.work.names.Add(c.Names)
	t.work.read.Add(c.Read)
	if t.options.Progress != nil {
		t.options.Progress(c)
	}
}

// failed adds the path to an error, as the user would write it. It returns nil for nil.
func (t *Tree) failed(at Path, err error) error {
	if err == nil {
		return nil
	}
	if inner, ok := errors.AsType[*fs.PathError](err); ok {
		err = inner.Err
	}
	return &fs.PathError{Op: "read", Path: t.Below(at).String(), Err: err}
}
