package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/hashtree"
	"rfs/internal/parallel"
	"rfs/internal/reconcile"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// A Syncing makes a tree like another one, on any file systems and clusters: `rfs sync`. With BothWays each gets the changes of the other.
//
//	compare   walk both trees, past directories whose recorded hashes are equal (package hashtree)
//	change    file --> .rfs-sync-XXXX --flush, hash--> rename. New directories are listed only now. Removals come last
//	record    compare again, so that the next run finds the hashes
//
// A name that fails does not keep the others from their changes.
type Syncing struct {
	// From and To are as for rsync: a directory From without a slash at its end goes into To. With BothWays the two are the tops themselves.
	From, To hashtree.Location
	// Delete removes the names that From lacks. Checksum compares the bytes of files with the same size and mtime, also where no hashes are
	// recorded. Force goes on although a side seems to be emptied or not mounted.
	BothWays, DryRun, Delete, Checksum, Force bool
	// Exclude reports whether a name is left out, with all below it. May be nil.
	Exclude func(names []string, isDir bool) bool
	// Rate bounds the bytes a second that are copied, together with those that are hashed in a cluster. 0: nothing does.
	Rate int64
	// Copier has the Jobs, Verify, Moved and Skipped. Its Planned is called for each directory.
	Copier Copier
	// Scanned, Changed and Dropped may be nil, and are called from any goroutine. Changed also hears of each failure. Dropped is as in a Staging.
	Scanned func(hashtree.Counts)
	Changed func(SyncChange)
	Dropped func(path, attribute string)
	// Waits is called when another sync is at work in a directory. May be nil.
	Waits func(dir string)
}

// A SyncChange is a Change with two more actions: "move" and "conflict". Both give a name a new one.
type SyncChange struct {
	Change
	From string // the old path
}

const actMove, actConflict = "move", "conflict"

// SyncResult counts what a Syncing has done, or would do. A directory that has moved counts as one name.
type SyncResult struct {
	Created    int   `json:"created"`
	Replaced   int   `json:"replaced"`
	Attributes int   `json:"attributes"`
	Moved      int   `json:"moved"`
	Removed    int   `json:"removed"`
	Copied     int64 `json:"bytes_copied"` // from one side to the other
	hashtree.Counts
}

// syncRun is a Syncing under way.
type syncRun struct {
	*Syncing
	limit   *rate.Limiter       // nil: none
	dirs    parallel.Spare      // goroutines for directories
	places  *semaphore.Weighted // for files, as in Copier.runJobs
	memory  *semaphore.Weighted // for their chunks
	stop    context.CancelCauseFunc
	within  []string // the name that From has in To, for Exclude
	sides   []*side  // that are open
	unlocks []func()
	dropped sync.Map // names of attributes for which Dropped was called

	mu     sync.Mutex // guards what follows, and the calls of Changed
	result SyncResult
	lost   []SyncChange // failures with the end of a session
}

// A side is one of the two directories. Its volume is nil if a dry run has not made it.
type side struct {
	*hashtree.Tree
	files access.Volume
	made  bool
}

// Run syncs. It returns an error if it could not begin or go on. Changed hears of the names that have failed.
func (s *Syncing) Run(ctx context.Context) (_ SyncResult, err error) {
	jobs := cmp.Or(s.Copier.Jobs, 4)
	r := &syncRun{Syncing: s, dirs: make(parallel.Spare, 8*jobs-1), places: semaphore.NewWeighted(int64(jobs) * smallJobs), memory: semaphore.NewWeighted(int64(jobs) * 4 * chunk)}
	if s.Rate > 0 {
		r.limit = rate.NewLimiter(rate.Limit(s.Rate), chunk)
		r.limit.AllowN(time.Now(), chunk)
	}
	ctx, r.stop = context.WithCancelCause(ctx)
	defer r.stop(nil)
	for {
		before := r.sessions()
		err = r.once(ctx)
		lost := r.lost
		if r.lost = nil; r.sessions() != before && ctx.Err() == nil && (len(lost) > 0 || errors.Is(err, rfs.ErrSessionLost)) {
			continue // a link was down for longer than the lease
		}
		for _, c := range lost {
			r.changed(c)
		}
		return r.result, cmp.Or(context.Cause(ctx), err)
	}
}

