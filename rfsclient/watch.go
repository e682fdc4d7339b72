package rfsclient

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
)

var (
	// ErrBehind means that a Watcher has fallen so far behind that the cluster has discarded its next changes. The
	// program should start a new watch, and then read the tree again.
	ErrBehind = subtree.ErrBehind
	// ErrRemoved is the error of a Watcher whose directory was removed.
	ErrRemoved = subtree.ErrGone
)

// An Op is a kind of change. Its number is that of inotify(7).
type Op uint32

// The kinds of changes. A file that a rename replaces gets no Delete.
const (
	Create     Op = unix.IN_CREATE
	Modify     Op = unix.IN_MODIFY // comes when the writer syncs or closes the file
	Attrib     Op = unix.IN_ATTRIB
	CloseWrite Op = unix.IN_CLOSE_WRITE
	MovedFrom  Op = unix.IN_MOVED_FROM
	MovedTo    Op = unix.IN_MOVED_TO
	Delete     Op = unix.IN_DELETE
)

// A Change is what a program on any node has done to a name.
type Change struct {
	Op    Op
	Path  string // the path at the time of the change; it starts with the name passed to Watch
	IsDir bool
	Inode uint64 // the same for both halves of a move
	Time  time.Time
	// Cursor can be passed as WatchOptions.Since to resume watching after this change.
	Cursor string
}

// WatchOptions says what a Watcher returns.
type WatchOptions struct {
	Recursive bool   // also watch all subdirectories
	Since     string // cursor to resume from; if empty, start with the next change
}

// A Watcher reads the changes of a directory or a file. It costs the cluster nothing while nobody calls Next, and
// needs no Close. One goroutine may use it at a time.
type Watcher struct {
	c     *Client
	place *subtree.Scope
	from  *subtree.Watcher
}

// Watch begins to watch a directory or a file. It needs cluster version 4.
func (c *Client) Watch(name string, o WatchOptions) (*Watcher, error) {
	w := &Watcher{c: c}
	err := c.await(c.ctx, func(ctx context.Context) (err error) {
		if w.place, err = c.scopes()(ctx, name, true); err == nil {
			w.from, err = w.place.Watch(ctx, o.Recursive, o.Since)
		}
		return err
	})
	if err != nil {
		return nil, pathError("watch", name, err)
	}
	return w, nil
}

// Next waits for changes until ctx ends, and returns them in order. After an error, the next call resumes at the same
// position.
func (w *Watcher) Next(ctx context.Context) (all []Change, _ error) {
	err := w.c.await(ctx, func(ctx context.Context) error {
		changes, err := w.from.Next(ctx)
		for _, c := range changes {
			all = append(all, Change{Op(c.Kind &^ unix.IN_ISDIR), w.place.Name(c.Path), c.Kind&unix.IN_ISDIR != 0, uint64(c.Inode), c.Time, c.Cursor})
		}
		return err
	})
	return all, pathError("watch", w.place.Path, err)
}

// Cursor returns the cursor after all changes that Next has returned.
func (w *Watcher) Cursor() string { return w.from.Cursor() }

// Wait returns when a file or directory exists, and no program has it open for writing, or when ctx ends. Its
// directories need not exist yet. It follows symbolic links, and notices within about a second that a link or a
// directory on the way was replaced.
func (c *Client) Wait(ctx context.Context, name string) error {
	return pathError("wait", name, c.await(ctx, func(ctx context.Context) error { return c.scopes().Wait(ctx, name, c.linkTarget) }))
}

// linkTarget is a subtree.Readlink.
func (c *Client) linkTarget(ctx context.Context, path string) (string, error) {
	e, err := c.find(path, false)
	if err != nil || e.attr.Type() != attr.TypeLink {
		return "", err
	}
	return c.files.Readlink(ctx, e.attr.Inode)
}

func (c *Client) scopes() subtree.Opener {
	return subtree.ByNames(c.cluster.Meta, func(_ context.Context, path string, follow bool) (attr.Attr, error) {
		e, err := c.walk(path, follow)
		if err == nil && !e.exists() {
			err = rfs.ErrNotFound
		}
		return e.attr, err
	})
}

// await is like call, but also ends with the caller's context. Errors of that context and of the change stream are
// returned unchanged, because they have no errno.
func (c *Client) await(caller context.Context, f func(context.Context) error) error {
	ctx, cancel := context.WithCancel(c.ctx) // the caller's deadline would shorten each request
	defer cancel()
	defer context.AfterFunc(caller, cancel)()
	var own error
	err := c.call(func() error {
		err := f(ctx)
		if err != nil && caller.Err() != nil && c.ctx.Err() == nil {
			own = caller.Err()
		} else if errors.Is(err, ErrBehind) || errors.Is(err, ErrRemoved) || errors.Is(err, subtree.ErrCursor) {
			own = err
		}
		return err
	})
	if own != nil {
		return own
	}
	return err
}
