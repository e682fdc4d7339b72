package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"rfs/internal/tree/access"
)

// seal ends the staging once all shares have tried their files: it adds the names that are no files of their own, and gives
// directories their attributes. If nothing has failed, it writes the manifest.
func (c *stageCopy) seal(ctx context.Context) error {
	// The share that made the destination may have marked it after this one began. Another one that seals removes the mark after the journals.
	c.topIsCopy = c.topIsCopy || c.topIsMarked()
	done, ended, err := c.allShares()
	if err != nil || !ended {
		return err
	}
	if err := c.copyMissing(ctx, done); err != nil {
		return err
	}
	entries := make([]Entry, len(c.names))
	for i, n := range c.names {
		if err := ctx.Err(); err != nil {
			return err
		}
		err := c.inWritable(n.path, func() (err error) {
			entries[i], err = c.name(n, done)
			return err
		})
		if err != nil {
			c.fail(n.path, err)
		}
		entries[i].Listed, entries[i].Changed = time.Time{}, time.Time{}
	}
	if c.up == nil {
		if err := c.sealDirs(); err != nil {
			return err
		}
	}
	if len(c.failed) > 0 {
		return nil
	}
	return c.finish(slices.DeleteFunc(entries, func(e Entry) bool { return e.Path == "" }))
}

// finish gives the top directory its attributes, writes the manifest and removes the notes. If those are in the top directory, that comes last.
func (c *stageCopy) finish(entries []Entry) error {
	in, err := os.Stat(filepath.Dir(c.notes()))
	inTop := err == nil && c.topIsCopy && os.SameFile(in, c.top)
	if inTop {
		c.makeWritable(".")
	} else if err := c.sealTop(); err != nil {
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
		if err := c.sealTop(); err != nil {
			return errors.Join(err, RemoveManifest(c.Manifest))
		}
	}
	c.result.Sealed = true
	return nil
}

func (c *stageCopy) sealTop() error {
	if !c.topIsCopy {
		return nil
	}
	if err := c.sealDir(c.names[0]); err != nil {
		return fmt.Errorf("%s: %w", c.To, err)
	}
	return nil
}

// removeNotes removes the journals, also those of tries with another number of shares, and then the mark of the top directory.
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

// copyMissing copies what the other shares have left: they failed, or saw another tree, or ended so long ago that their copies are gone.
func (c *stageCopy) copyMissing(ctx context.Context, done map[string]Entry) error {
	mine := map[string]bool{}
	for _, n := range c.share() {
		mine[n.path] = true
	}
	var missing []staged
	for _, n := range c.names {
		if !c.isShared(n) || mine[n.path] {
			continue
		}
		// The journals of this attempt are fresh, and a look at each of their files would take as long as a share.
		e, ok := done[n.path]
		if !ok || !e.isOf(n.info) || c.Attempt == "" && e.Type == "file" && !c.has(ctx, &e) {
			missing = append(missing, n)
		}
	}
	err := c.files(ctx, missing)
	for _, n := range missing {
		done[n.path] = c.journal.done[n.path]
	}
	return err
}

// name returns the manifest's entry of a name, and makes it if it is a link or a special file. The entry is empty if the name is skipped.
func (c *stageCopy) name(n staged, done map[string]Entry) (e Entry, err error) {
	e = newEntry(n.path, n.info)
	switch {
	case c.isShared(n):
		return done[n.path], nil
	case n.info.IsDir():
		return e, nil
	case c.failed[n.same]:
		return e, fmt.Errorf("it is another name of %s", n.same)
	case n.same != "":
		if e = done[n.same]; e.Path == "" {
			c.copier.skipped(n.path, uncopyable(n.info.Mode()))
			return e, nil
		}
		e.Path, e.Raw, e.Same, e.RawSame = n.path, raw(n.path), n.same, raw(n.same)
		return e, c.hardLink(n)
	case e.Type == "link":
		if e.Target, err = c.from.Readlink(n.path); err == nil {
			e.RawTarget, err = raw(e.Target), c.symlink(e.Target, n)
		}
	default:
		// Only root makes devices, and some file systems have no special files. These have no results.
		if err = c.special(n); errors.Is(err, syscall.EPERM) || errors.Is(err, errors.ErrUnsupported) {
			c.copier.skipped(n.path, uncopyable(n.info.Mode()))
			e, err = Entry{}, nil
		}
	}
	done[n.path] = e // for its other names
	return e, err
}

func (c *stageCopy) hardLink(n staged) error {
	want, err := c.to.Lstat(n.same)
	if err != nil {
		return err
	}
	if have, err := c.to.Lstat(n.path); err == nil && os.SameFile(have, want) {
		return nil
	}
	return c.to.Replace(n.path, func(path string) error { return c.to.Link(n.same, path) })
}

func (c *stageCopy) symlink(target string, n staged) error {
	if err := c.to.ForceSymlink(target, n.path); err != nil {
		return err
	}
	return c.copyNameAttrs(n)
}

// special makes a pipe, a socket or a device.
func (c *stageCopy) special(n staged) error {
	st := access.StatOf(n.info)
	if have, err := c.to.Lstat(n.path); err != nil || have.Mode().Type() != n.info.Mode().Type() || access.StatOf(have).Rdev != st.Rdev {
		dir, err := c.to.Open(filepath.Dir(n.path))
		if err != nil {
			return err
		}
		defer dir.Close()
		err = c.to.Replace(n.path, func(path string) error {
			return unix.Mknodat(int(dir.Fd()), filepath.Base(path), st.Mode&syscall.S_IFMT|0o600, int(st.Rdev))
		})
		if err != nil {
			return err
		}
	}
	return c.copyNameAttrs(n)
}

// sealDirs gives the directories below the top their attributes, and makes all new names durable.
func (c *stageCopy) sealDirs() error {
	for _, n := range slices.Backward(c.names) { // a parent's mode may shut out its owner
		if n.info.IsDir() && n.path != "." && !c.failed[n.path] {
			if err := c.sealDir(n); err != nil {
				c.fail(n.path, err)
			}
		}
	}
	d, err := c.to.Open(".")
	if err != nil {
		return err
	}
	defer d.Close()
	return errors.Join(access.SyncOpenDir(d), unix.Syncfs(int(d.Fd())))
}

func (c *stageCopy) sealDir(n staged) error {
	var source content
	if c.from != nil {
		f, err := c.from.OpenFile(n.path, os.O_RDONLY|syscall.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		source = f
	}
	d, err := c.to.OpenFile(n.path, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer d.Close()
	// syncfs does not reach a file system in user space, such as rfs.
	return errors.Join(c.copyAttrs(n.path, source, n.info, d), access.SyncOpenDir(d))
}
