package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"rfs"
	"rfs/internal/tree/access"
)

// A Staging copies a tree from one mounted file system to another: into a job's space before the job, and out of it after.
// One of the two can be in S3.
//
//	plan      remove the old manifest; walk the source and make the directories
//	copy      file --read, SHA-256--> .rfs-part-XXXX --read again, SHA-256--> rename; a line in the journal
//	seal      symbolic and hard links, pipes and the attributes of directories; then the manifest
//
// With Stock, files that a cluster has already are cloned instead (stagestock.go).
//
// The copy is what cp -a makes, with two exceptions: a set-group-ID destination gives its group, and a link that is named as
// the source is followed. A file that cannot be copied does not keep the others from it. The same staging, started again,
// skips what its journal lists, and does not write files whose copies have the right sum already.
//
// Several processes, on several nodes, can share one staging. Each copies its part of the files. The one that finishes last seals.
// Different stagings can have the same destination at the same time.
type Staging struct {
	// From and To are local directories, or s3://BUCKET/PREFIX. From can also be a file, which is copied into To.
	From, To string
	// Name is the only name of From that is copied, with everything below it. Empty: all are.
	Name string
	// ID tells this staging from others with the same destination. All shares and all tries need the same. Empty: From and Name.
	ID string
	// Attempt names one start of all shares together. A share then waits for the others of this start, and does not take the end
	// of an earlier one for theirs. Empty: shares are started one by one.
	Attempt string
	// Manifest is the file that lists all names with their sums. It is removed first, and written when everything is copied and verified.
	// Empty: there is none. Copies to S3 need one, because their journal stands beside it.
	Manifest string
	// Share is the number, from 0, of this process among Shares. Shares 0 means 1.
	Share, Shares int
	// Jobs is the number of files that are copied at once. 0 means 4.
	Jobs int
	// Stock makes clones of the files that a destination on rfs has already, from this user or in a public directory. The others are written, hashed
	// and kept for later stagings. With Fresh all are written.
	Stock, Fresh bool
	// Planned, Moved and Skipped are as in a Copier.
	Planned, Moved func(files int, bytes int64)
	Skipped        func(path, why string)
	// Dropped is called once for each name of an extended attribute that the destination does not take. May be nil.
	Dropped func(path, attribute string)
}

// StageResult is the outcome of a Staging.
type StageResult struct {
	Result
	// Sealed means that the whole tree is there. Otherwise other processes still copy their shares.
	Sealed bool     `json:"sealed"`
	Failed []string `json:"failed,omitempty"` // a line for each file that is not copied, with the reason
	// Cloned counts the files that share bytes which the cluster had. They are among Files and Bytes.
	Cloned      int   `json:"cloned"`
	ClonedBytes int64 `json:"cloned_bytes"`
}

// A staged is one name of the source tree.
type staged struct {
	path string
	info fs.FileInfo
	same string // path of an earlier name of the same file
}

// Run copies the tree. If files could not be copied, the error names the first ones, and the result all of them.
func (s *Staging) Run(ctx context.Context) (r StageResult, err error) {
	s.Shares = cmp.Or(s.Shares, 1)
	if s.Share < 0 || s.Share >= s.Shares {
		return r, fmt.Errorf("share %d of %d: %w", s.Share, s.Shares, rfs.ErrInvalid)
	}
	c := &stageCopy{Staging: s, linked: map[access.FileID]string{}, failed: map[string]bool{}, group: -1}
	c.copier = Copier{Jobs: s.Jobs, Planned: s.Planned, Moved: s.Moved, Skipped: s.Skipped}
	defer c.close()
	if err := c.open(ctx); err != nil {
		return r, fmt.Errorf("stage: %w", err)
	}
	if c.journal, err = openJournal(c.journalPath(s.Share)); err != nil {
		return r, fmt.Errorf("stage to %s: %w", s.To, err)
	}
	if err := cmp.Or(withoutUmask(func() error { return c.plan(ctx) }), c.checkManifest()); err != nil {
		c.journal.removeIfEmpty()
		if c.topIsCopy && errors.Is(err, rfs.ErrInvalid) { // no later try will come
			os.Remove(c.topMark())
		}
		return r, fmt.Errorf("stage %s: %w", s.From, err)
	}
	mine := c.share()
	c.copier.planned(c.jobs(mine))
	err = c.files(ctx, mine)
	if err == nil && (c.Shares > 1 || c.journaled) {
		err = c.journal.end(s.Attempt)
	}
	if err == nil {
		err = c.seal(ctx)
	}
	return c.result, errors.Join(err, failure(c.result.Failed))
}

