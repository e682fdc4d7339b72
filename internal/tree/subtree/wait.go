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

// Wait follows the symbolic links of its path by itself, since they may lead to nothing yet, and watches the directory
// in which the path ends. That stream wakes it at once for a new or closed file, but it misses two things: a link or a
// directory on the way may be replaced, and a file with several names is closed under only one of them. Streams of all
// directories above would record the changes of the whole site.
//
// So whenever the stream has been quiet for a second, Wait asks the service again for the file, for its directory and
// for each link. These are scans, which unlike look-ups take no directory from the job that writes there. If the way
// has changed, Wait begins anew.

const (
	// maxLinks is how many symbolic links Linux follows in a path.
	maxLinks = 40
	// lookEvery is the least time between two looks without a change of the file.
	lookEvery = 900 * time.Millisecond
)

// A Readlink returns the target of a symbolic link, or "" for any other file. It takes the paths of an Opener.
type Readlink func(ctx context.Context, path string) (string, error)

// Wait returns when a path leads to a file or directory, and no program has that open for writing.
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

// A trail is the way of a path at one moment. The directories of its paths are no symbolic links.
type trail struct {
	links   []link
	end     string // the file, or the first name that is missing
	arrives bool   // no name follows end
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

// errMoved says that a path has to be followed anew.
var errMoved = errors.New("the path leads elsewhere")

// A waiter waits at the end of one trail.
type waiter struct {
	open     Opener
	readlink Readlink
	trail
	scopes  []*Scope // are closed afterwards
	marks   []mark
	outside []link // on other file systems
}

// A mark is a name on the way, and the inode that it had.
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
	if done, err := w.look(ctx, end); done || err != nil { // that needs no stream
		return err
	}
	// The way may change before it is marked. So the path is followed again, and its end is opened after the marks.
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

// mark notes the inode of a path. Its scope begins at the path's first directory on the same mount, so that the mark
// also covers all directories between.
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

// watch looks at the end after each of its changes, and from time to time.
func (w *waiter) watch(ctx context.Context, end *Scope) error {
	stream, err := end.Watch(ctx, false, "")
	if errors.Is(err, rfs.ErrPermission) || errors.Is(err, rfs.ErrAccess) { // the user may have no stream here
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

// awaitName returns when the watcher's name has appeared or was closed, or when it is time for a look.
func (w *Watcher) awaitName(ctx context.Context) error {
	matters := func(c Change) bool { return c.Kind&(unix.IN_CREATE|unix.IN_MOVED_TO|unix.IN_CLOSE_WRITE) != 0 }
	for began := time.Now(); time.Since(began) < lookEvery; {
		if changes, err := w.read(ctx); err != nil || slices.ContainsFunc(changes, matters) {
			return err
		}
	}
	return nil
}

// look reports whether the path leads to a closed file. It checks the way last, since a file that is closed after its
// directory was moved away does not count.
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
