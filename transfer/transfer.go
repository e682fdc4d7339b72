// Package transfer copies files between the local file system and rfs, through
// the client library and without a mount: `rfs put` and `rfs get`.
//
//	put   local file --read, SHA-256--> .rfs-part-XXXX in the directory --rename--> name
//	get   rfs file   --read, SHA-256--> .rfs-part-XXXX in the directory --rename--> name
//
// A destination has either its old content or all of the new. An interrupted copy
// leaves a part file, whose name is a hash of the source's name, size and mtime. The
// same copy, started again, resumes the part after its durable bytes. A source that
// changed in between gets a new part.
//
// Put records the SHA-256 of the copied bytes in the attribute user.rfs.sha256,
// with the file's size and mtime. Get compares its copy with this sum if the file
// still has that size and mtime.
//
// A Staging copies between mounted file systems and S3 in the same way: with a Copier for its
// files and its progress, and a stream for the bytes of each. A Cloning stays within rfs, and moves no bytes.
// A Syncing copies what differs between any two trees.
//
// Copies that root makes belong to their sources' owners. Symbolic links inside a
// tree are copied, and never followed on either side.
package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

const (
	sumAttr  = "user.rfs.sha256" // hex of the sum, size, mtime in ns
	partAttr = "user.rfs.part"   // of a part file: bytes from its start that are durable
	// chunk is the size of a read or write: a stripe of the default pool.
	chunk = 4 << 20
	// saveEvery is the most bytes that a resumed put copies again.
	saveEvery = 256 << 20
)

// ErrMismatch means that a copy has other bytes than its source.
var ErrMismatch = fmt.Errorf("the copy differs from its source: %w", rfs.ErrCorrupt)

// A Copier copies files.
type Copier struct {
	FS *client.FS
	// Jobs is the number of files of 4 MiB or more that are copied at once, 0 means 4. Of the smallest, smallJobs times as many are.
	Jobs int
	// Verify makes a put read each file back, and a get without a recorded sum read
	// the source a second time, to compare the sums.
	Verify bool
	// Planned is called once with the size of the whole copy, Moved with the files and
	// bytes done since its last call. Either may be nil.
	Planned func(files int, bytes int64)
	Moved   func(files int, bytes int64)
	// Did is called with each read and write of a file in rfs, for the statistics of jobs. May be nil.
	Did func(op string, bytes int, took time.Duration)
	// Skipped is called for each file that cannot be copied, such as a device or a socket. May be nil.
	Skipped func(path, why string)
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

// job copies files of the given size together.
type job struct {
	files int
	size  int64
	run   func(context.Context) (Result, error)
}

// smallJobs is how many of the smallest files are copied in the place of a large one: they wait for answers, not for bytes.
const smallJobs = 16

// bySize is the part of a place that a job takes, in units of the smallest file.
func bySize(j job) int64 { return 1 + (smallJobs-1)*min(j.size, chunk)/chunk }

// planned tells Planned the size of the jobs.
func (c *Copier) planned(jobs []job) {
	files, bytes := 0, int64(0)
	for _, j := range jobs {
		files += j.files
		bytes += j.size
	}
	if c.Planned != nil {
		c.Planned(files, bytes)
	}
}

// runJobs runs the jobs, several at once, each with its weight. The first error ends the others.
func (c *Copier) runJobs(ctx context.Context, jobs []job, weight func(job) int64) (Result, error) {
	g, inner := errgroup.WithContext(ctx)
	places := semaphore.NewWeighted(int64(cmp.Or(c.Jobs, 4)) * smallJobs)
	var mu sync.Mutex // guards total
	var total Result
	for _, j := range jobs {
		if places.Acquire(inner, weight(j)) != nil {
			break
		}
		g.Go(func() error {
			defer places.Release(weight(j))
			r, err := j.run(inner)
			if err == nil {
				mu.Lock()
				defer mu.Unlock()
				total.add(r)
			}
			return err
		})
	}
	err := g.Wait()
	return total, errors.Join(err, ctx.Err())
}

func (c *Copier) moved(files int, bytes int64) {
	if c.Moved != nil && (files != 0 || bytes != 0) {
		c.Moved(files, bytes)
	}
}

// did counts an operation that began some time ago.
func (c *Copier) did(op string, bytes int, began time.Time) {
	if c.Did != nil {
		c.Did(op, bytes, time.Since(began))
	}
}

func (c *Copier) skipped(path, why string) {
	if c.Skipped != nil {
		c.Skipped(path, why)
	}
}

// partName names the part file of a copy.
func partName(name string, size, mtime int64) string {
	h := sha256.Sum256(fmt.Appendf(nil, "%s\x00%d\x00%d", name, size, mtime))
	return ".rfs-part-" + hex.EncodeToString(h[:8])
}

// uncopyable returns the kind of a file that cannot be copied, or "" if it can.
func uncopyable(mode os.FileMode) string {
	switch {
	case mode.IsRegular(), mode.IsDir(), mode&os.ModeSymlink != 0:
		return ""
	case mode&os.ModeDevice != 0:
		return "a device"
	case mode&os.ModeSocket != 0:
		return "a socket"
	case mode&os.ModeNamedPipe != 0:
		return "a pipe"
	}
	return "not a regular file"
}

// isLocalDir reports whether the local path p is a directory.
func isLocalDir(p string) bool {
	info, err := os.Stat(p)
	return err == nil && info.IsDir()
}

// recordedSum returns the SHA-256 that put recorded, or "" if there is none or the file was changed since.
func (c *Copier) recordedSum(ctx context.Context, a attr.Attr) string {
	v, err := c.FS.Getxattr(ctx, a.Inode, sumAttr)
	if err != nil {
		return ""
	}
	f := strings.Fields(string(v))
	if len(f) != 3 || f[1] != fmt.Sprint(a.Size) || f[2] != fmt.Sprint(a.Mtime) {
		return ""
	}
	return f[0]
}
