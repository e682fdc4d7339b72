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
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/access"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
)

// Get copies files of rfs, and with recursive also whole trees, to a local path. If
// that is a directory, the copies go into it; else the path is the copy's name.
func (c *Copier) Get(ctx context.Context, from []string, to string, recursive bool) (r Result, err error) {
	ctx, done := c.FS.Bind(ctx)
	defer done()
	if len(from) > 1 && !isLocalDir(to) {
		return r, fmt.Errorf("get to %s: %w: several files need an existing directory", to, rfs.ErrNotDir)
	}
	var p getPlan
	open := trees{}
	defer open.close()
	for _, f := range from {
		a, err := c.FS.Walk(ctx, f)
		if err != nil {
			return r, fmt.Errorf("get %s: %w", f, err)
		}
		if a.IsDir() && !recursive {
			return r, fmt.Errorf("get %s: %w: give -r to copy it and everything below it", f, rfs.ErrIsDir)
		}
		if !a.IsDir() && strings.HasSuffix(to, "/") && !isLocalDir(to) {
			return r, fmt.Errorf("get %s to %s: %w: mkdir %s", f, to, rfs.ErrNotDir, to)
		}
		t, name, err := open.destination(to, filepath.Join(".", path.Base(path.Clean("/"+f))))
		if err != nil {
			return r, fmt.Errorf("get %s: %w", f, err)
		}
		at := getJob{tree: t, from: path.Clean("/" + f), to: name, attr: a}
		switch {
		case a.IsRegular():
			p.files = append(p.files, at)
		case !a.IsDir():
			return r, fmt.Errorf("get %s: not a regular file: %w", f, rfs.ErrInvalid)
		default:
			if err := c.planGet(ctx, &p, at); err != nil {
				return r, fmt.Errorf("get %s: %w", f, err)
			}
		}
	}
	// Files that were made one after the other share packs. Those of one directory stay together, and share its descriptor.
	slices.SortStableFunc(p.files, func(a, b getJob) int {
		return cmp.Or(cmp.Compare(a.attr.Parent, b.attr.Parent), cmp.Compare(a.attr.Inode, b.attr.Inode))
	})
	jobs := make([]job, len(p.files))
	for i, f := range p.files {
		jobs[i] = job{1, f.attr.Size, func(ctx context.Context) (Result, error) { return c.getFile(ctx, f) }}
	}
	c.planned(jobs)
	if r, err = c.runJobs(ctx, jobs, bySize); err != nil {
		return r, err
	}
	return r, c.finishGet(ctx, &p)
}

// getPlan lists the files and symbolic links that a Get copies, and the directories that it made. Symbolic links are made after all files.
// Directories get their attributes last, because these may forbid writing into them.
type getPlan struct{ files, symlinks, madeDirs []getJob }

// getJob is a file, link or directory to copy, and its destination.
type getJob struct {
	tree     *access.Root
	from, to string
	attr     attr.Attr
}

// planGet makes a local directory, and adds everything below the source to the plan.
func (c *Copier) planGet(ctx context.Context, p *getPlan, dir getJob) error {
	if dir.to != "." {
		made, err := dir.tree.EnsureDir(dir.to)
		if err != nil {
			return err
		}
		if made {
			p.madeDirs = append(p.madeDirs, dir)
		}
	}
	return ForEachEntry(ctx, c.FS, dir.attr.Inode, func(e attr.DirEntry) error {
		if !filepath.IsLocal(e.Name) {
			return fmt.Errorf("name %q leads out of the tree: %w", e.Name, rfs.ErrInvalid)
		}
		at := getJob{tree: dir.tree, from: path.Join(dir.from, e.Name), to: filepath.Join(dir.to, e.Name), attr: *e.Attr}
		switch e.Attr.Type() {
		case attr.TypeDir:
			return c.planGet(ctx, p, at)
		case attr.TypeFile:
			p.files = append(p.files, at)
		case attr.TypeLink:
			p.symlinks = append(p.symlinks, at)
		default:
			c.skipped(at.from, "not a regular file")
		}
		return nil
	})
}

