package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/random"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// cloneStep is the most bytes of one call. Where they are copied after all, it bounds the wait after an interrupt.
const cloneStep = 1 << 30

// Run carries the plan out, with the Jobs, Planned and Moved of a Copier. It returns an error only if ctx ends: Changes has the names that have failed.
func (c *Cloning) Run(ctx context.Context, copier *Copier) error {
	var files, links []job
	for i := range c.steps {
		s := &c.steps[i]
		j := job{files: 1, size: s.bytes(), run: func(ctx context.Context) (Result, error) {
			c.fail(s, c.place(ctx, s, copier))
			copier.moved(1, 0)
			return Result{}, nil
		}}
		switch {
		case s.action == "" || s.action == actRemove || s.want.IsDir():
		case s.same > 0:
			links = append(links, j)
		default:
			files = append(files, j)
		}
	}
	copier.planned(slices.Concat(files, links))
	unlocked := c.unlockDirs(ctx)
	for i := 0; i < len(c.steps) && ctx.Err() == nil; i++ {
		c.fail(&c.steps[i], c.shape(ctx, &c.steps[i]))
	}
	for _, jobs := range [][]job{files, links} {
		_, _ = copier.runJobs(ctx, jobs, bySize) // they fail only with ctx
	}
	c.lockDirs(ctx, unlocked)
	for i := len(c.steps) - 1; i >= 0 && ctx.Err() == nil; i-- {
		if s := &c.steps[i]; s.want.IsDir() && !s.onTheWay && !s.failed {
			c.fail(s, c.sealDir(ctx, s))
		}
	}
	return ctx.Err()
}

// fail notes the error of a step, if there is one.
func (c *Cloning) fail(s *step, err error) {
	if err == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	s.failed = true
	c.failed = append(c.failed, Change{Path: c.show(s.path), Mode: cmp.Or(s.want.Mode, s.have.Mode), Err: plainError(err)})
}

// plainError returns an error of package os without its paths, which are of part files or begin in a volume.
func plainError(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	} else if e, ok := errors.AsType[*os.LinkError](err); ok {
		return e.Err
	}
	return err
}

// unlockDirs lets the owner change the read-only directories in which names change, and returns these. If it cannot, the changes fail and say so.
func (c *Cloning) unlockDirs(ctx context.Context) (unlocked []*step) {
	changed := map[string]bool{}
	for i := range c.steps {
		if s := &c.steps[i]; s.action != "" && s.action != actAttributes && s.path != "." {
			changed[path.Dir(s.path)] = true
		}
	}
	for i := range c.steps {
		s := &c.steps[i]
		if changed[s.path] && s.have.IsDir() && s.have.Mode&0o200 == 0 && !s.onTheWay && !c.Owners &&
			c.Dst.Setattr(ctx, c.dst(s.path), attr.SetAttr{Mode: new(s.have.Mode&^attr.TypeMask | 0o200)}) == nil {
			unlocked = append(unlocked, s)
		}
	}
	return unlocked
}

// lockDirs undoes unlockDirs.
func (c *Cloning) lockDirs(ctx context.Context, unlocked []*step) {
	for _, s := range unlocked {
		ctx, cancel := toCleanUp(ctx)
		if err := c.Dst.Setattr(ctx, c.dst(s.path), attr.SetAttr{Mode: new(s.have.Mode &^ attr.TypeMask)}); !access.IsMissing(err) {
			c.fail(s, err)
		}
		cancel()
	}
}

// toCleanUp returns the context for a call that is also made after an interrupt.
func toCleanUp(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
}

// shape removes a name or makes a directory, if that is what the step does.
func (c *Cloning) shape(ctx context.Context, s *step) error {
	makes := s.want.IsDir() && (s.action == actCreate || s.action == actReplace)
	if s.action == actRemove || makes && s.have.Exists() {
		if err := c.Dst.Remove(ctx, c.dst(s.path), s.have.IsDir()); err != nil && !access.IsMissing(err) {
			return err
		}
	}
	if !makes {
		return nil
	}
	return c.Dst.Mknod(ctx, c.dst(s.path), attr.MknodSpec{Mode: attr.TypeDir | 0o700}) // until it is sealed
}

