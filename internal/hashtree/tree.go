// Package hashtree hashes and compares the trees of files that a user names by local paths (package merkle has the definition).
//
//	rfs hash, rfs diff -> Tree -> local     reads all bytes through the kernel
//	                           -> mounted   takes the hashes that are recorded, and has the mount compute and record the others (package recorder)
package hashtree

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"rfs/internal/door"
	"rfs/internal/merkle"
	"rfs/raftmeta/attr"
)

// An entry is a name in a directory. Its hash may be unknown.
type entry struct {
	merkle.Entry
	inode   uint64 // files are read in this order
	size    int64
	writers bool // its size may be another
}

func (e *entry) kind() uint32 { return e.Mode & attr.TypeMask }

// A path leads from the top of a tree to a name.
type path []string

func (p path) with(name string) path {
	if name == "" { // the top has no name
		return p
	}
	return append(slices.Clip(p), name)
}

// A source reads a tree. It follows no symbolic link below the top. Several goroutines may call at once.
type source interface {
	list(dir path) ([]entry, error)
	// leaves hashes one span of some files in a directory, as door.Place.HashLeaves does.
	leaves(ctx context.Context, dir path, names []string, span int) (all []door.Leaves, read int64, err error)
	// seal is called for a directory, or a file with several spans, when all its parts are hashed.
	seal(at path) error
	close()
}

// Counts is the work that a Tree has done.
type Counts struct {
	Names int64 `json:"names"`      // that were listed
	Read  int64 `json:"bytes_read"` // by this process or by the mount
}

// Options are those of a Tree.
type Options struct {
	// Jobs is how many requests are under way at once, and how many leaves of local files are hashed at once. It must be at least 1.
	Jobs int
	// Progress is called, from any goroutine, with the work since its last call. May be nil.
	Progress func(Counts)
}

// A Tree is a file, or a directory with all below it.
type Tree struct {
	source
	name        string // as the user gave it
	top         entry
	progress    func(Counts)
	helpers     chan struct{} // bounds the goroutines besides the caller's
	names, read atomic.Int64
}

// Open returns the tree at a local path. It follows a symbolic link at the path's end.
func Open(name string, o Options) (*Tree, error) {
	t := &Tree{name: name, progress: o.Progress, helpers: make(chan struct{}, o.Jobs-1)}
	var err error
	if t.source, t.top, err = openMounted(name); errors.Is(err, errNotRecorded) {
		t.source, t.top, err = openLocal(name, o.Jobs)
	}
	if err != nil {
		return nil, t.failed(nil, err)
	}
	return t, nil
}

// Close ends the use of the tree.
func (t *Tree) Close() { t.close() }

// Counts returns the work so far.
func (t *Tree) Counts() Counts { return Counts{t.names.Load(), t.read.Load()} }

func (t *Tree) count(c Counts) {
	t.names.Add(c.Names)
	t.read.Add(c.Read)
	if t.progress != nil {
		t.progress(c)
	}
}

// failed adds the path to an error, as the user would write it. It returns nil for nil.
func (t *Tree) failed(at path, err error) error {
	if err == nil {
		return nil
	}
	if inner, ok := errors.AsType[*fs.PathError](err); ok {
		err = inner.Err
	}
	return &fs.PathError{Op: "read", Path: join(t.name, at), Err: err}
}

// join does not clean the top: a ".." there may follow a symbolic link.
func join(top string, at path) string {
	if len(at) > 0 && top[len(top)-1] != '/' {
		top += "/"
	}
	return top + filepath.Join(at...)
}

// each calls do for the numbers below n, on other goroutines as far as there are any to spare. It begins no call after the first error, and returns that.
func (t *Tree) each(ctx context.Context, n int, do func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var next atomic.Int64
	var wg sync.WaitGroup
	var work func()
	work = func() {
		for i := next.Add(1); i <= int64(n) && ctx.Err() == nil; i = next.Add(1) {
			if i < int64(n) && t.takeHelper() {
				wg.Go(func() { work(); <-t.helpers })
			}
			if err := do(ctx, int(i-1)); err != nil {
				fail(err)
			}
		}
	}
	work()
	wg.Wait()
	return context.Cause(ctx)
}

func (t *Tree) takeHelper() bool {
	select {
	case t.helpers <- struct{}{}:
		return true
	default:
		return false
	}
}
