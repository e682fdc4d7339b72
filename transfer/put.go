package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// Put copies local files, and with recursive also whole trees, to a path in rfs. If
// that is a directory, the copies go into it; else the path is the copy's name.
func (c *Copier) Put(ctx context.Context, from []string, to string, recursive bool) (r Result, err error) {
	ctx, done := c.FS.Bind(ctx)
	defer done()
	a, err := c.FS.Walk(ctx, to)
	if err != nil && !errors.Is(err, rfs.ErrNotFound) {
		return r, fmt.Errorf("put to %s: %w", to, err)
	}
	into := err == nil && a.IsDir()
	if len(from) > 1 && !into {
		return r, fmt.Errorf("put to %s: %w: several files need an existing directory: rfs mkdir %s", to, rfs.ErrNotDir, to)
	}
	p := putPlan{c: c, trees: trees{}, dirs: map[rfs.InodeID]bool{}}
	defer p.trees.close()
	for _, f := range from {
		if err := p.planPath(ctx, f, to, into, recursive); err != nil {
			return r, fmt.Errorf("put %s: %w", f, err)
		}
	}
	p.batch()
	end := c.FS.DelayNames()
	c.planned(p.jobs)
	r, err = c.runJobs(ctx, p.jobs, bySize)
	if end(); err != nil {
		return r, err
	}
	return r, p.finish(ctx)
}

// putPlan lists the files that a Put copies, and the directories that it made. Directories get their mtimes last,
// because copying into them changes it.
type putPlan struct {
	c        *Copier
	trees    trees
	jobs     []job
	small    []source
	dirs     map[rfs.InodeID]bool // of the jobs' copies
	madeDirs []putDir
}

// A source is a local file, and where its copy goes.
type source struct {
	t    *access.Root
	from string
	size int64
	dir  rfs.InodeID
	name string
}

const (
	// Files of up to smallFile bytes are copied in batches. A batch is made durable together, so that its files share packs, and a flush of the
	// targets' disks.
	smallFile             = 128 << 10
	leastBatch, mostBatch = 32, 256
	// finishing is how many files of a batch get their names at a time.
	finishing = 8
)

type putDir struct {
	id   rfs.InodeID
	info fs.FileInfo
}

// planPath adds the files at and below a local path to the plan. It makes directories and symbolic links at once.
func (p *putPlan) planPath(ctx context.Context, from, to string, into, recursive bool) error {
	info, err := os.Stat(from)
	if err != nil {
		return err
	}
	if info.IsDir() && !recursive {
		return fmt.Errorf("%w: give -r to copy it and everything below it", rfs.ErrIsDir)
	}
	if !info.IsDir() && !into && strings.HasSuffix(to, "/") {
		return fmt.Errorf("%s: %w: rfs mkdir %s", to, rfs.ErrNotDir, to)
	}
	if kind := uncopyable(info.Mode()); kind != "" {
		return fmt.Errorf("it is %s: %w", kind, rfs.ErrInvalid)
	}
	dir, name := path.Split(path.Clean("/" + to))
	if into {
		dir, name = to, filepath.Base(filepath.Clean(from))
	}
	parent, err := p.c.FS.Walk(ctx, dir)
	if err != nil {
		return err
	}
	if info.IsDir() {
		t, err := p.trees.open(from)
		if err != nil {
			return err
		}
		if name == "/" || name == "." || name == ".." { // their content goes into the parent itself
			return p.planTree(ctx, t, ".", parent.Inode)
		}
		return p.planDir(ctx, t, ".", parent.Inode, name, info)
	}
	if from, err = filepath.EvalSymlinks(from); err != nil { // a link that the user named is followed
		return err
	}
	t, err := p.trees.open(filepath.Dir(from))
	if err == nil {
		p.file(t, filepath.Base(from), info.Size(), parent.Inode, name)
	}
	return err
}

// planTree adds the content of a local directory to the plan, as the content of the directory dir of rfs.
func (p *putPlan) planTree(ctx context.Context, t *access.Root, from string, dir rfs.InodeID) error {
	list, err := fs.ReadDir(t.FS(), filepath.ToSlash(from))
	if err != nil {
		return err
	}
	for _, e := range list {
		if err := ctx.Err(); err != nil {
			return err
		}
		at := filepath.Join(from, e.Name())
		info, err := t.Lstat(at)
		if err != nil {
			return err
		}
		switch kind := uncopyable(info.Mode()); {
		case kind != "":
			p.c.skipped(filepath.Join(t.Name(), at), kind)
		case info.IsDir():
			err = p.planDir(ctx, t, at, dir, e.Name(), info)
		case info.Mode()&fs.ModeSymlink != 0:
			var target string
			if target, err = t.Readlink(at); err == nil {
				err = p.link(ctx, dir, e.Name(), target, info)
			}
		default:
			p.file(t, at, info.Size(), dir, e.Name())
		}
		if err != nil {
			return fmt.Errorf("%s: %w", at, err)
		}
	}
	return nil
}

