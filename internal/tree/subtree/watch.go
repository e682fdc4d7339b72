package subtree

import (
	"context"
	"errors"
	"fmt"
	"slices"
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
	ErrBehind = errors.New("changes are missing: the stream keeps the last 262 144 of its account, for 7 days after the last watch, and none of a removed metadata group; watch anew, and then scan")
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
		if w.at = parseCursor(since); w.at == nil {
			return nil, fmt.Errorf("%q: %w", since, ErrCursor)
		}
	}
	if p.IsDir && len(p.Below) > 0 {
		return nil, p.Itself()
	}
	return w, w.open(ctx)
}

// A cursor is GROUP.ACCOUNT.NUMBER, and then +GROUP.NUMBER for each part of the stream in another Raft group. The first
// GROUP is always 0.
func formatCursor(c *metapb.StreamCursor) string {
	s := fmt.Appendf(nil, "%x.%x.%x", c.GetGroup(), c.GetAccount(), c.GetNumber())
	for _, p := range c.GetParts() {
		s = fmt.Appendf(s, "+%x.%x", p.GetGroup(), p.GetNumber())
	}
	return string(s)
}

// parseCursor returns nil if s is no cursor.
func parseCursor(s string) *metapb.StreamCursor {
	c, fields := new(metapb.StreamCursor), strings.Split(strings.TrimSpace(s), "+")
	if _, err := fmt.Sscanf(fields[0], "%x.%x.%x\n", &c.Group, &c.Account, &c.Number); err != nil || c.Account == 0 {
		return nil
	}
	for _, field := range fields[1:] {
		p := new(metapb.StreamCursor)
		if _, err := fmt.Sscanf(field, "%x.%x\n", &p.Group, &p.Number); err != nil {
			return nil
		}
		c.Parts = append(c.Parts, p)
	}
	return c
}

// pass moves a cursor behind a change.
func pass(c *metapb.StreamCursor, x *metapb.Change) {
	if x.GetPart() != 0 {
		i := slices.IndexFunc(c.Parts, func(p *metapb.StreamCursor) bool { return p.GetGroup() == x.GetPart() })
		if i < 0 {
			i, c.Parts = len(c.Parts), append(c.Parts, &metapb.StreamCursor{Group: x.GetPart()})
		}
		c = c.Parts[i]
	}
	c.Number = x.GetNumber() + 1
}

// isDeep reports whether the watcher needs the changes below the entries of the scope's directory.
func (w *Watcher) isDeep() bool { return w.recursive || len(w.scope.Below) > 1 }

func (w *Watcher) open(ctx context.Context) error {
	op := &metapb.OpenStream{Cursor: w.at}
	cmd := &metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_OpenStream{OpenStream: op}}
	rep, err := w.scope.change(ctx, cmd)
	if op.Everywhere = err == nil && rep.GetStream().GetEpoch() != 0 && w.isDeep(); op.Everywhere {
		rep, err = w.scope.change(ctx, cmd)
	}
	if w.opened = time.Now(); w.at == nil {
		w.at = rep.GetStream()
	} else if err == nil {
		w.at.Epoch = rep.GetStream().GetEpoch()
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
func (w *Watcher) Cursor() string { return formatCursor(w.at) }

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
	op := &metapb.ReadStream{Cursor: w.at, Recursive: w.isDeep()}
	rep, err := w.scope.ask(ctx, &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ReadStream{ReadStream: op}})
	if err = streamError(rep, err); err != nil {
		return nil, err
	}
	at := w.at
	if w.at = rep.GetStream(); rep.GetMore() {
		w.next = time.Time{}
	}
	for _, c := range rep.GetChanges() {
		pass(at, c)
		if path := string(c.GetPath()); file == "" || strings.HasPrefix(file+"/", path+"/") {
			changes = append(changes, Change{c.GetKind(), path, rfs.InodeID(c.GetInode()), time.Unix(0, c.GetTime()), formatCursor(at)})
		}
	}
	return changes, nil
}
