package subtree

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/tree/access"
	"rfs/raftmeta/metapb"
)

var (
	// ErrBehind means that the stream has already discarded changes after the cursor.
	ErrBehind = errors.New("changes are missing: the stream keeps the last 262 144 of its account, for 7 days after the last watch; watch anew, and then scan")
	// ErrGone means that the watched directory was removed.
	ErrGone = errors.New("the directory was removed")
	// ErrCursor means that a cursor is malformed.
	ErrCursor = errors.New("not a cursor, like 0.1f.2a0000")
)

// A Change is what has happened to a name.
type Change struct {
	Kind   uint32 // an inotify(7) event bit, possibly with IN_ISDIR
	Path   string // relative to the scope's directory
	Inode  rfs.InodeID
	Time   time.Time
	Cursor string // resumes the watch after this change
}

// A Watcher reads the changes at or below a scope. One goroutine uses it at a time.
type Watcher struct {
	scope     *Scope
	recursive bool
	at        *metapb.StreamCursor
	opened    time.Time
	next      time.Time // the earliest time for the next request
}

const (
	// renewEvery is how often a watcher tells the service that the stream is still wanted.
	renewEvery = time.Hour
	// gather is the minimum interval between requests once a watcher has caught up, so that the changes of a busy job
	// arrive in batches.
	gather = 20 * time.Millisecond
)

// Watch starts watching at the cursor since, or at the next change if since is empty. If the scope is a file, it
// reports only that file's changes.
func (p *Scope) Watch(ctx context.Context, recursive bool, since string) (w *Watcher, err error) {
	w = &Watcher{scope: p, recursive: recursive}
	if since != "" {
		w.at = new(metapb.StreamCursor)
		if _, err := fmt.Sscanf(strings.TrimSpace(since), "%x.%x.%x\n", &w.at.Group, &w.at.Account, &w.at.Number); err != nil || w.at.Account == 0 {
			return nil, fmt.Errorf("%q: %w", since, ErrCursor)
		}
	}
	if p.IsDir && len(p.Below) > 0 {
		return nil, p.Itself()
	}
	return w, w.open(ctx)
}

func (w *Watcher) open(ctx context.Context) error {
	rep, err := w.scope.change(ctx, &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: &metapb.OpenStream{Cursor: w.at}}})
	if w.opened = time.Now(); w.at == nil {
		w.at = rep.GetStream()
	}
	return streamError(rep, err)
}

func streamError(rep *metapb.SubtreeReply, err error) error {
	switch {
	case errors.Is(err, rfs.ErrStale), errors.Is(err, unix.ESTALE), access.IsMissing(err):
		return ErrGone
	case rep.GetBehind():
		return ErrBehind
	}
	return err
}

// Cursor returns the cursor after all changes that Next has returned.
func (w *Watcher) Cursor() string { return w.cursorAt(w.at.GetNumber()) }

func (w *Watcher) cursorAt(number uint64) string {
	return fmt.Sprintf("%x.%x.%x", w.at.GetGroup(), w.at.GetAccount(), number)
}

// Next waits for changes and returns them in order. After an error, the next call resumes at the same cursor.
func (w *Watcher) Next(ctx context.Context) (changes []Change, err error) {
	for len(changes) == 0 && err == nil {
		changes, err = w.read(ctx)
	}
	return changes, err
}

// read sends one request for changes. The service answers after a second even if there are none.
func (w *Watcher) read(ctx context.Context) (changes []Change, _ error) {
	file := w.scope.below()
	if wait := time.Until(w.next); wait > 0 && !pause.For(ctx, wait) || ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if time.Since(w.opened) > renewEvery {
		if err := w.open(ctx); err != nil {
			return nil, err
		}
	}
	w.next = time.Now().Add(gather)
	op := &metapb.ReadStream{Cursor: w.at, Recursive: w.recursive || len(w.scope.Below) > 1}
	rep, err := w.scope.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ReadStream{ReadStream: op}})
	if err = streamError(rep, err); err != nil {
		return nil, err
	}
	if w.at = rep.GetStream(); rep.GetMore() {
		w.next = time.Time{}
	}
	for _, c := range rep.GetChanges() {
		if path := string(c.GetPath()); file == "" || strings.HasPrefix(file+"/", path+"/") {
			changes = append(changes, Change{c.GetKind(), path, rfs.InodeID(c.GetInode()), time.Unix(0, c.GetTime()), w.cursorAt(c.GetNumber() + 1)})
		}
	}
	return changes, nil
}
