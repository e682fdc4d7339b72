package plan

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"rfs"
	"rfs/internal/host"
	"rfs/internal/mountapi/control"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A name that is missing from the source was not necessarily removed: a snapshot does not cover the accounts and
// mounts nested in its directory. The plan finds these in the live directory, reports them, and leaves their copies
// alone. It also keeps mount points that exist only in the destination. If the source is a snapshot, the same goes for
// accounts. If the live directory cannot be reached, as on a mount of the snapshot, any directory might be the copy of
// a nested account or mount.

const (
	aMount    = "a mount point"
	anAccount = "a directory with its own quota"
)

// shield finds out whether names may be removed at and below a step.
func (p *Plan) shield(ctx context.Context, s *Step) (err error) {
	if s.shielded = s.shielded || s.hidden[s.Path]; s.shielded || s.Want.Exists() && IsSameInode(&s.Want, &s.Have) {
		return nil
	}
	s.covered = s.blind && s.Want.IsDir() && s.isEmptyInSource(ctx)
	var why string
	switch {
	case s.Want.Exists() && (s.Parent == nil || s.hidden == nil || !s.blind && !p.Exact):
	case s.blind && !p.TrustsSnapshots && !s.Want.Exists() && (s.Have.IsDir() || s.Parent.covered):
		s.shielded = true
		p.skip(s.To.Show(s.Dst()), "perhaps of an inner account or mount, which no snapshot has (--force removes it)")
		return nil
	case s.hidden != nil && s.Have.IsDir():
		why, err = s.To.apart(ctx, s.Dst())
	case s.To.Mounts()[s.Dst()]:
		why = aMount
	}
	if s.shielded = why != ""; s.shielded {
		p.skip(s.To.Show(s.Dst()), why+" that the source does not show")
	} else if err == nil && p.MayEmpty != nil && s.Have.IsDir() {
		var may bool
		may, err = p.MayEmpty(s.To.Show(s.Dst()))
		s.shielded = !may
	}
	return err
}

// isEmptyInSource reports whether the source directory is empty. In a snapshot that is how a mount point looks.
func (s *Step) isEmptyInSource(ctx context.Context) bool {
	all, err := s.From.List(ctx, s.Src())
	return err != nil || len(all) == 0
}

// apart returns the reason why a directory is not covered by snapshots of its parent, or "" if it is covered.
func (d *Dir) apart(ctx context.Context, name string) (string, error) {
	if d.Mounts()[name] {
		return aMount, nil
	}
	if is, err := d.isAccount(ctx, name); !is || err != nil {
		return "", err
	}
	return anAccount, nil
}

func (d *Dir) isAccount(ctx context.Context, name string) (bool, error) {
	if d.Cluster != nil {
		a, err := d.Cluster.Files.Walk(ctx, d.join(name))
		return a.Account == a.Inode, err
	}
	at, err := (&control.Client{Answered: func() {}}).Open(d.join(name), false)
	if errors.Is(err, control.ErrNotMounted) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer at.Close()
	if len(at.Below()) > 0 {
		return false, fs.ErrPermission
	}
	rep, err := at.AskSubtree(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_ListSnapshots{ListSnapshots: new(metapb.ListSnapshots)}})
	return rep.GetSnapshots().GetAccount() == at.Stat.Ino, err
}

// IsSnapshot reports whether a file at or below the directory is in a snapshot.
func (d *Dir) IsSnapshot(id access.FileID) bool {
	if is := attr.IsSnapshot(rfs.InodeID(id.Ino)); !is || d.Cluster != nil {
		return is
	}
	at, err := (&control.Client{Answered: func() {}}).Open(d.Path, true)
	if err == nil {
		at.Close()
	}
	return !errors.Is(err, control.ErrNotMounted) // inode numbers mark snapshots only on rfs
}