// finishGet makes the symbolic links, and gives the directories that were made their attributes, the deepest first.
func (c *Copier) finishGet(ctx context.Context, p *getPlan) error {
	for _, l := range p.symlinks {
		target, err := c.FS.Readlink(ctx, l.attr.Inode)
		if err == nil {
			err = l.tree.EnsureSymlink(target, l.to)
		}
		if err == nil && access.KeepsOwners() {
			err = l.tree.Lchown(l.to, int(l.attr.UID), int(l.attr.GID))
		}
		if err != nil {
			return fmt.Errorf("get %s: %w", l.from, err)
		}
	}
	for _, d := range slices.Backward(p.madeDirs) {
		if err := d.tree.SetAttrs(d.to, &d.attr); err != nil {
			return fmt.Errorf("get %s: %w", d.from, err)
		}
	}
	return nil
}

// ForEachEntry calls do for every entry of a directory of rfs, with its attributes.
func ForEachEntry(ctx context.Context, files *client.FS, dir rfs.InodeID, do func(attr.DirEntry) error) error {
	return paging.Dir(ctx, files.ReadDir, dir, true).Each(do)
}

// getFile copies one file.
func (c *Copier) getFile(ctx context.Context, j getJob) (r Result, err error) {
	a, err := c.FS.Getattr(ctx, j.attr.Inode)
	if err != nil {
		return r, fmt.Errorf("get %s: %w", j.from, err)
	}
	g := get{c: c, attr: a}
	to, name, err := j.tree.Enter(j.to)
	if err == nil {
		err = g.run(ctx, to, name)
		j.tree.Leave(to)
	}
	if err != nil {
		return r, fmt.Errorf("get %s to %s: %w", j.from, filepath.Join(j.tree.Name(), j.to), err)
	}
	c.moved(1, 0)
	return Result{Files: 1, Same: g.same, Bytes: a.Size, Resumed: g.resumed}, nil
}

// get is the copy of one file out of rfs.
type get struct {
	c       *Copier
	attr    attr.Attr
	sum     string // SHA-256 of the copied bytes, in hex
	resumed int64  // bytes that an earlier try copied
	same    int    // 1 if the local file is unchanged since an earlier copy
}

func (g *get) run(ctx context.Context, t *access.Folder, to string) error {
	if info, err := t.Lstat(to); err == nil {
		if info.IsDir() {
			return rfs.ErrIsDir
		}
		if info.Mode().IsRegular() && info.Size() == g.attr.Size && info.ModTime().Equal(time.Unix(0, g.attr.Mtime)) {
			g.same = 1
			g.c.moved(0, g.attr.Size)
			if access.KeepsOwners() && !ownershipOf(info).matches(&g.attr) {
				return t.SetAttrs(to, &g.attr)
			}
			return nil
		}
	}
	part := partName(to, g.attr.Size, g.attr.Mtime)
	out, err := t.OpenPart(part)
	if err != nil {
		return err
	}
	err = g.fill(ctx, out)
	if err == nil {
		err = g.verify(ctx)
		if errors.Is(err, ErrMismatch) {
			_ = t.Remove(part) // the next try must not resume it
		}
	}
	if err == nil {
		err = t.SetAttrs(part, &g.attr)
	}
	if err == nil {
		err = out.Sync()
	}
	if err = errors.Join(err, out.Close()); err != nil {
		return err
	}
	return t.Rename(part, to)
}

// fill copies the rest of the file into the part file. Earlier tries only ever appended whole chunks to the part, so
// fill keeps these.
func (g *get) fill(ctx context.Context, out *os.File) error {
	info, err := out.Stat()
	if err != nil {
		return err
	}
	off := info.Size() / chunk * chunk
	if off > g.attr.Size {
		off = 0
	}
	s := newStream(g.c, out, nil, g.attr.Size)
	defer s.free()
	if err := s.resume(ctx, out, off); err != nil {
		return err
	}
	if off != info.Size() {
		if err := out.Truncate(off); err != nil {
			return err
		}
	}
	err = g.c.read(ctx, g.attr.Inode, s)
	g.resumed, g.sum = off, s.hex()
	if err == nil && s.off != g.attr.Size {
		err = fmt.Errorf("the file had %d bytes and now has %d: copy it again when nobody writes to it", g.attr.Size, s.off)
	}
	return err
}

// verify compares the copy with the sum that put recorded, if the file was not changed since. Without
// a recorded sum it reads the source again, if the Copier is to verify.
func (g *get) verify(ctx context.Context) (err error) {
	want := g.c.recordedSum(ctx, g.attr)
	if want == "" && g.c.Verify {
		_, want, err = g.c.readSum(ctx, g.attr.Inode, g.attr.Size)
	}
	if err != nil || want == "" {
		return err
	}
	return compareSums(g.sum, want)
}
