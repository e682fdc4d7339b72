package reconcile

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/hashtree"
)

// A Scanner reads the tree of a side.
type Scanner struct {
	Tree *hashtree.Tree
	// Skip is the same function as in the tree's Options. The state of a skipped name stays unchanged.
	Skip func(at hashtree.Path, isDir bool) bool
	// Failed is called, from any goroutine, for a name that cannot be read. The state of that name stays unchanged.
	Failed func(at hashtree.Path, err error)
	// Unmounted treats a former mount point as a directory whose files were removed. By default it is treated as
	// unreadable.
	Unmounted bool
	Spare     parallel.Spare
}

// coarseClock is the coarsest ctime granularity that a file system is assumed to have.
const coarseClock = 2 * time.Second

var errUnmounted = errors.New("it was a mount point: mount it again. With --force its files count as removed")

var errNoEdit = errors.New("it has other bytes although nobody has written it, as after a salvage or a restore: " +
	"copy the other side's file over it, or touch it to send these bytes")

// A Scan is the tree that Scanner.Scan has found on one side.
type Scan struct {
	root  *node
	began int64
}

// Scan reads a side for Update. It lists only the directories, and hashes only the files, that may have changed. It
// fails if the top cannot be listed.
func (sc *Scanner) Scan(ctx context.Context, s *State) (Scan, error) {
	found := Scan{&node{Entry: sc.Tree.Top}, time.Now().UnixNano()}
	found.root.Sum = [32]byte{}
	return found, sc.dir(ctx, nil, found.root, s.root, s.began-int64(coarseClock))
}

// dir fills in the entries of a directory. Unchanged and unreadable entries keep their old nodes. An unchanged ctime
// is trusted only if it is before steady, because a newer one could hide a second change in the same clock tick.
func (sc *Scanner) dir(ctx context.Context, dir hashtree.Path, n, old *node, steady int64) error {
	all, err := sc.Tree.List(ctx, dir)
	if err != nil {
		return err
	}
	var files []*hashtree.Entry
	for i := range all {
		e, was := &all[i], old.kid(all[i].Name)
		if !e.Sum.Known() && !sc.Tree.Records && isUntouched(e, was, steady) {
			e.Sum = was.Sum
		} else if !IsPart(e.Name) {
			files = append(files, e)
		}
	}
	if err := sc.Tree.HashFiles(ctx, dir, files); err != nil {
		return err
	}
	kids := make([]*node, len(all))
	err = sc.Spare.For(ctx, len(all), func(ctx context.Context, i int) error {
		kids[i] = sc.name(ctx, dir.With(all[i].Name), &all[i], old.kid(all[i].Name), steady)
		return nil
	})
	if err != nil {
		return err
	}
	for _, k := range kids {
		if k != nil {
			n.kids = append(n.kids, k)
		}
	}
	n.kids = sc.withSkipped(dir, n, old)
	if len(dir) == 0 { // the top contains the state file, so it never gets a hash
		return nil
	}
	err = sc.Tree.Seal(ctx, dir, &n.Entry, all)
	// If a name was skipped, these differ from the recorded hashes, so that the next scan lists the directory again.
	n.Sum, n.Attrs = hashtree.SumOf(all)
	return err
}

// isUntouched reports whether the attributes of a file say that no program has changed it since it was hashed.
func isUntouched(e *hashtree.Entry, was *node, steady int64) bool {
	return e.IsFile() && !e.Writers && was != nil && was.IsFile() && was.Sum.Known() && was.Ctime < steady &&
		was.Inode == e.Inode && was.Size == e.Size && was.Mtime == e.Mtime && was.Ctime == e.Ctime
}

// name returns the node for an entry, or nil. For a directory, it also stores the hash in e.
func (sc *Scanner) name(ctx context.Context, at hashtree.Path, e *hashtree.Entry, old *node, steady int64) *node {
	n := &node{Entry: *e}
	switch {
	case old != nil && old.Mounted && !e.Mounted && !sc.Unmounted:
		e.Err = errUnmounted
	case isUntouched(e, old, steady) && e.Sum.Known() && e.Sum != old.Sum:
		e.Err = errNoEdit
	case !e.IsDir() || IsPart(e.Name):
	case old != nil && old.IsDir() && e.Sum.Known() && e.Sum == old.Sum && e.Attrs.Same(old.Attrs, true):
		n.kids = old.kids
	default:
		e.Err = sc.dir(ctx, at, n, old, steady)
		e.Sum, e.Attrs = n.Sum, n.Attrs
	}
	if e.Err == nil {
		return n
	}
	// A name that has vanished is not a failure: the next scan sees it as removed.
	if e.Sum = [32]byte{}; ctx.Err() == nil && !errors.Is(e.Err, fs.ErrNotExist) && !errors.Is(e.Err, rfs.ErrNotFound) {
		sc.Failed(at, e.Err)
	}
	return old
}

// withSkipped returns the children of n, plus the old nodes of the names that the listing has skipped.
func (sc *Scanner) withSkipped(dir hashtree.Path, n, old *node) (all []*node) {
	for _, name := range namesOf(n, old) {
		if k := n.kid(name); k != nil {
			all = append(all, k)
		} else if k = old.kid(name); sc.Skip(dir.With(name), k.IsDir()) {
			all = append(all, k)
		} else if k.Mounted && !sc.Unmounted { // an automounter removes its mount points
			sc.Failed(dir.With(name), errUnmounted)
			all = append(all, k)
		}
	}
	return all
}

// Update applies a scan to the state. A name that now matches the merged tree adopts that tree's runs. All other
// changes are attributed to a new run.
func (s *State) Update(found Scan) {
	u := updater{state: s, run: -1}
	s.root, s.next, s.began = u.update(found.root, s.root, s.next), nil, found.began
}

// Unchanged returns the last scan, for a side that was left as it is.
func (s *State) Unchanged() Scan { return Scan{s.root, s.began} }

type updater struct {
	state *State
	run   run // -1 until there is a change
}

// update returns the new node of a name. Only next may be nil.
func (u *updater) update(found, old, next *node) *node {
	if next != nil && next.Mode == undecided {
		next = nil
	}
	n := &node{Entry: found.Entry, known: old.known}
	switch {
	case next != nil && sameVersion(found, next):
		n.found, n.known = next.found, next.known
	case sameVersion(found, old):
		n.found = old.found
	}
	// The name has changed, or is a directory that was kept only because of its entries.
	if n.Mode != 0 && len(n.found) == 0 && n.Name != "" {
		if u.run < 0 {
			u.run = u.state.history.newRun()
			u.state.own = union(u.state.own, setOf(u.run))
		}
		n.found = []run{u.run}
	}
	for _, name := range namesOf(found, old, next) {
		k := found.kid(name)
		if !IsPart(name) {
			k = u.update(found.kidOrAbsent(name), old.kidOrAbsent(name), next.kidOrAbsent(name))
		}
		if k != nil && !k.saysNothing(n) {
			n.kids = append(n.kids, k)
		}
	}
	return n
}
