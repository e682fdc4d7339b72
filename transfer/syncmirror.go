package transfer

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/hashtree"
	"rfs/internal/reconcile"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// A mirror changes one side, so that it is as the other one's listings say. In a difference, A is of the source and B of the destination.
type mirror struct {
	*syncRun
	access.Pair
	src, dst *side
	as       string // the name that the only file gets; empty: names stay
	spares   *spares
}

type difference = hashtree.Difference

func (r *syncRun) newMirror(src, dst *side) *mirror {
	return &mirror{syncRun: r, src: src, dst: dst, Pair: access.Pair{Src: src.files, Dst: dst.files, Owners: access.KeepsOwners(), OnDrop: func(name, key string) {
		if _, said := r.dropped.LoadOrStore(key, true); !said && r.Dropped != nil {
			r.Dropped(src.Below(hashtree.Path{name}).String(), key)
		}
	}}}
}

// byHash reports whether both sides record hashes, so that these decide about each file.
func (m *mirror) byHash() bool { return m.src.Records && m.dst.Records && !m.BothWays }

func (m *mirror) removes() bool { return m.Delete || m.BothWays }

func (m *mirror) rules() hashtree.Rules {
	rules := hashtree.Rules{Alike: m.alike, Owners: m.Owners}
	if !m.byHash() && !m.Checksum || m.BothWays {
		rules.Unchanged = func(a, b *hashtree.Entry) bool { return sameTime(a, b) && !a.Writers && !b.Writers }
	}
	return rules
}

func sameTime(a, b *hashtree.Entry) bool {
	return isTimeOf(time.Unix(0, b.Mtime), time.Unix(0, a.Mtime))
}

// alike reports whether a copy has the attributes that it can get.
func (m *mirror) alike(a, b *hashtree.Entry) bool {
	switch {
	case m.BothWays:
		return a.Mode&0o777 == b.Mode&0o777
	case m.Owners:
		return a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID && sameTime(a, b)
	}
	return a.Mode&0o1777 == b.Mode&0o1777 && sameTime(a, b) || b.IsDir() && int(b.UID) != os.Geteuid() // such as a project's directory
}

// run makes the changes that compare finds.
func (m *mirror) run(ctx context.Context, compare func() ([]difference, error)) error {
	all, err := compare()
	if err == nil && m.moveDirs(ctx, all) && !m.DryRun {
		all, err = compare()
	}
	if err != nil {
		return err
	}
	before := m.result
	m.spares = m.findSpares(ctx, all)
	m.change(ctx, nil, all)
	m.finish(ctx, nil, all)
	if m.as != "" && len(all) > 0 && !m.DryRun {
		m.fail(ctx, nil, all[0].Last(), m.Dst.Flush(ctx, ".", nil))
	}
	if m.byHash() && !m.DryRun && m.result != before && ctx.Err() == nil {
		_, _ = compare() // the next run reads what is not recorded
	}
	return nil
}

// target returns the path in the destination of an entry of either side.
func (m *mirror) target(dir hashtree.Path, e *hashtree.Entry) hashtree.Path {
	return dir.With(cmp.Or(m.as, e.Name))
}

// note reports a change of a name in the destination, or its failure. It returns whether there was none.
func (m *mirror) note(ctx context.Context, dir hashtree.Path, e *hashtree.Entry, action string, err error) bool {
	c := SyncChange{Change: Change{Path: m.dst.Below(m.target(dir, e)).String(), Action: action, Mode: e.Mode}}
	if e.IsFile() {
		c.Size = e.Size
	}
	if err != nil {
		c.Action, c.Err = "", plainError(err)
		if at, ok := errors.AsType[*fs.PathError](err); ok && at.Op == "read" && !reconcile.IsPart(path.Base(at.Path)) {
			if c.Path = at.Path; access.IsMissing(err) && strings.HasPrefix(at.Path, m.src.String()) {
				m.Copier.skipped(at.Path, "gone")
				return false
			}
		}
	}
	m.report(ctx, c)
	return err == nil
}

func (m *mirror) fail(ctx context.Context, dir hashtree.Path, e *hashtree.Entry, err error) {
	if err != nil {
		m.note(ctx, dir, e, "", err)
	}
}

// unreadable returns an error of the source as a tree would, so that note names the source.
func (m *mirror) unreadable(at hashtree.Path, err error) error {
	return &fs.PathError{Op: "read", Path: m.src.Below(at).String(), Err: plainError(err)}
}

// do makes a change, unless this is a dry run.
func (m *mirror) do(change func() error) error {
	if m.DryRun {
		return nil
	}
	return change()
}

