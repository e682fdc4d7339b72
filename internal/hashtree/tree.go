// Package hashtree hashes and compares the trees of files that a user names (package merkle has the definition).
//
//	rfs hash, diff, sync -> Tree -> local     reads all bytes through the kernel
//	                             -> mounted   takes the hashes that are recorded, and has the mount compute and record the others (package recorder)
//	                             -> remote    does the same with a client of its own, which needs the cluster's key
package hashtree

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"rfs/internal/door"
	"rfs/internal/merkle"
	"rfs/internal/parallel"
	"rfs/internal/recorder"
	"rfs/raftmeta/attr"
)

// An Entry is a name in a directory. Its hash may be unknown.
type Entry struct {
	recorder.Entry
	Inode       uint64 // files are read in this order
	Size, Ctime int64
	Writers     bool   // its size may be another
	Mounted     bool   // it is a directory on another file system than the one above
	Err         error  // why a file could not be hashed
	Hints       *Hints // may be nil
}

// Hints spare reads when a file is hashed.
type Hints struct {
	Like uint64        // the inode that the file may be a clone of
	Seen recorder.Seen // Tree.Stamp sets its stamp. Only a tree in a Cluster takes it
}

func (e *Entry) hints() Hints { return *cmp.Or(e.Hints, new(Hints)) }

// Kind returns the type bits of the mode.
func (e *Entry) Kind() uint32 { return e.Mode & attr.TypeMask }

// IsDir reports whether there is an entry, and it is a directory.
func (e *Entry) IsDir() bool { return e != nil && e.Kind() == attr.TypeDir }

// IsFile reports whether there is an entry, and it is a regular file.
func (e *Entry) IsFile() bool { return e != nil && e.Kind() == attr.TypeFile }

// A Path leads from the top of a tree to a name.
type Path []string

// With returns the path of a name in the directory p. The top has no name.
func (p Path) With(name string) Path {
	if name == "" {
		return p
	}
	return append(slices.Clip(p), name)
}

// String returns the names with slashes between them, or "." for the top.
func (p Path) String() string {
	if len(p) == 0 {
		return "."
	}
	return strings.Join(p, "/")
}

// A source reads a tree. It follows no symbolic link below the top. Several goroutines may call at once.
type source interface {
	stat(ctx context.Context, at Path) (Entry, error)
	list(ctx context.Context, dir Path) ([]Entry, error)
	// leaves hashes one span of some files in a directory, as door.Place.HashLeaves does.
	leaves(ctx context.Context, dir Path, files []*Entry, span int) (all []door.Leaves, read int64, err error)
	// seal is called for a directory, or a file with several spans, when all its parts are hashed.
	seal(ctx context.Context, at Path) error
	close()
}

// Counts is the work that a Tree has done.
type Counts struct {
	Names int64 `json:"names"`      // that were listed
	Read  int64 `json:"bytes_read"` // by this process or by the mount
}

// Options are those of a Tree.
type Options struct {
	// Jobs is how many requests are under way at once, and how many leaves this process hashes at once. It must be at least 1.
	Jobs int
	// Progress is called, from any goroutine, with the work since its last call. May be nil.
	Progress func(Counts)
	// Skip reports whether listings leave a name out. May be nil.
	Skip func(at Path, isDir bool) bool
	// Pace is that of merkle.Reader, for a tree in a Cluster.
	Pace func(ctx context.Context, bytes int64)
}

// A Location is a path in a cluster, or a local one if there is no cluster.
type Location struct {
	Cluster *Cluster
	Path    string
}

// String returns the location as users write it.
func (l Location) String() string {
	if l.Cluster == nil {
		return l.Path
	}
	return l.Cluster.Name + ":" + l.Path
}

// Below returns the location of a path below l. It does not clean l: a ".." there may follow a symbolic link.
func (l Location) Below(at Path) Location {
	if len(at) > 0 && !strings.HasSuffix(l.Path, "/") {
		l.Path += "/"
	}
	return Location{l.Cluster, l.Path + filepath.Join(at...)}
}

// A Tree is a file, or a directory with all below it. Its methods may be called from any goroutine. Their errors are *fs.PathError, or that of ctx.
type Tree struct {
	// Top is the entry of the tree itself, without a name.
	Top Entry
	// Records says that hashes are recorded there, so that the next run need not read the files again.
	Records bool
	Location

	source
	options Options
	spare   parallel.Spare
	work    *work
}

type work struct{ names, read atomic.Int64 }

// Open returns the tree at a location. It follows a symbolic link at the path's end.
func Open(ctx context.Context, at Location, o Options) (*Tree, error) {
	t := &Tree{Location: at, Records: true, options: o, spare: make(parallel.Spare, o.Jobs-1), work: new(work)}
	var err error
	if at.Cluster != nil {
		t.source, t.Records, err = openRemote(ctx, at, o)
	} else if t.source, err = openMounted(at.Path); err != nil {
		t.source, t.Records, err = local{at.Path, merkle.NewReader(o.Jobs)}, false, nil
	}
	if err != nil {
		return nil, t.failed(nil, err)
	}
	if t.Top, err = t.Stat(ctx, nil); err == nil && !t.Top.IsFile() && !t.Top.IsDir() { // the hash of /dev/stdin would say nothing of its bytes
		err = t.failed(nil, errors.New("it is neither a regular file nor a directory"))
	}
	if err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// Close ends the use of the tree.
func (t *Tree) Close() { t.close() }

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
	if _, shown := t.source.(shown); !shown {
		t.count(Counts{Names: int64(len(all))})
	}
	if skip := t.options.Skip; skip != nil {
		all = slices.DeleteFunc(all, func(e Entry) bool { return skip(dir.With(e.Name), e.IsDir()) })
	}
	slices.SortFunc(all, func(a, b Entry) int { return strings.Compare(a.Name, b.Name) })
	return all, t.failed(dir, err)
}

// Showing returns a tree that has the files of t, and takes its listings from a function. It is open for as long as t is.
func (t *Tree) Showing(list func(dir Path) []Entry) *Tree {
	other := *t
	other.source, other.Top.Sum = shown{t.source, list}, merkle.Sum{}
	return &other
}

// Empty returns a directory without names, in the place of one that is still to be made.
func Empty(at Location) *Tree {
	t := &Tree{Location: at, source: empty{}, work: new(work)}
	t.Top.Mode = attr.TypeDir
	return t
}

type empty struct{ local }

func (empty) stat(context.Context, Path) (Entry, error)   { return Entry{}, fs.ErrNotExist }
func (empty) list(context.Context, Path) ([]Entry, error) { return nil, nil }

type shown struct {
	source
	entries func(Path) []Entry
}

func (s shown) list(_ context.Context, dir Path) ([]Entry, error) { return s.entries(dir), nil }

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