func (p *putPlan) file(t *access.Root, from string, size int64, dir rfs.InodeID, name string) {
	p.dirs[dir] = true
	s := source{t, from, size, dir, name}
	if size <= smallFile {
		p.small = append(p.small, s)
		return
	}
	p.jobs = append(p.jobs, job{1, size, func(ctx context.Context) (Result, error) { return p.c.putFiles(ctx, []source{s}) }})
}

// batch makes jobs of the small files: one for each place, if there are enough files.
func (p *putPlan) batch() {
	n := min(max(len(p.small)/(cmp.Or(p.c.Jobs, 4)*smallJobs), leastBatch), mostBatch)
	for batch := range slices.Chunk(p.small, n) {
		size := int64(0)
		for _, s := range batch {
			size += s.size
		}
		p.jobs = append(p.jobs, job{len(batch), size, func(ctx context.Context) (Result, error) { return p.c.putFiles(ctx, batch) }})
	}
}

// planDir makes the copy of a local directory unless it exists, and plans its content. It replaces a symbolic link of this name,
// because the link's owner could lead the copy elsewhere.
func (p *putPlan) planDir(ctx context.Context, t *access.Root, from string, dir rfs.InodeID, name string, info fs.FileInfo) error {
	files := p.c.FS
	if a, err := files.Lookup(ctx, dir, name); err == nil {
		switch a.Type() {
		case attr.TypeDir:
			return p.planTree(ctx, t, from, a.Inode)
		case attr.TypeLink:
			if _, err := files.Unlink(ctx, dir, name); err != nil {
				return err
			}
		}
	}
	o := ownershipOf(info)
	a, err := files.Mkdir(ctx, dir, name, o.mode, o.uid, o.gid)
	if err != nil {
		return err
	}
	p.madeDirs = append(p.madeDirs, putDir{a.Inode, info})
	return p.planTree(ctx, t, from, a.Inode)
}

// link makes a symbolic link in rfs. It replaces another symbolic link of this name.
func (p *putPlan) link(ctx context.Context, dir rfs.InodeID, name, target string, info fs.FileInfo) error {
	files := p.c.FS
	if a, err := files.Lookup(ctx, dir, name); err == nil && a.Type() == attr.TypeLink {
		if have, err := files.Readlink(ctx, a.Inode); err == nil && have == target {
			return nil
		}
		if _, err := files.Unlink(ctx, dir, name); err != nil {
			return err
		}
	}
	o := ownershipOf(info)
	_, err := files.Symlink(ctx, dir, name, target, o.uid, o.gid)
	return err
}

// finish makes the names of the copies durable. It gives the new directories their attributes and mtimes, the deepest first.
func (p *putPlan) finish(ctx context.Context) error {
	for dir := range p.dirs {
		if err := p.c.FS.SyncDir(ctx, dir); err != nil {
			return fmt.Errorf("put: names of the copies: %w", err)
		}
	}
	for _, d := range slices.Backward(p.madeDirs) {
		if _, err := p.c.FS.Setattr(ctx, d.id, ownershipOf(d.info).setAttr(d.info.ModTime().UnixNano())); err != nil {
			return fmt.Errorf("put: attributes of directory %s: %w", d.info.Name(), err)
		}
	}
	return nil
}

// putFiles copies files. All their bytes are durable before the first copy gets its name. If a file cannot be copied, those before it still are.
func (c *Copier) putFiles(ctx context.Context, from []source) (r Result, err error) {
	var copies []*put
	var parts []rfs.InodeID
	for _, s := range from {
		p := &put{c: c, source: s}
		if err = p.copy(ctx); err != nil {
			err = p.failed(err)
			break
		}
		r.add(Result{Files: 1, Bytes: p.size, Resumed: p.resumed})
		if p.same {
			r.Same++
			c.moved(1, 0)
			continue
		}
		copies = append(copies, p)
		parts = append(parts, p.out.Inode())
	}
	if e := c.FS.SyncFiles(ctx, parts); e != nil {
		return r, errors.Join(err, fmt.Errorf("put: %w", e))
	}
	g, ctx := errgroup.WithContext(ctx)
	for some := range slices.Chunk(copies, max(len(copies)/finishing, 1)) { // where other clients work, too, the service is asked for each file
		g.Go(func() error {
			for _, p := range some {
				if err := p.finish(ctx); err != nil {
					return p.failed(err)
				}
				c.moved(1, 0)
			}
			return nil
		})
	}
	return r, errors.Join(err, g.Wait())
}

type put struct {
	c *Copier
	source
	mtime int64
	owner ownership
	sum   string // SHA-256 of the source, in hex

	part    string
	out     *client.File
	resumed int64
	marked  bool // the part may have partAttr
	same    bool // an earlier copy is there
}

func (p *put) failed(err error) error {
	return fmt.Errorf("put %s: %w", filepath.Join(p.t.Name(), p.from), err)
}

