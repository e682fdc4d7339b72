package transfer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/transfer/internal/plan"
)

// A Staging copies a tree from one mounted file system to another: into a job's space before the job, and out of it
// after. One of the two can be in S3.
//
//	plan      remove the old manifest; walk the source and make the directories
//	copy      file --read, SHA-256--> .rfs-part-XXXX --read again, SHA-256--> rename; a line in the journal
//	seal      symbolic and hard links, pipes and the attributes of directories; then the manifest
//
// With Stock, files that a cluster has already are cloned instead (stagestock.go).
//
// The result is that of cp -a, with two exceptions: a set-group-ID destination passes on its group, and a symbolic
// link that is named as the source is followed. The staging continues after a file fails. When it is started again,
// it skips the files in its journal, and those whose copies already have the right sum.
//
// Several processes, on several nodes, can share one staging. Each copies its part of the files. The one that
// finishes last seals. Different stagings can have the same destination at the same time.
type Staging struct {
	// From and To are local directories, or s3://BUCKET/PREFIX. From can also be a file, which is copied into To.
	From, To string
	// Name restricts the copy to this entry of From and everything below it. If it is empty, all entries are copied.
	Name string
	// ID distinguishes this staging from others with the same destination. All shares and all attempts must use the
	// same ID. The default is derived from From and Name.
	ID string
	// Attempt identifies one joint start of all shares. It keeps a share from mistaking another share's journal from
	// an earlier attempt for a finished one. Leave it empty if the shares are started separately.
	Attempt string
	// Manifest is the path of a file that lists all names with their sums. It is removed first, and written when
	// everything is copied and verified. It is optional, except for copies to S3, whose journal is stored next to it.
	Manifest string
	// Share is the zero-based index of this process among Shares processes. If Shares is 0, it defaults to 1.
	Share, Shares int
	// Jobs is the number of files that are copied at once. 0 means 4.
	Jobs int
	// Stock clones the files that the destination's cluster already has, from this user or in a public directory. The
	// other files are written, hashed and kept for later stagings. Fresh turns off the cloning, so that all files are
	// written.
	Stock, Fresh bool
	// Planned, Moved and Skipped are as in a Copier.
	Planned, Moved func(files int, bytes int64)
	Skipped        func(path, why string)
	// Dropped is called once for each extended attribute name that the destination does not support. May be nil.
	Dropped func(path, attribute string)
}

// StageResult is the outcome of a Staging.
type StageResult struct {
	Result
	// Sealed means that the whole tree is there. Otherwise other processes still copy their shares.
	Sealed bool     `json:"sealed"`
	Failed []string `json:"failed,omitempty"` // a line for each file that is not copied, with the reason
	// Cloned counts the files that were cloned from data already in the cluster. Files and Bytes include them.
	Cloned      int   `json:"cloned"`
	ClonedBytes int64 `json:"cloned_bytes"`
}

// Run copies the tree. If some files could not be copied, the error lists the first few, and the result lists all.
func (s *Staging) Run(ctx context.Context) (r StageResult, err error) {
	s.Shares = cmp.Or(s.Shares, 1)
	if s.Share < 0 || s.Share >= s.Shares {
		return r, fmt.Errorf("share %d of %d: %w", s.Share, s.Shares, rfs.ErrInvalid)
	}
	c := &stageCopy{Staging: s, failed: map[string]bool{}}
	c.copier = Copier{Jobs: s.Jobs, Planned: s.Planned, Moved: s.Moved}
	c.plan = plan.New(c.options())
	defer c.close()
	if err := c.open(ctx); err != nil {
		return r, fmt.Errorf("stage: %w", err)
	}
	if c.journal, err = openJournal(c.journalPath(s.Share)); err != nil {
		return r, fmt.Errorf("stage to %s: %w", s.To, err)
	}
	if err := c.prepare(ctx); err != nil {
		c.journal.removeIfEmpty()
		if c.topIsCopy && errors.Is(err, rfs.ErrInvalid) { // a retry would fail in the same way
			os.Remove(c.topMark())
		}
		return r, fmt.Errorf("stage %s: %w", s.From, err)
	}
	mine := c.share()
	c.copier.planned(mine)
	err = c.files(ctx, mine)
	if err == nil && c.Shares > 1 && c.up == nil { // the share that seals cannot sync the names of this node
		err = c.plan.FlushNames(ctx, mine)
	}
	if err == nil && (c.Shares > 1 || c.journaled) {
		err = c.journal.end(s.Attempt)
	}
	if err == nil {
		err = c.seal(ctx, mine)
	}
	return c.result, errors.Join(err, failure(c.result.Failed))
}

// failure returns an error that lists the files that were not copied, or nil if there are none.
func failure(failed []string) error {
	if len(failed) == 0 {
		return nil
	}
	const shown = 10
	text := strings.Join(failed[:min(shown, len(failed))], "\n  ")
	if more := len(failed) - shown; more > 0 {
		text += fmt.Sprintf("\n  and %d more", more)
	}
	return fmt.Errorf("%d of the files could not be copied; the same command copies the rest:\n  %s", len(failed), text)
}

// stageCopy is a Staging under way.
type stageCopy struct {
	*Staging
	copier       Copier // its FS is nil
	key          string // a hash of the ID, used in the names of journals and part files
	plan         *plan.Plan
	source       *plan.Step // the top of the plan
	only         string     // the source's name in the destination; empty if its entries go there directly
	to           *plan.Dir
	download, up *bucket      // download is set for a source in S3, and up for a destination in S3
	top          access.Facts // the attributes of the local destination
	topIsCopy    bool         // the destination is the copy of the source's top directory, and gets its attributes
	journal      *journal

	mu        sync.Mutex // guards what follows, and the journal
	result    StageResult
	failed    map[string]bool // the paths in result.Failed
	journaled bool            // this try has written to the journal
}

