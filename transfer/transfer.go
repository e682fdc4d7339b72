// Package transfer copies files and trees. One planner (internal/plan) walks the trees, creates and removes names, and
// sets attributes for all commands. One copier (file*.go) brings the content of regular files. Each command gives
// both their options:
//
//	Copier    rfs put, get        reads and writes with a client, and compares SHA-256              copy*.go
//	Staging   rfs job stage-*     shares the files among processes, with journals, the stock and S3   stage*.go, s3*.go
//	Cloning   rfs clone, restore  shares the bytes within rfs                                       clone.go
//	Syncing   rfs sync            copies what differs by the hashes                                 sync*.go
//
// The content goes to a part file next to the destination, which is renamed when it is complete. So a destination has
// either its old content or all of the new. Copies made by root keep their sources' owners. Symbolic links inside a
// tree are copied, and never followed on either side.
//
// This package is not meant for programs outside this repository: its released names keep working, but new programs
// should run `rfs put`, `rfs get`, `rfs sync` and the like.
package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/access"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// chunk is the size of a read or write: a stripe of the default pool.
const chunk = 4 << 20

// ErrMismatch means that the content of a copy differs from its source.
var ErrMismatch = fmt.Errorf("the copy differs from its source: %w", rfs.ErrCorrupt)

// A Copier copies files.
type Copier struct {
	// FS is the client in which the paths in rfs are resolved. If it is nil, they are local paths, too.
	FS *client.FS
	// Archive makes Put and Get also keep hard links, special files, groups and set-ID bits, and set the attributes of
	// the names that exist already, as cp -a does.
	Archive bool
	// Jobs is the number of files of 4 MiB or more that are copied at once; 0 means 4. Up to 16 times as many small
	// files are copied at once.
	Jobs int
	// Verify makes Put read each file back to compare the sums. It makes Get read the source a second time, unless the
	// source has a recorded sum.
	Verify bool
	// Planned is called once with the size of the whole copy, Moved with the files and
	// bytes done since its last call. Either may be nil.
	Planned func(files int, bytes int64)
	Moved   func(files int, bytes int64)
	// Did is called with each read and write of a file in rfs, for the statistics of jobs. May be nil.
	Did func(op string, bytes int, took time.Duration)
	// Skipped is called for each file that cannot be copied, such as a device or a socket. May be nil.
	Skipped func(path, why string)
	// Dropped is called by Put and Get as in a Staging. May be nil.
	Dropped func(path, attribute string)
}

// Result counts the files and bytes of a copy.
type Result struct {
	Files   int   `json:"files"`
	Same    int   `json:"same"` // files that existed already with the same size and mtime
	Bytes   int64 `json:"bytes"`
	Resumed int64 `json:"resumed"` // bytes that an earlier try had copied
}

func (r *Result) add(more Result) {
	*r = Result{r.Files + more.Files, r.Same + more.Same, r.Bytes + more.Bytes, r.Resumed + more.Resumed}
}

// A job copies one or more files. size is their total size.
type job struct {
	files int
	size  int64
	run   func(context.Context) error
}

// smallJobs is how many tiny files count as one large file. They wait for round trips rather than for bandwidth.
const smallJobs = 16

// bySize returns the number of tokens that a job needs: from 1 for a tiny file to smallJobs for a large one.
func bySize(j job) int64 { return 1 + (smallJobs-1)*min(j.size, chunk)/chunk }

// tokens returns the capacity of the semaphore that limits concurrent jobs.
func (c *Copier) tokens() int { return cmp.Or(c.Jobs, 4) * smallJobs }

// planned reports the number and total size of the regular files in all to the Planned callback.
func (c *Copier) planned(all []*plan.Step) {
	files, bytes := 0, int64(0)
	for _, s := range all {
		if s.Want.IsFile() {
			files, bytes = files+1, bytes+s.Want.Size
		}
	}
	if c.Planned != nil {
		c.Planned(files, bytes)
	}
}

// planning returns a Carrier that reports the files of its first call as the whole copy. Later calls only bring other
// names of the files that have failed.
func (c *Copier) planning(carry plan.Carrier) plan.Carrier {
	var once sync.Once
	return func(ctx context.Context, files []*plan.Step) {
		once.Do(func() { c.planned(files) })
		carry(ctx, files)
	}
}

// jobsFor returns a job for each step.
func jobsFor(all []*plan.Step, run func(context.Context, *plan.Step) error) []job {
	jobs := make([]job, len(all))
	for i, s := range all {
		jobs[i] = job{1, sizeOf(&s.Want), func(ctx context.Context) error { return run(ctx, s) }}
	}
	return jobs
}

// runJobs runs the jobs concurrently, each holding weight(job) tokens. The first error cancels the others.
func (c *Copier) runJobs(ctx context.Context, jobs []job, weight func(job) int64) error {
	g, inner := errgroup.WithContext(ctx)
	tokens := semaphore.NewWeighted(int64(c.tokens()))
	for _, j := range jobs {
		if tokens.Acquire(inner, weight(j)) != nil {
			break
		}
		g.Go(func() error {
			defer tokens.Release(weight(j))
			return j.run(inner)
		})
	}
	return cmp.Or(g.Wait(), ctx.Err())
}

// eachWith calls do(i) concurrently for all i below n, until ctx ends. Each call holds weight(i) tokens.
func eachWith(ctx context.Context, tokens *semaphore.Weighted, n int, weight func(i int) int64, do func(i int)) {
	var wg sync.WaitGroup
	for i := 0; i < n && tokens.Acquire(ctx, weight(i)) == nil; i++ {
		wg.Go(func() {
			defer tokens.Release(weight(i))
			do(i)
		})
	}
	wg.Wait()
}

func (c *Copier) moved(files int, bytes int64) {
	if c.Moved != nil && (files != 0 || bytes != 0) {
		c.Moved(files, bytes)
	}
}

// isFull reports whether an error means that there is no space or quota for a file.
func isFull(err error) bool {
	return isOverQuota(err) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, rfs.ErrNoSpace)
}

func isOverQuota(err error) bool {
	return errors.Is(err, syscall.EDQUOT) || errors.Is(err, rfs.ErrQuota)
}

// isOutage reports whether an error says that a side does not answer, so that the other names would fail, too.
func isOutage(err error) bool {
	return errors.Is(err, rfs.ErrUnavailable) || errors.Is(err, syscall.ENOTCONN) || errors.Is(err, attr.ErrEvicted)
}

// isTimeOf reports whether a copy has the mtime of its source, allowing for file systems that store times less
// precisely.
func isTimeOf(have, want int64) bool {
	return slices.ContainsFunc([]time.Duration{1, 100, time.Microsecond, time.Millisecond, time.Second}, func(unit time.Duration) bool {
		return have == time.Unix(0, want).Truncate(unit).UnixNano()
	})
}

// FileMode converts an st_mode to an fs.FileMode.
func FileMode(mode uint32) fs.FileMode { return access.FileMode(mode) }

// ForEachEntry calls do for every entry of a directory of rfs, with its attributes.
func ForEachEntry(ctx context.Context, files *client.FS, dir rfs.InodeID, do func(attr.DirEntry) error) error {
	return paging.Dir(ctx, files.ReadDir, dir, true).Each(do)
}