// copy writes the part file, unless an earlier copy is there.
func (p *put) copy(ctx context.Context) error {
	from, name, err := p.t.Enter(p.from)
	if err != nil {
		return err
	}
	defer p.t.Leave(from)
	in, info, err := from.OpenRegular(name)
	if err != nil {
		return err
	}
	defer in.Close()
	p.size, p.mtime, p.owner = info.Size(), info.ModTime().UnixNano(), ownershipOf(info)
	if p.name == "" {
		return fmt.Errorf("%w: it is the root directory: name a file in it", rfs.ErrIsDir)
	}
	if old, err := p.c.FS.Lookup(ctx, p.dir, p.name); err == nil {
		if old.IsDir() {
			return rfs.ErrIsDir
		}
		if old.IsRegular() && old.Size == p.size && old.Mtime == p.mtime && p.c.recordedSum(ctx, old) != "" {
			p.same = true
			p.c.moved(0, p.size)
			if access.KeepsOwners() && !p.owner.matches(&old) {
				_, err = p.c.FS.Setattr(ctx, old.Inode, p.owner.setAttr(p.mtime))
			}
			return err
		}
	}
	p.part = partName(p.name, p.size, p.mtime)
	off, err := p.openPart(ctx)
	if err != nil {
		return err
	}
	s := newStream(p.c, remote{ctx, p.c, p.out}, in, p.size)
	defer s.free()
	if err := s.resume(ctx, in, off); err != nil {
		return errors.Join(err, p.out.Close(context.WithoutCancel(ctx)))
	}
	if err := p.fill(ctx, s); err != nil {
		return err
	}
	p.resumed, p.sum = off, s.hex()
	return p.out.Close(ctx)
}

// openPart opens or makes the part file, and returns how many of its bytes are durable.
func (p *put) openPart(ctx context.Context) (off int64, err error) {
	// A link or a hard-linked file of this name would lead the bytes into another file, so it is removed.
	if old, err := p.c.FS.Lookup(ctx, p.dir, p.part); err == nil && (!old.IsRegular() || old.Nlink > 1) {
		if _, err := p.c.FS.Unlink(ctx, p.dir, p.part); err != nil {
			return 0, err
		}
	}
	spec := attr.CreateSpec{Mode: 0o600, UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())}
	var attr attr.Attr
	p.out, attr, err = p.c.FS.Create(ctx, p.dir, p.part, spec, client.OpenWrite)
	if err != nil {
		return 0, err
	}
	if p.marked = attr.Size > 0; p.marked {
		if v, err := p.c.FS.Getxattr(ctx, attr.Inode, partAttr); err == nil {
			off, _ = strconv.ParseInt(string(v), 10, 64)
		}
	}
	if off <= 0 || off > p.size || off > attr.Size {
		return 0, nil
	}
	return off, nil
}

// fill copies the file from where s stands to its end. After each saveEvery bytes it makes the part durable and records its length.
func (p *put) fill(ctx context.Context, s *stream) (err error) {
	saved := s.off
	defer func() {
		if err == nil {
			return
		}
		// The next try resumes the part, so its bytes are saved even if ctx has ended. The limit is for a cluster that does not answer.
		end, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		if s.off > saved {
			_ = p.save(end, s.off)
		}
		err = errors.Join(err, p.out.Close(end))
	}()
	for {
		end := min(saved+saveEvery, p.size)
		if err := s.copy(ctx, end); err != nil || s.off == p.size {
			return err
		}
		if s.off < end {
			return fmt.Errorf("the file became shorter while it was copied, from %d to %d bytes: copy it again when nobody writes to it", p.size, s.off)
		}
		if err := p.save(ctx, end); err != nil {
			return err
		}
		saved = end
	}
}

// save makes the first off bytes of the part durable and records their number in it.
func (p *put) save(ctx context.Context, off int64) error {
	if err := p.out.Sync(ctx); err != nil {
		return err
	}
	p.marked = true
	return p.c.FS.Setxattr(ctx, p.out.Inode(), partAttr, strconv.AppendInt(nil, off, 10), 0)
}

// finish gives the part file, which is durable, the source's attributes, its sum and its name.
func (p *put) finish(ctx context.Context) error {
	ino := p.out.Inode()
	if p.marked {
		if err := p.c.FS.Removexattr(ctx, ino, partAttr); err != nil && !errors.Is(err, rfs.ErrNoAttr) {
			return err
		}
	}
	if _, err := p.c.FS.Setattr(ctx, ino, p.owner.setAttr(p.mtime)); err != nil {
		return err
	}
	if err := p.c.FS.Setxattr(ctx, ino, sumAttr, fmt.Appendf(nil, "%s %d %d", p.sum, p.size, p.mtime), 0); err != nil {
		return err
	}
	if p.c.Verify {
		if err := p.verify(ctx, ino); err != nil {
			_, uerr := p.c.FS.Unlink(ctx, p.dir, p.part)
			return errors.Join(err, uerr)
		}
	}
	return p.c.FS.Rename(ctx, p.dir, p.part, p.dir, p.name, 0)
}

func (p *put) verify(ctx context.Context, ino rfs.InodeID) error {
	n, have, err := p.c.readSum(ctx, ino, p.size)
	if err == nil && (n != p.size || have != p.sum) {
		err = fmt.Errorf("read back %d bytes with SHA-256 %.16s, wrote %d with %.16s: %w", n, have, p.size, p.sum, ErrMismatch)
	}
	return err
}