func (r *syncRun) sessions() (both [2]rfs.SessionID) {
	for i, at := range [2]hashtree.Location{r.From, r.To} {
		if at.Cluster != nil {
			both[i] = at.Cluster.Files.Session()
		}
	}
	return both
}

func (r *syncRun) once(ctx context.Context) error {
	defer func() {
		r.unlock()
		for _, x := range r.sides {
			r.result.Counts = hashtree.Counts{Names: r.result.Names + x.Counts().Names, Read: r.result.Read + x.Counts().Read}
			x.Close()
			x.files.Close()
		}
		r.sides, r.within = nil, nil
	}()
	if r.BothWays {
		return r.bothWays(ctx)
	}
	return r.oneWay(ctx)
}

func (r *syncRun) oneWay(ctx context.Context) error {
	top, err := r.open(ctx, r.From)
	if errors.Is(err, rfs.ErrNotDir) || errors.Is(err, syscall.ENOTDIR) {
		return r.oneFile(ctx, err)
	} else if err != nil {
		return err
	}
	to := r.To
	if _, name := path.Split(r.From.Path); name != "" && name != "." && name != ".." {
		r.within, to = []string{name}, to.Below(hashtree.Path{name})
	}
	if err := r.checkApart(ctx, to, top); err != nil {
		return err
	}
	if r.within != nil {
		if _, err := r.make(ctx, r.To, 0o755); err != nil {
			return err
		}
	}
	dst, err := r.make(ctx, to, top.Top.Mode)
	if err == nil && r.Delete && !(attr.IsSnapshot(rfs.InodeID(top.Top.Inode)) && dst.Records) {
		err = r.checkApart(ctx, r.From, dst)
	}
	if err == nil {
		err = r.checkNotEmpty(ctx, top, dst)
	}
	if err == nil {
		err = r.lock(ctx, ".", dst)
	}
	if err != nil {
		return err
	}
	m := r.newMirror(top, dst)
	return m.run(ctx, func() ([]hashtree.Difference, error) {
		a, err := top.Stat(ctx, nil)
		b := dst.Top
		if err == nil && dst.files != nil {
			b, err = dst.Stat(ctx, nil)
		}
		if err != nil {
			return nil, err
		}
		return m.rules().Compare(ctx, top.Tree, dst.Tree, &a, &b)
	})
}

// oneFile syncs a From that is no directory. It goes into To if that is one, and else gets its name.
func (r *syncRun) oneFile(ctx context.Context, notDir error) error {
	dir, name := splitPath(r.From.Path)
	src, err := r.open(ctx, hashtree.Location{Cluster: r.From.Cluster, Path: dir})
	if err != nil || strings.HasSuffix(r.From.Path, "/") {
		return notDir
	}
	as := name
	dst, err := r.open(ctx, r.To)
	if err != nil && strings.HasSuffix(r.To.Path, "/") {
		dst, err = r.make(ctx, r.To, 0o755)
	} else if err != nil {
		dir, as = splitPath(r.To.Path)
		dst, err = r.open(ctx, hashtree.Location{Cluster: r.To.Cluster, Path: dir})
	}
	if err != nil {
		return err
	}
	m := r.newMirror(src, dst)
	m.as = as
	return m.run(ctx, func() ([]hashtree.Difference, error) {
		a, err := src.Stat(ctx, hashtree.Path{name})
		if err != nil {
			return nil, err
		}
		var b *hashtree.Entry
		if has, err := dst.Stat(ctx, hashtree.Path{as}); err == nil {
			b = &has
		} else if !access.IsMissing(err) {
			return nil, err
		}
		all, err := m.rules().Compare(ctx, src.Tree, dst.Tree, &a, b)
		if len(all) > 0 && a.Size > leastPatched {
			others, _ := dst.List(ctx, nil) // without them the copy begins anew
			for i, e := range others {
				if strings.HasPrefix(e.Name, partsOf(as)) {
					all = append(all, difference{B: &others[i]})
				}
			}
		}
		return all, err
	})
}

