package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/transfer/internal/plan"
)

// A Syncing implements `rfs sync`. It updates a tree to match another one, across any file systems and clusters. With
// BothWays, each tree receives the changes of the other.
//
//	compare   walk both trees, past directories whose recorded hashes are equal (package hashtree)
//	change    file --> .rfs-sync-XXXX --flush, hash--> rename. New directories are listed only now. Removals come last
//	record    compare again, so that the next run finds the hashes
//
// The sync continues after a name fails.
type Syncing struct {
	// From and To work as in rsync: a directory From without a trailing slash is copied into To. With BothWays, the
	// two directories themselves are synced.
	From, To access.Location
	// Also lists further sources. If there are any, To is a directory.
	Also []access.Location
	// Delete removes the names that From lacks. Checksum compares the content of files with the same size and mtime,
	// even if no hashes are recorded. Force continues even if a side seems to be emptied or not mounted.
	BothWays, DryRun, Delete, Checksum, Force bool
	// HardLinks, ACLs, Xattrs and Update are rsync's -H, -A, -X and -u. BothWays allows neither these nor Also.
	HardLinks, ACLs, Xattrs, Update bool
	// Sparse turns runs of zeros into holes in all files, not only in those that are sparse already.
	Sparse bool
	// MaxDelete, if not nil, limits the removals on a side. If more names would be removed, none is, and the sync
	// reports a failure.
	MaxDelete *int
	// Exclude reports whether to skip a name and everything below it. May be nil.
	Exclude func(names []string, isDir bool) bool
	// Rate limits the bytes per second that are copied, plus those that are read for hashing in a cluster. 0 means no
	// limit.
	Rate int64
	// Copier supplies Jobs, Verify, Moved and Skipped. Its Planned may be called several times.
	Copier Copier
	// Scanned, Changed and Dropped may be nil, and are called from any goroutine. Changed is also called for each
	// failure. Dropped is as in a Staging.
	Scanned func(hashtree.Counts)
	Changed func(SyncChange)
	Dropped func(path, attribute string)
	// Waits is called when the sync has to wait because another sync has locked a directory. May be nil.
	Waits func(dir string)
	// Purged, if not nil, warns that a directory on one side has a purge rule. Its parameter after is how long files
	// may stay unused before the rule removes them. It is called before any change, and only if the sync removes
	// names.
	Purged func(dir string, after time.Duration)
}

// A SyncChange is a Change with two more actions, "move" and "conflict". Both rename a file.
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
	limit   *rate.Limiter       // nil if the rate is unlimited
	dirs    parallel.Spare      // goroutines for directories
	tokens  *semaphore.Weighted // limits concurrent files, as in Copier.runJobs
	memory  *semaphore.Weighted // limits the memory for their chunks
	stop    context.CancelCauseFunc
	sides   map[sideKey]*side    // the open sides
	named   map[string][]*source // the sources, keyed by their names in To
	plan    *plan.Plan
	purged  map[string]bool // the sides already reported to Purged
	unlocks []func()
	passed  sync.Map // the paths already reported to Skipped

	mu     sync.Mutex // guards what follows, and the calls of Changed
	result SyncResult
	lost   []SyncChange // failures that a lost session has caused
}

// Run runs the sync. It returns an error only if the sync cannot start or continue; failures of single names go to
// Changed.
func (s *Syncing) Run(ctx context.Context) (_ SyncResult, err error) {
	if s.BothWays && (len(s.Also) > 0 || s.HardLinks || s.ACLs || s.Xattrs || s.Update) {
		return SyncResult{}, fmt.Errorf("a sync both ways takes two directories, and none of -H, -A, -X and -u: %w", rfs.ErrInvalid)
	}
	jobs := cmp.Or(s.Copier.Jobs, 4)
	r := &syncRun{Syncing: s, purged: map[string]bool{}, dirs: make(parallel.Spare, 8*jobs-1), tokens: semaphore.NewWeighted(int64(jobs) * smallJobs), memory: semaphore.NewWeighted(int64(jobs) * 4 * chunk)}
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
		if r.lost = nil; !slices.Equal(r.sessions(), before) && ctx.Err() == nil && (len(lost) > 0 || errors.Is(err, rfs.ErrSessionLost)) {
			continue // the session was lost and renewed, so start over
		}
		for _, c := range lost {
			r.changed(c)
		}
		return r.result, cmp.Or(context.Cause(ctx), err)
	}
}

func (r *syncRun) sessions() (all []rfs.SessionID) {
	for _, at := range append([]access.Location{r.From, r.To}, r.Also...) {
		if at.Cluster != nil {
			all = append(all, at.Cluster.Files.Session())
		}
	}
	return all
}

func (r *syncRun) once(ctx context.Context) error {
	r.sides, r.named = map[sideKey]*side{}, map[string][]*source{}
	defer func() {
		r.unlock()
		for _, x := range r.sides {
			r.result.Counts = hashtree.Counts{Names: r.result.Names + x.Counts().Names, Read: r.result.Read + x.Counts().Read}
			if x.Close(); x.files.Volume != nil {
				x.files.Close()
			}
		}
	}()
	if r.BothWays {
		return r.bothWays(ctx)
	}
	return r.oneWay(ctx)
}

// pace waits until Rate allows the given number of bytes, at most a chunk. It ignores the end of ctx, which the
// caller's next operation notices.
func (r *syncRun) pace(ctx context.Context, bytes int64) {
	if r.limit != nil {
		_ = r.limit.WaitN(ctx, int(bytes))
	}
}

// report counts a change, and passes the change or failure to Changed. It stops the run if a side does not answer.
func (r *syncRun) report(ctx context.Context, c SyncChange) {
	if isOutage(c.Err) {
		r.stop(fmt.Errorf("%s: %w", c.Path, c.Err))
	}
	if c.Err != nil && ctx.Err() != nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch c.Action {
	case plan.Create:
		r.result.Created++
	case plan.Replace:
		r.result.Replaced++
	case plan.Attributes:
		r.result.Attributes++
	case actMove:
		r.result.Moved++
	case plan.Remove:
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

// skipped calls Copier.Skipped, at most once for each path.
func (r *syncRun) skipped(path, why string) {
	if _, said := r.passed.LoadOrStore(path, true); !said && r.Copier.Skipped != nil {
		r.Copier.Skipped(path, why)
	}
}
