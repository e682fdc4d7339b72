package plan

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// ErrInside means that the destination is inside the source, so that the copy would never end.
var ErrInside = fmt.Errorf("the destination is inside it: name another one: %w", rfs.ErrInvalid)

// A clash is the error for a name whose type differs between source and destination.
type clash struct {
	text string
	is   error
}

func (c clash) Error() string { return c.text }
func (c clash) Unwrap() error { return c.is }

var (
	// ErrDirInTheWay is the error of a file that may not replace a directory.
	ErrDirInTheWay  = clash{"a directory has the name of this file: move it away", rfs.ErrIsDir}
	errFileInTheWay = clash{"a file has the name of this directory: move it away", rfs.ErrNotDir}
	errOtherType    = clash{"a file of another type has this name: move it away", rfs.ErrExist}
	errOwnTarget    = clash{"a symbolic link that leads to it would replace it: move that link away", rfs.ErrExist}
)

// Add plans the changes at and below the top step of a root. It returns an error if the plan cannot go on.
func (p *Plan) Add(ctx context.Context, top *Step) error {
	if top.Path = "."; top.Within != "" {
		top.depth = 1
	}
	if err := p.findHidden(ctx, top); err != nil {
		return err
	}
	if err := p.visit(ctx, top); err != nil {
		return err
	}
	p.order(top)
	return ctx.Err()
}

// visit chooses the actions for a name and everything below it. Directories are visited concurrently.
func (p *Plan) visit(ctx context.Context, s *Step) error {
	if s.Want.Exists() && p.Scanned != nil {
		p.Scanned()
	}
	err := s.Err
	switch {
	case err != nil:
	case !s.Want.Exists():
		return p.visitExtra(ctx, s)
	case s.Want.IsDir() && s.Want.ID.Ino != 0 && s.Want.ID == s.To.ID && s.From.Cluster == s.To.Cluster:
		return ErrInside
	default:
		err = p.decide(ctx, s)
	}
	if err != nil {
		p.Done(ctx, s, err)
	} else if s.Want.IsDir() && !p.listsLater(s) {
		return p.descend(ctx, s)
	}
	return nil
}

func (p *Plan) listsLater(s *Step) bool { return p.Lazy && s.Want.IsDir() && !s.Have.Exists() }

// descend visits the names in a directory.
func (p *Plan) descend(ctx context.Context, dir *Step) error {
	all, err := dir.View(ctx, dir)
	if err == nil && dir.Want.IsDir() && dir.Have.IsDir() && p.Removes {
		err = p.shield(ctx, dir)
	}
	switch {
	case err == nil:
	case !dir.Want.Exists() && access.IsMissing(err):
		dir.Gone = true
		return nil
	case dir.Want.Exists() && !IsUnreadable(err): // still set its mode, which may give the next attempt access
		p.Done(ctx, new(*dir), err)
		return nil
	default:
		p.Done(ctx, dir, err)
		return nil
	}
	for _, s := range all {
		s.Root, s.Parent, s.Path, s.depth = dir.Root, dir, path.Join(dir.Path, s.Name), dir.depth+1
		s.inTheWay, s.shielded = dir.inTheWay, dir.shielded
		if s.Name == "" || s.Name == "." || s.Name == ".." || strings.Contains(s.Name, "/") {
			return fmt.Errorf("the name %q leads out of the tree: %w", s.Name, rfs.ErrInvalid)
		}
	}
	dir.below = all
	return p.spare.For(ctx, len(all), func(ctx context.Context, i int) error { return p.visit(ctx, all[i]) })
}

// decide sets the action for a name of the source.
func (p *Plan) decide(ctx context.Context, s *Step) (err error) {
	switch special := Special(s.Want.Mode); {
	case p.MaxPath > 0 && len(s.Dst()) > p.MaxPath:
		return fmt.Errorf("its path has more than %d KiB: pack it with tar", p.MaxPath>>10)
	case special != "" && !p.Specials:
		s.Passed = true
		p.skip(s.From.Show(s.Src()), special)
	case s.Passive:
	case !s.Have.Exists():
		s.Action = Create
	case s.Want.Kind() != s.Have.Kind():
		return p.displace(ctx, s)
	case s.Want.IsDir() && (p.LeavesDirs || s.depth < len(s.Way)):
		s.Passive = true
	case p.Compare != nil:
		s.Action, err = p.Compare(ctx, s)
	case s.Want.IsFile() || s.IsOtherwiseLinked() || !s.SameContent(ctx):
		s.Action = Replace
	default:
		s.Action = Attributes
	}
	return err
}

// Displaces is the default of Options.Displaces. A symbolic link is always replaced, since it could redirect the copy.
func Displaces(want, have *access.Facts) bool {
	return !have.IsDir() && (!want.IsDir() || have.Kind() == attr.TypeLink)
}