// failure is the error that names files which are not copied.
func failure(failed []string) error {
	if len(failed) == 0 {
		return nil
	}
	const shown = 10
	text := strings.Join(failed[:min(shown, len(failed))], "\n  ")
	if more := len(failed) - shown; more > 0 {
		text += fmt.Sprintf("\n  and %d more", more)
	}
	return fmt.Errorf("%d files are not copied; the same command copies the rest:\n  %s", len(failed), text)
}

// stageCopy is a Staging under way.
type stageCopy struct {
	*Staging
	copier       Copier                   // without FS
	key          string                   // stands for the ID in the names of journals and part files
	dir, only    string                   // the local source: a directory, and its only name that is copied, if any
	from, to     *access.Root             // one of them is nil if
	download, up *bucket                  // the source or the destination is in S3
	top          fs.FileInfo              // of the local destination
	topIsCopy    bool                     // the destination is the copy of the source's top directory, and gets its attributes
	group        int                      // that a set-group-ID destination gives to all copies, or -1
	names        []staged                 // parents come before their children
	linked       map[access.FileID]string // the first names of files that have several
	dropped      sync.Map                 // names of attributes for which Dropped was called
	journal      *journal

	mu        sync.Mutex // guards what follows, and the journal
	result    StageResult
	failed    map[string]bool // the paths in result.Failed
	journaled bool            // this try has written to the journal
}

// notes is the start of the paths of the files that exist until the staging is complete. They stand beside the manifest, or in the destination.
func (c *stageCopy) notes() string {
	return cmp.Or(c.Manifest, filepath.Join(c.To, ".rfs-staging")) + "." + c.key + ".part-"
}

// journalPath names the journal of a share.
func (c *stageCopy) journalPath(share int) string {
	return fmt.Sprintf("%s%d-of-%d", c.notes(), share+1, c.Shares)
}

// topMark names the empty file that tells other shares and later tries that the destination is the copy of the source's top directory.
// The inode's number keeps it from speaking for another destination with the same manifest.
func (c *stageCopy) topMark() string { return fmt.Sprint(c.notes(), "top-", access.StatOf(c.top).Ino) }

func (c *stageCopy) topIsMarked() bool {
	if c.from == nil || c.to == nil || c.only != "" {
		return false
	}
	_, err := os.Lstat(c.topMark())
	return err == nil
}

// isShared reports whether one of the shares copies the name. The others are left to the process that seals.
func (c *stageCopy) isShared(n staged) bool {
	return c.up != nil || n.info.Mode().IsRegular() && n.same == ""
}

// share returns the files that this process copies. The largest ones are dealt out first, so that the shares are about equal.
func (c *stageCopy) share() (mine []staged) {
	files := slices.DeleteFunc(slices.Clone(c.names), func(n staged) bool { return !c.isShared(n) })
	slices.SortStableFunc(files, func(a, b staged) int { return cmp.Compare(sizeOf(b.info), sizeOf(a.info)) })
	for i := c.Share; i < len(files); i += c.Shares {
		mine = append(mine, files[i])
	}
	return mine
}

// fail notes a name that is not copied.
func (c *stageCopy) fail(path string, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.failed[path] {
		c.failed[path] = true
		c.result.Failed = append(c.result.Failed, fmt.Sprintf("%s: %v", path, err))
	}
}

