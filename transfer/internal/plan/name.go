package plan

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"runtime"
	"syscall"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/random"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// ErrChanged means that a name in the destination has changed since the plan looked at it.
var ErrChanged = errors.New("it was changed meanwhile")

// NewPart returns the path of a new part file, which holds the step's copy until it is complete.
func (p *Plan) NewPart(s *Step) string {
	if p.PartName != nil {
		return s.Beside(p.PartName(s))
	}
	return s.Beside(fmt.Sprintf(".rfs-part-%016x", random.Uint64()))
}

// Publish sets the attributes of a complete part file, and renames it to its final name. want describes the source
// at the time when it was read.
func (p *Plan) Publish(ctx context.Context, s *Step, want *access.Facts, part string) error {
	if err := p.SetAttrs(ctx, s, want, part); err != nil {
		return err
	}
	return p.Rename(ctx, s, part)
}

// Rename renames old, a file in the destination, to the step's name.
func (p *Plan) Rename(ctx context.Context, s *Step, old string) error {
	return p.InWritable(ctx, s, func() error {
		if err := p.guard(ctx, s); err != nil {
			return err
		}
		return s.To.Rename(ctx, old, s.Dst())
	})
}

// Discard removes a part file if it exists, even if ctx has been cancelled.
func (s *Step) Discard(ctx context.Context, part string) {
	ctx, cancel := ToCleanUp(ctx, CleanUpTime)
	defer cancel()
	_ = s.To.Remove(ctx, part, s.Want.IsDir()) // the step has an error already
}

// Tries is how many times a file is copied if its part file keeps disappearing (see IsLost), and under how many of
// its names. Without a limit, a large file with many hard links would fill a quota once for each.
const Tries = 5

// IsLost reports whether err means that a part file has disappeared. That happens when another process copies the
// same name.
func IsLost(err error) bool {
	return (access.IsMissing(err) || errors.Is(err, syscall.ESTALE)) && !IsUnreadable(err)
}

func isTaken(err error) bool { return errors.Is(err, fs.ErrExist) || errors.Is(err, rfs.ErrExist) }

func (p *Plan) guard(ctx context.Context, s *Step) error {
	if !p.Guarded {
		return nil
	}
	return s.To.CheckUnchanged(ctx, s.Dst(), s.Have)
}

// CheckUnchanged returns an error unless the name still has the type, size and mtime in was, or is still missing.
func (d *Dir) CheckUnchanged(ctx context.Context, name string, was access.Facts) error {
	now, err := d.Lstat(ctx, name)
	switch {
	case !was.Exists() && access.IsMissing(err):
		return nil
	case err != nil:
		return err
	case now.Kind() != was.Kind() || !now.IsDir() && (now.Size != was.Size || now.Mtime != was.Mtime):
		return ErrChanged
	}
	return nil
}

// makeDir makes a directory, unless another process has just done so.
func (p *Plan) makeDir(ctx context.Context, s *Step) (err error) {
	open, spec := s.Want, attr.MknodSpec{Mode: attr.TypeDir | 0o700}
	open.Mode |= 0o700 // the owner needs full access until the directory is sealed
	switch {
	case s.Dst() == ".": // the command has already created it
	case p.Guarded:
		return p.viaPart(ctx, s, func(name string) error { return p.mknod(ctx, s, &open, name, spec) })
	case p.Group != nil && open.Mode&syscall.S_ISGID != 0:
		spec.Mode |= s.From.ModeWithoutACL(ctx, s.Src(), open.Mode) & 0o777
		err = WithoutUmask(func() error { return s.To.Mknod(ctx, s.Dst(), spec) })
	default:
		err = s.To.Mknod(ctx, s.Dst(), spec)
	}
	if isTaken(err) {
		if now, err := s.To.Lstat(ctx, s.Dst()); err != nil || !now.IsDir() {
			return cmp.Or[error](err, errFileInTheWay)
		}
		return nil
	} else if err != nil || !p.OpensDirs {
		return err
	}
	return p.SetAttrs(ctx, s, &open, s.Dst())
}

// WithoutUmask calls f in a thread whose umask is 0, if the system allows such a thread. A set-group-ID directory must
// be made with its final mode: chmod clears that bit unless the caller is in the group.
func WithoutUmask(f func() error) error {
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with the goroutine
		if unix.Unshare(unix.CLONE_FS) == nil {
			unix.Umask(0)
		}
		done <- f()
	}()
	return <-done
}

// MakeName carries out a step for a non-directory that needs no content, such as a link or a special file. It sets
// Passed if the name is skipped.
func (p *Plan) MakeName(ctx context.Context, s *Step) error {
	return p.InWritable(ctx, s, func() error {
		switch {
		case s.Action == Attributes:
			err := p.Update(ctx, s)
			if s.Want.Kind() != attr.TypeLink || !errors.Is(err, syscall.EPERM) { // another user's link cannot be changed, so it is recreated
				return err
			}
		case s.First != nil:
			return p.hardLink(ctx, s)
		}
		if err := s.ReadLink(ctx); err != nil {
			return err
		}
		spec := attr.MknodSpec{Mode: s.Want.Kind() | 0o600, Rdev: s.Want.Rdev, Target: s.Link}
		return p.put(ctx, s, func(name string) error { return p.mknod(ctx, s, &s.Want, name, spec) })
	})
}

func (p *Plan) mknod(ctx context.Context, s *Step, want *access.Facts, name string, spec attr.MknodSpec) error {
	if err := s.To.Mknod(ctx, name, spec); err != nil { // only root makes devices, and some file systems have no pipes
		s.Passed = Special(spec.Mode) != "" && !p.Exact && (errors.Is(err, syscall.EPERM) || isUnsupported(err))
		return err
	}
	return p.SetAttrs(ctx, s, want, name)
}

func (p *Plan) hardLink(ctx context.Context, s *Step) error {
	first := s.First
	if s.Passed = first.Passed; !first.Pending() {
		return fmt.Errorf("it is another name of %s, which has failed", first.To.Show(first.Dst()))
	}
	if have, err := s.To.Lstat(ctx, s.Dst()); err == nil {
		if want, err := first.To.Lstat(ctx, first.Dst()); err != nil || want.ID == have.ID {
			return err
		}
	}
	return p.put(ctx, s, func(name string) error {
		if first.To == s.To {
			return s.To.Link(ctx, first.Dst(), name)
		}
		return p.Around.Link(ctx, path.Join(first.Within, first.Dst()), path.Join(s.Within, name))
	})
}

// put calls create to make the step's file. An existing name is replaced atomically.
func (p *Plan) put(ctx context.Context, s *Step, create func(name string) error) error {
	if !s.Have.Exists() && !p.Guarded {
		if err := create(s.Dst()); !isTaken(err) {
			return err
		}
	}
	return p.viaPart(ctx, s, create)
}

func (p *Plan) viaPart(ctx context.Context, s *Step, create func(name string) error) (err error) {
	for try := 0; try == 0 || try < Tries && IsLost(err); try++ {
		part := p.NewPart(s)
		if err = create(part); err == nil {
			err = p.Rename(ctx, s, part)
		}
		if err != nil || s.First != nil { // rename leaves the part if both are names of one file
			s.Discard(ctx, part)
		}
	}
	return err
}