// change makes and replaces the names in a directory and below it.
func (m *mirror) change(ctx context.Context, dir hashtree.Path, all []difference) {
	var files, others, dirs []*difference
	var bytes int64
	earlier := map[string]*hashtree.Entry{}
	for i := range all {
		d := &all[i]
		switch {
		case d.Err != nil:
			m.fail(ctx, dir, d.Last(), d.Err)
		case d.B != nil && reconcile.IsPart(d.B.Name):
			earlier[d.B.Name[:strings.LastIndex(d.B.Name, "-")+1]] = d.B
		case d.A == nil || reconcile.IsPart(d.A.Name):
		case d.Kind == hashtree.Replaced && (d.A.IsDir() || d.B.IsDir()) && !m.makeWay(ctx, dir, d):
		case d.A.IsDir():
			dirs = append(dirs, d)
		case d.A.IsFile() && d.Kind != hashtree.Attributes:
			files, bytes = append(files, d), bytes+d.A.Size
		default:
			others = append(others, d)
		}
	}
	if m.Copier.Planned != nil && len(files) > 0 {
		m.Copier.Planned(len(files), bytes)
	}
	m.copyFiles(ctx, dir, files, earlier)
	m.each(ctx, len(others), small, func(i int) {
		if d := others[i]; d.Kind == hashtree.Attributes {
			m.note(ctx, dir, d.A, actAttributes, m.do(func() error { return m.setAttrs(ctx, dir, d.A) }))
		} else {
			m.makeName(ctx, dir, d)
		}
	})
	m.eachDir(ctx, len(dirs), func(i int) { m.changeDir(ctx, dir, dirs[i]) })
}

// makeWay removes a file where a directory is to be, or the other way round. It reports whether the name is free.
func (m *mirror) makeWay(ctx context.Context, dir hashtree.Path, d *difference) bool {
	if d.B.IsDir() && !m.removes() {
		if all, err := m.dst.List(ctx, m.target(dir, d.B)); err != nil || len(all) > 0 {
			return m.note(ctx, dir, d.B, "", cmp.Or(err, errors.New("a directory has the name of this file: move it away, or give --delete")))
		}
	}
	if !m.remove(ctx, dir, d.B) {
		return false
	}
	d.Kind, d.B = hashtree.Removed, nil
	return true
}

func (m *mirror) changeDir(ctx context.Context, dir hashtree.Path, d *difference) {
	at := dir.With(d.A.Name)
	if d.B != nil {
		m.unlock(ctx, at, d.B)
		m.change(ctx, at, d.Below)
		return
	}
	all, err := m.src.List(ctx, at)
	if m.fail(ctx, dir, d.A, err); err != nil || !m.makeName(ctx, dir, d) {
		return
	}
	below := make([]difference, len(all))
	for i := range all {
		below[i] = difference{Kind: hashtree.Removed, A: &all[i]}
	}
	m.change(ctx, at, below)
	m.fail(ctx, dir, d.A, m.do(func() error { return m.sealDir(ctx, dir, d.A) }))
}

// unlock lets the owner change the names in a read-only directory, until it is sealed. If it cannot, the changes fail and say so.
func (m *mirror) unlock(ctx context.Context, at hashtree.Path, dir *hashtree.Entry) {
	if dir.Mode&0o200 == 0 && !m.Owners && !m.DryRun {
		_ = m.Dst.Setattr(ctx, at.String(), attr.SetAttr{Mode: new(dir.Mode&^attr.TypeMask | 0o200)})
	}
}

// makeName makes a directory, a symbolic link or a special file, with its attributes. It reports whether it did.
func (m *mirror) makeName(ctx context.Context, dir hashtree.Path, d *difference) bool {
	p := m.newPart(dir, d)
	err := m.do(func() (err error) {
		if err = p.lookAtSource(ctx); err != nil {
			return err
		}
		spec := attr.MknodSpec{Mode: d.A.Kind() | 0o700, Rdev: p.source.Rdev}
		if d.A.Kind() == attr.TypeLink {
			if spec.Target, err = m.Src.Readlink(ctx, p.from.String()); err != nil {
				return m.unreadable(p.from, err)
			}
		} else if d.A.IsDir() {
			p.source.Mode |= 0o700 // until it is sealed
		}
		if err = m.Dst.Mknod(ctx, p.path, spec); err != nil {
			return err
		}
		return p.publish(ctx)
	})
	if kind := uncopyable(access.FileMode(d.A.Mode)); kind != "" && (errors.Is(err, syscall.EPERM) || errors.Is(err, errors.ErrUnsupported)) {
		m.Copier.skipped(m.src.Below(p.from).String(), kind)
		return false
	}
	return m.note(ctx, dir, d.A, actionOf(d), err)
}

func actionOf(d *difference) string {
	if d.B == nil {
		return actCreate
	}
	return actReplace
}

