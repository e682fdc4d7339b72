package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/tree/access"
	"rfs/transfer/internal/plan"
)

// seal finishes the staging once all shares have tried their files: it creates links and special files, and sets the
// attributes of directories. If nothing has failed, it writes the manifest.
func (c *stageCopy) seal(ctx context.Context, mine []*plan.Step) error {
	// Check the marker again, because the share that created the destination may have written it after this one
	// started. Do so before reading the journals, because another sealing process removes them first and the marker
	// last.
	if !c.topIsCopy && c.topIsMarked() {
		c.topIsCopy, c.source.Passive, c.source.Action = true, false, plan.Attributes
	}
	done, ended, err := c.allShares()
	if err != nil || !ended {
		return err
	}
	if err := c.copyMissing(ctx, done, mine); err != nil {
		return err
	}
	if c.up == nil {
		c.plan.MakeOthers(ctx, c.plan.Steps, func(ctx context.Context, files []*plan.Step) {
			err = cmp.Or(err, c.copyInto(ctx, done, files))
		})
		if err != nil {
			return err
		}
		c.plan.SealDirs(ctx, plan.Select(c.plan.Steps, func(s *plan.Step) bool { return s.Dst() != "." }))
		err = c.syncAll()
	}
	if err = cmp.Or(ctx.Err(), err); err != nil || len(c.failed) > 0 {
		return err
	}
	return c.finish(ctx, c.entries(done))
}

func (c *stageCopy) syncAll() error {
	d, err := access.OpenDir(c.to.Volume, ".")
	if err != nil {
		return err
	}
	defer d.Close()
	return errors.Join(access.SyncOpenDir(d), unix.Syncfs(int(d.Fd()))) // syncfs does not reach rfs
}

// entries returns the lines of the manifest. done holds the entries from the journals of all shares.
func (c *stageCopy) entries(done map[string]Entry) (all []Entry) {
	for _, s := range plan.Select(c.plan.Steps, func(s *plan.Step) bool { return s.Want.Exists() && (s != c.source || c.download == nil) }) {
		first := cmp.Or(s.First, s)
		e := done[first.Dst()]
		if !c.isShared(first) {
			e = newEntry(first.Dst(), &first.Want)
			e.Target, e.RawTarget = first.Link, raw(first.Link)
		}
		if s != first {
			e.Path, e.Raw, e.Same, e.RawSame = s.Dst(), raw(s.Dst()), first.Dst(), raw(first.Dst())
		}
		e.Listed, e.Changed = time.Time{}, time.Time{}
		all = append(all, e)
	}
	return all
}

// finish sets the top directory's attributes, writes the manifest and removes the temporary files. If these files are
// in the top directory, it sets the attributes last.
func (c *stageCopy) finish(ctx context.Context, entries []Entry) error {
	in, err := plan.Stat(ctx, nil, filepath.Dir(c.notes()))
	inTop := err == nil && c.topIsCopy && in.ID == c.top.ID
	if inTop {
		c.plan.Unlock(ctx, c.source)
	} else if err := c.sealTop(ctx); err != nil {
		return err
	}
	if c.Manifest != "" {
		if err := writeManifest(c.Manifest, entries); err != nil {
			return err
		}
	}
	if err := c.removeNotes(); err != nil {
		return err
	}
	if inTop {
		if err := c.sealTop(ctx); err != nil {
			return errors.Join(err, RemoveManifest(c.Manifest))
		}
	}
	c.result.Sealed = true
	return nil
}

func (c *stageCopy) sealTop(ctx context.Context) error {
	if !c.topIsCopy {
		return nil
	}
	if err := c.plan.Seal(ctx, c.source); err != nil {
		return fmt.Errorf("%s: %w", c.To, err)
	} else if c.failed["."] {
		return fmt.Errorf("%s lacks an attribute of its source", c.To)
	}
	return nil
}

// removeNotes removes the journals, including those of attempts with a different number of shares, and then the marker
// file (see topMark).
func (c *stageCopy) removeNotes() error {
	c.journal.f.Close() // NFS would keep an open file under another name
	var paths []string
	for i := range c.Shares {
		paths = append(paths, c.journalPath(i))
	}
	dir, prefix := filepath.Split(c.notes())
	names, _ := os.ReadDir(dir + ".") // the user may only be allowed to write there
	for _, e := range names {
		if strings.HasPrefix(e.Name(), prefix) && !strings.HasSuffix(e.Name(), fmt.Sprint("-of-", c.Shares)) {
			paths = append(paths, dir+e.Name())
		}
	}
	if c.topIsCopy {
		paths = append(paths, c.topMark())
	}
	for _, path := range paths {
		if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// allShares returns the entries of all journals, and whether all have ended.
func (c *stageCopy) allShares() (done map[string]Entry, ended bool, err error) {
	done = map[string]Entry{}
	for i := range c.Shares {
		if i == c.Share {
			continue
		}
		j, err := readJournal(c.journalPath(i))
		if errors.Is(err, os.ErrNotExist) { // not begun yet, or sealed by another process meanwhile
			return nil, false, nil
		}
		if err != nil || !j.ended || c.Attempt != "" && j.attempt != c.Attempt {
			return nil, false, err
		}
		maps.Copy(done, j.done)
	}
	maps.Copy(done, c.journal.done)
	return done, true, nil
}

// copyMissing copies the files that other shares should have copied. Those shares may have failed, seen a different
// tree, or finished so long ago that their copies are gone.
func (c *stageCopy) copyMissing(ctx context.Context, done map[string]Entry, share []*plan.Step) error {
	mine := map[string]bool{}
	for _, n := range share {
		mine[n.Dst()] = true
	}
	var missing []*plan.Step
	for _, n := range plan.Select(c.plan.Steps, c.isShared) {
		if mine[n.Dst()] {
			continue
		}
		// Trust the journals of the current attempt, because checking each of their files would take as long as
		// copying a share.
		e, ok := done[n.Dst()]
		if !ok || !e.isOf(&n.Want) || c.Attempt == "" && e.Type == "file" && !c.has(ctx, &e) {
			missing = append(missing, n)
		}
	}
	return c.copyInto(ctx, done, missing)
}

// copyInto copies files, and adds their entries to done.
func (c *stageCopy) copyInto(ctx context.Context, done map[string]Entry, files []*plan.Step) error {
	err := c.files(ctx, files)
	for _, n := range files {
		done[n.Dst()] = c.journal.done[n.Dst()]
	}
	return err
}