// open opens both sides, and makes the destination if it is a local directory.
func (c *stageCopy) open(ctx context.Context) (err error) {
	switch {
	case InS3(c.From) && InS3(c.To):
		return fmt.Errorf("both sides are in S3: %w", rfs.ErrInvalid)
	case InS3(c.To) && c.Manifest == "":
		return fmt.Errorf("a copy to S3 needs a manifest: %w", rfs.ErrInvalid)
	case c.From == "" || c.To == "":
		return fmt.Errorf("the source or the destination is an empty path: %w", rfs.ErrInvalid)
	}
	c.key = fmt.Sprintf("%.6x", sha256.Sum256([]byte(cmp.Or(c.ID, c.From+"\x00"+c.Name))))
	if err := checkManifestType(c.Manifest); err != nil {
		return err
	}
	local := !InS3(c.From) && !InS3(c.To)
	if local { // first, because the removal of a manifest in the destination changes its mtime, and needs it writable
		if err = c.openSource(); err == nil {
			err = c.openDestination()
		}
	}
	if err := errors.Join(err, RemoveManifest(c.Manifest)); err != nil || local {
		return err
	}
	if InS3(c.From) {
		c.download, err = openBucket(ctx, c.From)
	} else {
		err = c.openSource()
	}
	if err != nil {
		return err
	}
	if InS3(c.To) {
		c.up, err = openBucket(ctx, c.To)
		return err
	}
	return c.openDestination()
}

func (c *stageCopy) close() {
	for _, t := range []*access.Root{c.from, c.to} {
		if t != nil {
			t.Close()
		}
	}
	if c.journal != nil {
		c.journal.f.Close()
	}
}

// jobs returns a job for each name. Only regular files count.
func (c *stageCopy) jobs(names []staged) []job {
	jobs := make([]job, len(names))
	for i, n := range names {
		jobs[i].run = func(ctx context.Context) (Result, error) { return Result{}, c.note(ctx, n) }
		if n.info.Mode().IsRegular() {
			jobs[i].files, jobs[i].size = 1, n.info.Size()
		}
	}
	return jobs
}

// files copies files, through the stock as far as it can. On the plain way each takes a whole place, however small it is.
func (c *stageCopy) files(ctx context.Context, names []staged) (err error) {
	if s := c.newStocker(); s != nil {
		if names, err = s.run(ctx, names); err != nil {
			return err
		}
	}
	_, err = c.copier.runJobs(ctx, c.jobs(names), func(job) int64 { return smallJobs })
	return err
}

// note copies a file and notes it in the journal, or among the failures. It returns an error if the staging cannot go on.
func (c *stageCopy) note(ctx context.Context, f staged) error {
	c.mu.Lock()
	had, known := c.journal.done[f.path]
	c.mu.Unlock()
	var e Entry
	var r Result
	var err error
	skip := known && had.isOf(f.info) && had.Changed.Equal(changeTime(f.info)) && c.has(ctx, &had)
	if skip {
		e, r = had, Result{Same: 1}
		c.copier.moved(0, had.Size)
	} else {
		err = c.inWritable(f.path, func() (err error) {
			e, r, err = c.file(ctx, f)
			return err
		})
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		c.fail(f.path, err)
		return nil
	}
	return c.count(f, e, r, false, !skip)
}

// count adds a file that is copied and verified to the result, and with write to the journal's file.
func (c *stageCopy) count(f staged, e Entry, r Result, cloned, write bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f.info.Mode().IsRegular() {
		c.result.add(Result{1, r.Same, e.Size, r.Resumed})
		c.copier.moved(1, 0)
	}
	if cloned {
		c.result.Cloned, c.result.ClonedBytes = c.result.Cloned+1, c.result.ClonedBytes+e.Size
	}
	if !write {
		c.journal.done[f.path] = e
		return nil
	}
	c.journaled = true
	return c.journal.add(e)
}