// setAttrs gives a name that the destination has the attributes of an entry.
func (m *mirror) setAttrs(ctx context.Context, dir hashtree.Path, e *hashtree.Entry) error {
	name := m.target(dir, e).String()
	have, err := m.Dst.Lstat(ctx, name)
	if err != nil || have.Kind() != e.Kind() {
		return cmp.Or(err, errChangedHere)
	}
	if m.BothWays {
		return m.Dst.Setattr(ctx, name, attr.SetAttr{Mode: new(have.Mode&0o7000 | e.Mode&0o777)})
	}
	want, err := m.Src.Lstat(ctx, dir.With(e.Name).String())
	if err != nil || want.Kind() != e.Kind() || !e.IsDir() && (want.Mtime != e.Mtime || want.Size != e.Size && !e.Writers) { // old bytes must not get a new mtime
		return m.unreadable(dir.With(e.Name), cmp.Or(err, errChangedThere))
	}
	return m.CopyAttrs(ctx, dir.With(e.Name).String(), &want, name, false)
}

// sealDir makes the names in a directory durable, and gives it its attributes if it lacks them.
func (m *mirror) sealDir(ctx context.Context, dir hashtree.Path, e *hashtree.Entry) error {
	at := dir.With(e.Name).String()
	if err := m.Dst.Flush(ctx, at, nil); err != nil {
		return err
	}
	have, err := m.Dst.Lstat(ctx, at)
	now := *e
	if now.Mode, now.UID, now.GID, now.Mtime = have.Mode, have.UID, have.GID, have.Mtime; err != nil || m.alike(e, &now) {
		return err
	}
	return m.setAttrs(ctx, dir, e)
}

// finish removes what the source lacks, and seals the directories that both sides had.
func (m *mirror) finish(ctx context.Context, dir hashtree.Path, all []difference) {
	resumes := slices.ContainsFunc(all, func(d difference) bool { return d.Err != nil && d.A.IsFile() })
	m.eachDir(ctx, len(all), func(i int) {
		switch d := &all[i]; {
		case d.Err != nil:
		case d.B != nil && reconcile.IsPart(d.B.Name):
			if !resumes {
				m.remove(ctx, dir, d.B)
			}
		case d.A == nil && m.removes():
			m.remove(ctx, dir, d.B)
		case d.A.IsDir() && d.B.IsDir():
			m.finish(ctx, dir.With(d.A.Name), d.Below)
			if err := m.do(func() error { return m.sealDir(ctx, dir, d.A) }); err != nil || d.Kind == hashtree.Attributes && !(m.dst.made && d.A.Name == "") && !m.onlyTimeDiffers(d) {
				m.note(ctx, dir, d.A, actAttributes, err)
			}
		}
	})
}

// onlyTimeDiffers reports whether two directories differ only as changes of their names make them.
func (m *mirror) onlyTimeDiffers(d *difference) bool {
	b := *d.B
	b.Mtime = d.A.Mtime
	return m.alike(d.A, &b)
}

// remove removes a name of the destination with all below it, and reports whether it is gone.
func (m *mirror) remove(ctx context.Context, dir hashtree.Path, e *hashtree.Entry) (gone bool) {
	at := dir.With(e.Name)
	if m.spares.hasMoved(at) {
		return true
	}
	if e.IsDir() {
		all, err := m.dst.List(ctx, at)
		m.unlock(ctx, at, e)
		stay := make([]bool, len(all))
		if err == nil {
			m.eachDir(ctx, len(all), func(i int) { stay[i] = !m.remove(ctx, at, &all[i]) })
			err = ctx.Err()
		}
		if access.IsMissing(err) {
			return true
		} else if m.fail(ctx, dir, e, err); err != nil || slices.Contains(stay, true) {
			return false
		}
	}
	err := m.do(func() error {
		if err := m.checkUnchanged(ctx, at, e); err != nil {
			return err
		}
		return m.Dst.Remove(ctx, at.String(), e.IsDir())
	})
	switch {
	case access.IsMissing(err) || err == nil && reconcile.IsPart(e.Name):
		return true
	case errors.Is(err, syscall.ENOTEMPTY) || errors.Is(err, rfs.ErrNotEmpty):
		m.Copier.skipped(m.dst.Below(at).String(), "a directory with names that are excluded or new")
		return false
	}
	return m.note(ctx, dir, e, actRemove, err)
}

var (
	errChangedThere = errors.New("it was changed while it was copied: sync again")
	errChangedHere  = errors.New("it was changed meanwhile: sync again")
)

// checkUnchanged fails if both ways are synced, and a name of the destination is no longer the entry that the scan has found, or none.
func (m *mirror) checkUnchanged(ctx context.Context, at hashtree.Path, was *hashtree.Entry) error {
	if !m.BothWays || reconcile.IsPart(at[len(at)-1]) {
		return nil
	}
	return m.dst.checkUnchanged(ctx, at, was)
}

func (s *side) checkUnchanged(ctx context.Context, at hashtree.Path, was *hashtree.Entry) error {
	f, err := s.files.Lstat(ctx, at.String())
	switch {
	case was == nil && access.IsMissing(err):
		return nil
	case err != nil:
		return err
	case was == nil || f.Kind() != was.Kind() || !f.IsDir() && (f.Size != was.Size || f.Mtime != was.Mtime):
		return errChangedHere
	}
	return nil
}
