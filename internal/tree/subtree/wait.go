package subtree

import (
	"cmp"
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Wait resolves the symbolic links in its path itself, because their targets may not exist yet, and then watches the
// final directory. That directory's stream reports a new or closed file at once, but misses two events: the
// replacement of a link or directory further up, and the close of a hard-linked file under another name. Watching all
// ancestors is no option, because it would record the changes of the whole site.
//
// So whenever the stream has been quiet for a second, Wait polls the file, its directory and each link. It uses
// scans, which unlike lookups do not recall a directory from the job that writes there. If the path now resolves
// differently, Wait starts over.

const (
	// maxLinks is how many symbolic links Linux follows in a path.
	maxLinks = 40
	// lookEvery is the minimum time between two polls, unless the file changes.
	lookEvery = 900 * time.Millisecond
)

// A Readlink returns the target of a symbolic link, or "" for any other file. It accepts the same paths as an Opener.
type Readlink func(ctx context.Context, path string) (string, error)

// Wait blocks until a path leads to a file or directory that no program has open for writing.
func (open Opener) Wait(ctx context.Context, name string, readlink Readlink) error {
	if name == "" {
		return rfs.ErrNotFound
	}
	for {
		w := &waiter{open: open, readlink: readlink}
		err := w.wait(ctx, name)
		for _, p := range w.scopes {
			p.Close()
		}
		if !errors.Is(err, errMoved) && !errors.Is(err, ErrBehind) && !errors.Is(streamError(nil, err), ErrGone) {
			return err
		}
		if !pause.For(ctx, gather) {
			return ctx.Err()
		}
	}
}

// A trail records how a path resolved at one moment. The paths in it have no symbolic links among their directories.
type trail struct {
	links   []link
	end     string // the file, or the first name that is missing
	arrives bool   // end is the last name of the path
	dir     bool   // end must be a directory, as in "a/" and "a/."
}

type link struct{ path, target string }

// follow resolves a path as the kernel does.
func (readlink Readlink) follow(ctx context.Context, rest string) (t trail, _ error) {
	for t.end = "."; rest != ""; {
		if path.IsAbs(rest) {
			t.end = "/"
		}
		name, after, slash := strings.Cut(strings.TrimLeft(rest, "/"), "/")
		t.end, rest = path.Join(t.end, name), strings.TrimLeft(after, "/")
		t.arrives, t.dir = rest == "", slash || name == "."
		switch target, err := readlink(ctx, t.end); {
		case access.IsMissing(err):
			return t, nil
		case err != nil:
			return t, err
		case target != "" && len(t.links) == maxLinks:
			return t, unix.ELOOP
		case target != "":
			t.links = append(t.links, link{t.end, target})
			if slash {
				target += "/"
			}
			t.end, rest = path.Dir(t.end), target+rest
		}
	}
	return t, nil
}

// errMoved means that the path must be resolved again.
var errMoved = errors.New("the path leads elsewhere")

// A waiter waits at the end of one trail.
type waiter struct {
	open     Opener
	readlink Readlink
	trail
	scopes  []*Scope // the scopes to close at the end
	marks   []mark
	outside []link // the links on other file systems
}

// A mark is a name along the path and the inode that it had, by which a replacement is detected.
type mark struct {
	*Scope
	inode uint64
}

func (w *waiter) wait(ctx context.Context, name string) (err error) {
	if w.trail, err = w.readlink.follow(ctx, name); err != nil {
		return err
	}
	end, err := w.openEnd(ctx)
	if err != nil || end == nil {
		return err
	}
	if done, err := w.look(ctx, end); done || err != nil { // if the file is ready, no stream is needed
		return err
	}
	// The path may have changed before it was marked. So resolve it again, and open its end only after the marks are
	// set.
	if err := w.markWay(ctx); err != nil {
		return err
	}
	if now, err := w.readlink.follow(ctx, name); err != nil {
		return err
	} else if now.end != w.end || !slices.Equal(now.links, w.links) {
		return errMoved
	}
	if end, err = w.openEnd(ctx); err != nil || end == nil {
		return err
	}
	return w.watch(ctx, end)
}

// openEnd returns the scope of the trail's end, or nil if that is a file of a snapshot, which nobody writes.
func (w *waiter) openEnd(ctx context.Context) (*Scope, error) {
	p, err := w.open(ctx, w.end, false)
	there := err == nil
	if _, last := split(w.end); access.IsMissing(err) && last != "" {
		p, err = w.open.inParent(ctx, w.end)
	}
	if err != nil {
		return nil, err
	}
	if w.scopes = append(w.scopes, p); there && w.arrives && p.InSnapshot {
		if w.dir && !p.IsDir {
			return nil, rfs.ErrNotDir
		}
		return nil, nil
	}
	return p, nil
}

// markWay marks the links of the trail, and the directory of its end.
func (w *waiter) markWay(ctx context.Context) error {
	for _, l := range w.links {
		if w.mark(ctx, l.path) != nil {
			w.outside = append(w.outside, l)
		}
	}
	return w.mark(ctx, path.Dir(w.end))
}

// mark records the inode of a path. The mark's scope starts at the path's topmost directory on the same mount, so
// that it also detects the replacement of any directory in between.
func (w *waiter) mark(ctx context.Context, name string) error {
	p, err := w.open(ctx, name, false)
	if err != nil {
		return err
	}
	var below [][]byte
	for _, last := split(name); last != ""; _, last = split(name) {
		name, below = path.Dir(name), slices.Insert(below, 0, []byte(last))
		up, err := w.open(ctx, name, false)
		if err != nil {
			break
		} else if up.Mount != p.Mount {
			up.Close()
			break
		}
		p.Close()
		p, up.Below = up, slices.Concat(up.Below, below)
	}
	w.scopes = append(w.scopes, p)
	f, err := p.facts(ctx)
	if err == nil {
		w.marks = append(w.marks, mark{p, f.GetInode()})
	}
	return err
}

// watch checks the trail's end whenever that changes, and also periodically.
func (w *waiter) watch(ctx context.Context, end *Scope) error {
	stream, err := end.Watch(ctx, false, "")
	// The user may not be allowed to open a stream here. Fall back to polling.
	if errors.Is(err, rfs.ErrPermission) || errors.Is(err, rfs.ErrAccess) {
		stream, err = nil, nil
	}
	for err == nil {
		if done, err := w.look(ctx, end); done || err != nil {
			return err
		}
		if stream != nil {
			err = stream.awaitName(ctx)
		} else if !pause.For(ctx, lookEvery) {
			err = ctx.Err()
		}
	}
	return err
}

// awaitName returns when the watched name has appeared or was closed, or when the next poll is due.
func (w *Watcher) awaitName(ctx context.Context) error {
	matters := func(c Change) bool { return c.Kind&(unix.IN_CREATE|unix.IN_MOVED_TO|unix.IN_CLOSE_WRITE) != 0 }
	for began := time.Now(); time.Since(began) < lookEvery; {
		if changes, err := w.read(ctx); err != nil || slices.ContainsFunc(changes, matters) {
			return err
		}
	}
	return nil
}

// look reports whether the path leads to a closed file. It checks the marks last, so that a file does not count if it
// was closed after its directory had moved away.
func (w *waiter) look(ctx context.Context, end *Scope) (done bool, _ error) {
	f, err := end.facts(ctx)
	if err != nil {
		return false, err
	} else if f != nil && (!w.arrives || f.GetMode()&attr.TypeMask == attr.TypeLink) {
		return false, errMoved
	}
	for _, m := range w.marks {
		if now, err := m.facts(ctx); err != nil || now.GetInode() != m.inode {
			return false, cmp.Or(err, errMoved)
		}
	}
	for _, l := range w.outside {
		if now, err := w.readlink(ctx, l.path); now != l.target {
			return false, cmp.Or(err, errMoved)
		}
	}
	if f != nil && w.dir && f.GetMode()&attr.TypeMask != attr.TypeDir {
		return false, rfs.ErrNotDir
	}
	return f != nil && !f.GetWriters(), nil
}

// facts describes the scope, or returns nil if it does not exist.
func (p *Scope) facts(ctx context.Context) (facts *metapb.Facts, _ error) {
	err := p.Scan(ctx, &metapb.Scan{Depth: new(uint32(0)), Attrs: true}, func(rep *metapb.SubtreeReply) error {
		for _, f := range rep.GetFound() {
			if facts = f.GetFacts(); f.GetClosed() {
				return rfs.ErrAccess
			}
		}
		return nil
	})
	return facts, err
}