// findHidden sets Root.hidden if the source is in a snapshot.
func (p *Plan) findHidden(ctx context.Context, top *Step) error {
	if !top.Want.IsDir() || !top.From.IsSnapshot(top.Want.ID) {
		return nil
	}
	top.hidden = map[string]bool{}
	at := top.From.presentPath(ctx, top.Source)
	if top.blind = at == ""; top.blind {
		return nil
	}
	present, err := p.Open(ctx, top.From.Cluster, at)
	search := hiddenSearch{Plan: p, root: top.Root, present: present, found: map[string]string{}}
	if start := path.Join(".", path.Join(top.Way...)); err == nil {
		var now access.Facts
		if now, err = present.Lstat(ctx, start); err == nil {
			err = search.visit(ctx, start, now)
		}
	}
	if !isOutOfSight(err) {
		return fmt.Errorf("look in %s for directories that its snapshot lacks: %w", at, Plain(err))
	}
	for _, name := range slices.Sorted(maps.Keys(search.found)) {
		top.hidden[name] = true
		p.skip(top.From.Prefix+present.Show(name), search.found[name]+", which the snapshot lacks")
	}
	return nil
}

// isOutOfSight reports whether err is nil, or only says that a directory is gone or not accessible.
func isOutOfSight(err error) bool {
	return err == nil || access.IsMissing(err) || access.IsNotDir(err) || errors.Is(err, fs.ErrPermission) || errors.Is(err, rfs.ErrAccess)
}

// presentPath returns the live path of a source, by removing .snapshots/NAME from its path. It returns "" if the path
// has no such part, as on a mount of the snapshot.
func (d *Dir) presentPath(ctx context.Context, source string) string {
	at := d.join(source)
	if d.Cluster == nil {
		at = host.RealPath(at)
	}
	names := strings.Split(path.Clean("/"+at), "/")
	for i, name := range names[:len(names)-1] {
		if name != attr.SnapshotsDir && name != attr.OtherSnapshotsDir {
			continue
		}
		if f, err := Stat(ctx, d.Cluster, strings.Join(names[:i+2], "/")); err == nil && attr.IsSnapshot(rfs.InodeID(f.ID.Ino)) {
			return "/" + path.Join(slices.Delete(names, i, i+2)...)
		}
	}
	return ""
}

// A hiddenSearch walks the live directories of a snapshot, to find the accounts and mounts that the snapshot does not
// cover.
type hiddenSearch struct {
	*Plan
	root    *Root
	present *Dir

	mu    sync.Mutex
	found map[string]string // maps each path to the reason why it is not covered
}

func (h *hiddenSearch) visit(ctx context.Context, name string, now access.Facts) error {
	if !now.IsDir() {
		return nil
	}
	if then, err := h.root.From.Lstat(ctx, path.Join(h.root.Source, name)); err != nil || !IsSameInode(&then, &now) {
		why, err := h.present.apart(ctx, name)
		if err != nil {
			return err
		} else if why != "" {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.found[name] = why
			return nil
		}
	}
	if now.Nlink == 2 { // no subdirectories
		return nil
	}
	all, err := h.present.List(ctx, name)
	if all == nil {
		return err
	}
	names := slices.Collect(maps.Keys(all))
	return h.spare.For(ctx, len(names), func(ctx context.Context, i int) error {
		if err := h.visit(ctx, path.Join(name, names[i]), all[names[i]]); !isOutOfSight(err) {
			return err
		}
		return nil
	})
}

// Removals returns the steps that Options.Removes has added. They do not include a file or an empty directory that is
// merely replaced.
func (p *Plan) Removals() []*Step {
	return Select(p.Steps, func(s *Step) bool { return s.Action == Remove && (!s.inTheWay || s.Parent != nil && s.Parent.inTheWay) })
}

// RemoveNothing cancels the Removals. A file then fails if a non-empty directory has its name.
func (p *Plan) RemoveNothing() {
	for _, s := range p.Removals() {
		s.Action, s.Parent.Stays = "", true
	}
	p.Removes = false
}