func (c *stageCopy) options() plan.Options {
	o := plan.Options{Durable: true, SplitsLinks: true, Jobs: cmp.Or(c.Jobs, 4), MaxPath: maxPath}
	o.Keep = plan.Keep{Owners: access.KeepsOwners(), HardLinks: !InS3(c.To), Specials: !InS3(c.To), StripsACLs: true, StripsXattrs: true}
	o.Report = func(s *plan.Step) {
		if s.Err != nil {
			c.fail(s.Dst(), s.Err)
		}
	}
	o.Refused = func(s *plan.Step, _ string, err error) { c.fail(s.Dst(), err) } // the content is still copied
	// Report relative paths, since a job's space may have a path private to this process.
	if c.Skipped != nil {
		o.Skipped = serial(func(path, why string) { c.Skipped(strings.TrimPrefix(path, c.source.From.Show("")), why) })
	}
	if c.Dropped != nil {
		o.Dropped = func(s *plan.Step, key string) { c.Dropped(s.Dst(), key) }
	}
	return o
}

// copiesTop reports whether the staging copies the entries of one local directory directly into another.
func (c *stageCopy) copiesTop() bool { return !InS3(c.From) && !InS3(c.To) && c.only == "" }

// notes returns the path prefix of the staging's temporary files, such as its journals. They are next to the
// manifest, or else in the destination.
func (c *stageCopy) notes() string {
	return cmp.Or(c.Manifest, filepath.Join(c.To, ".rfs-staging")) + "." + c.key + ".part-"
}

// journalPath names the journal of a share.
func (c *stageCopy) journalPath(share int) string {
	return fmt.Sprintf("%s%d-of-%d", c.notes(), share+1, c.Shares)
}

// topMark returns the path of an empty marker file. The marker tells other shares and later attempts that the
// destination is the copy of the source's top directory. Its name includes the inode number, so that it does not
// apply to another destination with the same manifest.
func (c *stageCopy) topMark() string { return fmt.Sprint(c.notes(), "top-", c.top.ID.Ino) }

func (c *stageCopy) topIsMarked() bool {
	if !c.copiesTop() {
		return false
	}
	_, err := os.Lstat(c.topMark())
	return err == nil
}

// isShared reports whether one of the shares copies the name. The others are left to the process that seals.
func (c *stageCopy) isShared(s *plan.Step) bool { return c.up != nil || s.Carries() }

// share returns the files that this process copies. The largest ones are dealt out first, so that the shares are
// about equal.
func (c *stageCopy) share() (mine []*plan.Step) {
	files := plan.Select(c.plan.Steps, c.isShared)
	slices.SortStableFunc(files, func(a, b *plan.Step) int { return cmp.Compare(sizeOf(&b.Want), sizeOf(&a.Want)) })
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
		c.result.Failed = append(c.result.Failed, fmt.Sprintf("%s: %v", path, plan.Plain(err)))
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
	// This comes first, because removing a manifest from the destination changes its mtime, and needs it to be
	// writable.
	if local {
		if err = c.openSource(ctx); err == nil {
			err = c.openDestination(ctx)
		}
	}
	if err := errors.Join(err, RemoveManifest(c.Manifest)); err != nil || local {
		return err
	}
	if InS3(c.From) {
		c.download, err = openBucket(ctx, c.From)
	} else {
		err = c.openSource(ctx)
	}
	if err != nil {
		return err
	}
	if InS3(c.To) {
		c.to = &plan.Dir{Path: c.To}
		c.up, err = openBucket(ctx, c.To)
		return err
	}
	return c.openDestination(ctx)
}

func (c *stageCopy) close() {
	c.plan.Close()
	if c.journal != nil {
		c.journal.f.Close()
	}
}

// files copies files, through the stock where possible. Each of the remaining files counts as a full job, however
// small it is.
func (c *stageCopy) files(ctx context.Context, names []*plan.Step) (err error) {
	if s := c.newStocker(); s != nil {
		if names, err = s.run(ctx, names); err != nil {
			return err
		}
	}
	return c.copier.runJobs(ctx, jobsFor(names, c.note), func(job) int64 { return smallJobs })
}

// note copies a file, and records it in the journal or as a failure. It returns an error only if the staging cannot
// continue.
func (c *stageCopy) note(ctx context.Context, f *plan.Step) error {
	c.mu.Lock()
	had, known := c.journal.done[f.Dst()]
	c.mu.Unlock()
	var e Entry
	var r Result
	var err error
	skip := known && had.isOf(&f.Want) && had.Changed.Equal(timeOf(f.Want.Ctime)) && c.has(ctx, &had)
	if skip {
		e, r = had, Result{Same: 1}
		c.copier.moved(0, had.Size)
	} else {
		e, r, err = c.file(ctx, f)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil {
		c.plan.Done(ctx, f, err)
		return nil
	}
	return c.count(f, e, r, false, !skip)
}

// count adds a copied and verified file to the result. If write is true, it also appends the file to the journal on
// disk.
func (c *stageCopy) count(f *plan.Step, e Entry, r Result, cloned, write bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.failed[f.Dst()] { // an attribute could not be set
		return nil
	}
	if f.Want.IsFile() {
		c.result.add(Result{1, r.Same, e.Size, r.Resumed})
		c.copier.moved(1, 0)
	}
	if cloned {
		c.result.Cloned, c.result.ClonedBytes = c.result.Cloned+1, c.result.ClonedBytes+e.Size
	}
	if !write {
		c.journal.done[f.Dst()] = e
		return nil
	}
	c.journaled = true
	return c.journal.add(e)
}