// place carries out the step of a name that is no directory. The name has its old file until the new one is complete.
func (c *Cloning) place(ctx context.Context, s *step, copier *Copier) (err error) {
	name := c.dst(s.path)
	if s.action == actAttributes {
		return c.copyAttrs(ctx, s, name)
	}
	part := path.Join(path.Dir(name), fmt.Sprintf(".rfs-part-%016x", random.Uint64()))
	switch {
	case s.same > 0 && c.steps[s.same-1].failed:
		return fmt.Errorf("it is another name of %s, which has failed", c.show(c.steps[s.same-1].path))
	case s.same > 0:
		err = c.Dst.Link(ctx, c.dst(c.steps[s.same-1].path), part)
	case s.want.Kind() == attr.TypeFile:
		err = c.cloneFile(ctx, s, part, copier)
	default:
		spec := attr.MknodSpec{Mode: s.want.Kind() | 0o600, Rdev: s.want.Rdev}
		if s.want.Kind() == attr.TypeLink {
			spec.Target, err = c.Src.Readlink(ctx, c.src(s.path))
		}
		if err == nil {
			err = c.Dst.Mknod(ctx, part, spec)
		}
	}
	if err == nil && s.same == 0 {
		err = c.copyAttrs(ctx, s, part)
	}
	if err == nil {
		err = c.Dst.Rename(ctx, part, name)
	}
	if err != nil {
		ctx, cancel := toCleanUp(ctx)
		defer cancel()
		_ = c.Dst.Remove(ctx, part, false) // it may not exist
	}
	if s.action == actReplace && (errors.Is(err, syscall.EDQUOT) || errors.Is(err, rfs.ErrQuota)) {
		return errors.New("the quota has no room for it beside the file that it replaces: remove that first")
	}
	return err
}

// cloneFile makes the part file of a step. That of a file which it replaces is durable.
func (c *Cloning) cloneFile(ctx context.Context, s *step, part string, copier *Copier) (err error) {
	in, err := c.Src.Open(ctx, c.src(s.path))
	if err != nil {
		return err
	}
	defer in.Close(ctx)
	if !c.restores { // it may have changed since the plan
		now, err := c.Src.Lstat(ctx, c.src(s.path))
		if err != nil || now.Kind() != attr.TypeFile {
			return cmp.Or(err, errors.New("it is no longer a regular file"))
		}
		s.want = now
	}
	out, err := c.Dst.Create(ctx, part)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, out.Close(ctx)) }()
	end, err := cloneBytes(ctx, in, out, &s.want, copier)
	if err == nil && end < s.want.Size { // a hole
		copier.moved(0, s.want.Size-end)
		err = out.Truncate(ctx, s.want.Size)
	}
	if err == nil && s.action == actReplace {
		err = out.Sync(ctx)
	}
	return err
}

// cloneBytes clones all but the holes, and returns where the last data ends.
func cloneBytes(ctx context.Context, in, out access.File, of *access.Facts, copier *Copier) (end int64, err error) {
	for end < of.Size {
		from, to := end, of.Size
		if of.Sparse {
			if from, err = in.SeekData(ctx, end); err == nil {
				to, err = in.SeekHole(ctx, from)
			}
			if errors.Is(err, io.EOF) || err == nil && from >= of.Size {
				return end, nil
			} else if err != nil {
				return end, err
			}
		}
		for to = min(to, of.Size); from < to; {
			n, err := in.CloneTo(ctx, out, from, min(to-from, cloneStep))
			if err = cmp.Or(err, ctx.Err()); err != nil || n == 0 {
				return end, cmp.Or(err, errors.New("it was truncated while it was cloned"))
			}
			from += n
			copier.moved(0, from-end)
			end = from
		}
	}
	return end, nil
}

// copyAttrs gives a name the attributes of a step's source.
func (c *Cloning) copyAttrs(ctx context.Context, s *step, name string) error {
	return c.Pair.CopyAttrs(ctx, c.src(s.path), &s.want, name, !c.restores) // snapshots have no access times
}

// sealDir gives a directory its attributes, when all names in it are there.
func (c *Cloning) sealDir(ctx context.Context, s *step) error {
	if s.action != "" {
		return c.copyAttrs(ctx, s, c.dst(s.path))
	}
	have, err := c.Dst.Lstat(ctx, c.dst(s.path))
	if err == nil && have.Mtime != s.want.Mtime && (c.Owners || int(have.UID) == os.Geteuid()) { // only its owner may set a time
		err = c.Dst.Setattr(ctx, c.dst(s.path), attr.SetAttr{Mtime: &s.want.Mtime})
	}
	return err
}