func filesOf(at hashtree.Location) *resume.FS {
	if at.Cluster == nil {
		return nil
	}
	return at.Cluster.Files
}

// open opens a directory, until the run ends.
func (r *syncRun) open(ctx context.Context, at hashtree.Location) (*side, error) {
	files, err := access.OpenVolume(ctx, filesOf(at), strings.TrimSuffix(at.Path, "/")+"/", access.KeepsOwners())
	if err != nil {
		return nil, &fs.PathError{Op: "open", Path: at.String(), Err: plainError(err)}
	}
	t, err := hashtree.Open(ctx, at, hashtree.Options{Jobs: cap(r.dirs) + 1, Progress: r.Scanned, Skip: r.skip, Pace: r.pace})
	if err != nil {
		files.Close()
		return nil, err
	}
	r.sides = append(r.sides, &side{Tree: t, files: files})
	return r.sides[len(r.sides)-1], nil
}

// make is open, but makes the directory if only it is missing.
func (r *syncRun) make(ctx context.Context, at hashtree.Location, mode uint32) (*side, error) {
	s, err := r.open(ctx, at)
	if !access.IsMissing(err) {
		return s, err
	}
	if s = (&side{Tree: hashtree.Empty(at)}); !r.DryRun {
		dir, name := splitPath(at.Path)
		above, err := access.OpenVolume(ctx, filesOf(at), dir, access.KeepsOwners())
		if err == nil {
			defer above.Close()
			err = above.Mknod(ctx, name, attr.MknodSpec{Mode: attr.TypeDir | mode&0o777 | 0o700})
		}
		if err != nil {
			return nil, &fs.PathError{Op: "make", Path: at.String(), Err: plainError(err)}
		}
		if s, err = r.open(ctx, at); err != nil {
			return nil, err
		}
	}
	s.made = true
	r.report(ctx, SyncChange{Change: Change{Path: at.String(), Action: actCreate, Mode: attr.TypeDir}})
	return s, nil
}

func (r *syncRun) skip(at hashtree.Path, isDir bool) bool {
	return reconcile.IsState(at[len(at)-1]) || r.Exclude != nil && !reconcile.IsPart(at[len(at)-1]) && r.Exclude(slices.Concat(r.within, at), isDir)
}

// pace waits until Rate allows some more bytes, up to a chunk. If ctx ends, the caller's next call says so.
func (r *syncRun) pace(ctx context.Context, bytes int64) {
	if r.limit != nil {
		_ = r.limit.WaitN(ctx, int(bytes))
	}
}

// report counts a change, and passes it or a failure on. A side that does not answer ends the run.
func (r *syncRun) report(ctx context.Context, c SyncChange) {
	if errors.Is(c.Err, rfs.ErrUnavailable) || errors.Is(c.Err, syscall.ENOTCONN) || errors.Is(c.Err, attr.ErrEvicted) {
		r.stop(fmt.Errorf("%s: %w", c.Path, c.Err))
	}
	if c.Err != nil && ctx.Err() != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch c.Action {
	case actCreate:
		r.result.Created++
	case actReplace:
		r.result.Replaced++
	case actAttributes:
		r.result.Attributes++
	case actMove:
		r.result.Moved++
	case actRemove:
		r.result.Removed++
	}
	if errors.Is(c.Err, rfs.ErrSessionLost) {
		r.lost = append(r.lost, c)
	} else {
		r.changed(c)
	}
}

func (r *syncRun) changed(c SyncChange) {
	if r.Changed != nil {
		r.Changed(c)
	}
}

func (r *syncRun) copied(bytes int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result.Copied += bytes
}