// displace is decide for a name that has another type in the destination.
func (p *Plan) displace(ctx context.Context, s *Step) error {
	may := Displaces(&s.Want, &s.Have)
	if p.Displaces != nil {
		may = p.Displaces(&s.Want, &s.Have)
	}
	old := new(*s)
	old.Want, old.inTheWay = access.Facts{}, true
	switch {
	case (may || p.Removes) && s.leadsToItsCopy(ctx):
		if p.Exact || p.Guarded {
			return errOwnTarget
		}
		s.Passed = true
		p.skip(s.From.Show(s.Src()), "a symbolic link to the name that it would replace")
		return nil
	case s.Have.IsDir():
		if may || p.Removes {
			s.Old = old
			if err := p.planRemoval(ctx, old); err != nil {
				return err
			}
		}
		if old.Action != Remove {
			return ErrDirInTheWay
		}
	case !may && s.Want.IsDir():
		return errFileInTheWay
	case !may:
		return errOtherType
	case s.Want.IsDir():
		s.Old, old.Action = old, Remove
	default:
		s.Action = Replace
		return nil
	}
	s.Action, s.Have = Create, access.Facts{}
	return nil
}

// leadsToItsCopy reports whether the source is a symbolic link to the very file that it would replace. That happens
// when a job links its input into its directory, which is then copied back. The file is recognized by its inode
// number and times, because the link may reach it through another mount.
func (s *Step) leadsToItsCopy(ctx context.Context) bool {
	if s.Want.Kind() != attr.TypeLink || s.From.Volume == nil || s.ReadLink(ctx) != nil {
		return false
	}
	have, err := s.To.Lstat(ctx, s.Dst())
	isAt := func(cluster *access.Cluster, name string) bool {
		f, err := Stat(ctx, cluster, name)
		return err == nil && f.ID.Ino == have.ID.Ino && f.Ctime == have.Ctime && f.Mtime == have.Mtime
	}
	return err == nil && (isAt(s.From.Cluster, s.From.join(s.Src())) || path.IsAbs(s.Link) && isAt(nil, s.Link))
}

// visitExtra chooses the action for a name that only the destination has.
func (p *Plan) visitExtra(ctx context.Context, s *Step) error {
	if !p.Removes {
		return nil
	}
	return p.planRemoval(ctx, s)
}

// planRemoval plans to remove a name and everything below it. A directory stays if any of its entries stays.
func (p *Plan) planRemoval(ctx context.Context, s *Step) error {
	if err := p.shield(ctx, s); err != nil {
		p.Done(ctx, s, err)
	}
	if s.Have.IsDir() && s.Err == nil && !s.shielded {
		if err := p.descend(ctx, s); err != nil {
			return err
		}
	}
	if s.Stays {
		p.skip(s.To.Show(s.Dst()), withOtherNames)
	} else if s.Err == nil && !s.shielded && !slices.ContainsFunc(s.below, func(s *Step) bool { return s.Action != Remove }) {
		s.Action = Remove
	}
	return nil
}

const withOtherNames = "a directory with names that are excluded or new"

// order appends a visited step and its descendants to Steps. The order is deterministic, so that all processes of a
// shared copy choose the same first name for a hard-linked file.
func (p *Plan) order(s *Step) {
	if s.Old != nil && (s.Err == nil || s.Old.Have.IsDir()) {
		p.order(s.Old)
	}
	switch {
	case !s.Want.Exists():
		if p.orderBelow(s); s.Action == Remove {
			p.Steps = append(p.Steps, s)
		} else if s.Have.Exists() && !s.inTheWay && s.Parent.Want.Exists() {
			p.Kept = append(p.Kept, s)
		}
	case s.Err != nil || s.Passed:
	case s.Want.IsDir():
		if p.Steps = append(p.Steps, s); p.listsLater(s) {
			p.unlisted = append(p.unlisted, s)
		}
		p.orderBelow(s)
	default:
		if p.link(s); s.Action != "" || s.First != nil {
			p.Steps = append(p.Steps, s)
		}
	}
}

func (p *Plan) orderBelow(dir *Step) {
	for _, wanted := range []bool{false, true} {
		for _, s := range dir.below {
			if s.Want.Exists() == wanted {
				p.order(s)
			}
		}
	}
	dir.below = nil
}

// TakeLinks imports the hard-linked files of an earlier plan with the same destination, so that names below top can
// be linked to their copies.
func (p *Plan) TakeLinks(earlier *Plan, top *Step) {
	for id, s := range earlier.linked {
		if s.To.ID == top.To.ID && s.Target != top.Target && s.Target != "." && top.Target != "." && s.Pending() {
			s.To, id.cluster = top.To, top.From.Cluster
			p.linked[id] = s
		}
	}
}

// link makes a step a hard link if the plan has an earlier name of its file.
func (p *Plan) link(s *Step) {
	if !p.HardLinks || s.Want.Nlink < 2 {
		return
	}
	id := identity{s.From.Cluster, s.Want.ID}
	switch s.First = p.linked[id]; {
	case s.First == nil:
		p.linked[id] = s
	case s.Action == Create:
	case s.First.Makes() || s.First.Have.ID != s.Have.ID:
		s.Action = Replace
	default:
		s.Action = ""
	}
}

// Special returns a description of a pipe, a socket or a device for messages, and "" for any other st_mode.
func Special(mode uint32) string {
	switch mode & attr.TypeMask {
	case attr.TypeBlock, attr.TypeChar:
		return "a device"
	case attr.TypeSocket:
		return "a socket"
	case attr.TypeFIFO:
		return "a pipe"
	}
	return ""
}
