package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// openSource opens the local source.
func (c *stageCopy) openSource(ctx context.Context) (err error) {
	at := c.From
	if c.only = c.Name; c.only != "" {
		at += "/" + c.only
	}
	if c.source, _, err = c.plan.Named(ctx, nil, at, true); err != nil {
		return fmt.Errorf("%s: %w", at, plan.Plain(err))
	}
	if c.only == "" && !c.source.Want.IsDir() {
		c.only = filepath.Base(at)
	}
	in, err1 := plan.Stat(ctx, nil, strings.TrimSuffix(at, c.only)+".")
	to, err2 := plan.Stat(ctx, nil, c.To)
	if c.only != "" && err1 == nil && err2 == nil && in.ID == to.ID {
		return fmt.Errorf("%s is in %s already: name another destination: %w", at, c.To, rfs.ErrInvalid)
	}
	return nil
}

// openDestination opens the local destination, and makes it unless it exists.
//
// An existing destination keeps its attributes, because it may be a project's directory. It is treated as the copy of
// the source's top only if an earlier run seems to have created it: it has the marker file, or the source's mtime, or
// is read-only like the source.
func (c *stageCopy) openDestination(ctx context.Context) (err error) {
	parent := filepath.Dir(filepath.Clean(c.To))
	if err := os.MkdirAll(parent, 0o777); err != nil {
		return err
	}
	if c.copiesTop() {
		mode := FileMode(c.source.From.ModeWithoutACL(ctx, ".", c.source.Want.Mode)&0o1777 | 0o700)
		err = plan.WithoutUmask(func() error { return os.Mkdir(c.To, mode) })
	} else {
		err = os.Mkdir(c.To, 0o777)
	}
	made := err == nil
	if !made && !errors.Is(err, os.ErrExist) {
		return err
	}
	if c.to, err = c.plan.Open(ctx, nil, c.To); err != nil {
		return err
	}
	if c.top, err = c.to.Lstat(ctx, "."); err != nil {
		return err
	}
	c.topIsCopy = c.copiesTop() && (made || c.topIsMarked() || (c.plan.Owners || int(c.top.UID) == os.Geteuid()) &&
		(c.topGotTimeOf(&c.source.Want) || (c.top.Mode|c.source.Want.Mode)&0o200 == 0))
	above, err := plan.Stat(ctx, nil, parent)
	inherited := err == nil && above.Mode&syscall.S_ISGID != 0 && above.GID == c.top.GID
	if c.top.Mode&syscall.S_ISGID != 0 && (inherited || !c.topIsCopy) {
		c.plan.Group = &c.top.GID
	}
	if !c.topIsCopy {
		return nil
	}
	return c.markTop(ctx)
}

// markTop creates the marker file (see topMark). It must run before anything else changes the destination's mtime.
func (c *stageCopy) markTop(ctx context.Context) error {
	c.source.To, c.source.Target = c.to, "."
	c.plan.Unlock(ctx, c.source)
	mark, err := os.OpenFile(c.topMark(), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, os.ErrExist) {
		return nil
	} else if err != nil {
		return err
	}
	return mark.Close()
}

// topGotTimeOf reports whether an earlier run has given the destination the source's mtime. Two directories that were
// changed in one tick of the clock have the same mtime, too. So the destination must also have the source's
// permissions, or have been made after that time.
func (c *stageCopy) topGotTimeOf(source *access.Facts) bool {
	if c.top.Mtime != source.Mtime {
		return false
	}
	var x unix.Statx_t
	known := unix.Statx(unix.AT_FDCWD, c.To, 0, unix.STATX_BTIME, &x) == nil && x.Mask&unix.STATX_BTIME != 0
	return c.top.Mode&0o777 == source.Mode&0o777 || known && time.Unix(x.Btime.Sec, int64(x.Btime.Nsec)).After(timeOf(source.Mtime))
}

// prepare builds the plan, and creates the destination's directories.
func (c *stageCopy) prepare(ctx context.Context) (err error) {
	view := c.withoutNotes
	if c.download != nil {
		c.source = &plan.Step{Root: &plan.Root{From: &plan.Dir{Path: c.From}, Source: "."}, Want: access.Facts{Mode: attr.TypeDir}}
		if view, err = c.download.view(ctx); err != nil {
			return err
		}
	}
	if err := c.source.Into(ctx, c.to, cmp.Or(c.only, ".")); err != nil {
		return err
	}
	c.source.View, c.source.Passive = view, c.only == "" && !c.topIsCopy
	if err := c.plan.Add(ctx, c.source); err != nil || c.up != nil {
		return err
	}
	c.plan.MakeDirs(ctx, c.plan.Steps)
	return cmp.Or(ctx.Err(), c.checkManifest(ctx))
}

// withoutNotes is the View of a local source. It hides the staging's own journals, which are inside the source if the
// manifest is.
func (c *stageCopy) withoutNotes(ctx context.Context, dir *plan.Step) ([]*plan.Step, error) {
	all, err := plan.SourceSide(ctx, dir)
	mark := "." + c.key + ".part-"
	return slices.DeleteFunc(all, func(s *plan.Step) bool { return strings.Contains(s.Name, mark) }), err
}

// checkManifest refuses a manifest that would replace one of the copies.
func (c *stageCopy) checkManifest(ctx context.Context) error {
	if c.Manifest == "" {
		return nil
	}
	in, err := plan.Stat(ctx, nil, filepath.Dir(c.Manifest))
	for _, s := range c.plan.Steps {
		if err != nil || path.Base(s.Dst()) != filepath.Base(c.Manifest) {
			continue
		}
		if dir, err := c.to.Lstat(ctx, path.Dir(s.Dst())); err == nil && dir.ID == in.ID {
			return fmt.Errorf("the manifest %s would replace the copy of %s: give it another name: %w", c.Manifest, s.Dst(), rfs.ErrInvalid)
		}
	}
	return nil
}
