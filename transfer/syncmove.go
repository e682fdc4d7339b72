package transfer

import (
	"context"
	"slices"
	"sync"

	"rfs/internal/hashtree"
	"rfs/internal/merkle"
	"rfs/internal/reconcile"
)

// A file that was renamed in the source is at the destination already, under a name that the source lacks. If that is to be removed, it is moved. Else a
// large file is cloned from it.

// A spare is such a name.
type spare struct {
	dir hashtree.Path
	hashtree.Entry
}

// moveDirs moves the directories whose recorded hash is that of a new one. It takes them out of the differences, and reports whether there were any.
func (m *mirror) moveDirs(ctx context.Context, all []difference) (moved bool) {
	if !m.byHash() || !m.Delete {
		return false
	}
	type found struct {
		dir hashtree.Path
		d   *difference
	}
	old, fresh := map[merkle.Sum]found{}, []found(nil)
	hashtree.Walk(nil, all, func(dir hashtree.Path, d *difference) {
		if d.A == nil && d.B.IsDir() && d.B.Sum.Known() && d.B.Sum != merkle.Dir(nil) {
			old[d.B.Sum] = found{dir, d}
		} else if d.B == nil && d.A.IsDir() {
			fresh = append(fresh, found{dir, d})
		}
	})
	for _, to := range fresh {
		if len(old) == 0 {
			break
		}
		at, sum := to.dir.With(to.d.A.Name), to.d.A.Sum
		if !sum.Known() { // a rename voids it
			below, _ := m.src.List(ctx, at) // the copy meets the error again
			sum, _ = hashtree.SumOf(below)
		}
		from, ok := old[sum]
		if !ok || m.do(func() error { return m.Dst.Rename(ctx, from.dir.With(from.d.B.Name).String(), at.String()) }) != nil {
			continue
		}
		m.noteMove(ctx, &spare{from.dir, *from.d.B}, at)
		delete(old, sum)
		from.d.Kind, to.d.Kind, moved = "", "", true
	}
	if moved && m.DryRun {
		dropMoved(all)
	}
	return moved
}

func dropMoved(all []difference) {
	for i := range all {
		all[i].Below = slices.DeleteFunc(all[i].Below, func(d difference) bool { return d.Kind == "" && (d.A == nil || d.B == nil) })
		dropMoved(all[i].Below)
	}
}

func (m *mirror) noteMove(ctx context.Context, from *spare, to hashtree.Path) {
	c := Change{Path: m.dst.Below(to).String(), Action: actMove, Mode: from.Mode}
	if from.IsFile() {
		c.Size = from.Size
	}
	m.report(ctx, SyncChange{c, m.dst.Below(from.dir.With(from.Name)).String()})
}

// spares has the spare files. Directories are listed when the first file may be among them. A file is hashed when a new one has its size and mtime.
type spares struct {
	listed func()
	alike  map[likeness]func() // each hashes its files, once

	mu    sync.Mutex
	bySum map[merkle.Sum][]*spare
	moved map[string]bool
}

// A likeness has the mtime in seconds, which each file system keeps.
type likeness struct{ size, mtime int64 }

func likenessOf(e *hashtree.Entry) likeness { return likeness{e.Size, e.Mtime / 1e9} }

func (m *mirror) findSpares(ctx context.Context, all []difference) *spares {
	s := &spares{alike: map[likeness]func(){}, bySum: map[merkle.Sum][]*spare{}, moved: map[string]bool{}}
	var tops []spare
	hashtree.Walk(nil, all, func(dir hashtree.Path, d *difference) {
		if d.A == nil {
			tops = append(tops, spare{dir, *d.B})
		}
	})
	s.listed = sync.OnceFunc(func() {
		groups := map[likeness][]*spare{}
		m.listSpares(ctx, tops, func(x *spare) {
			s.mu.Lock()
			defer s.mu.Unlock()
			groups[likenessOf(&x.Entry)] = append(groups[likenessOf(&x.Entry)], x)
		})
		for key, group := range groups {
			s.alike[key] = sync.OnceFunc(func() {
				for _, x := range group {
					_ = m.dst.HashFiles(ctx, x.dir, []*hashtree.Entry{&x.Entry}) // without a hash it is no spare
					s.add(x)
				}
			})
		}
	})
	return s
}

// listSpares calls add, from any goroutine, for each file at or below some names. What cannot be listed has no spares.
func (m *mirror) listSpares(ctx context.Context, all []spare, add func(*spare)) {
	m.eachDir(ctx, len(all), func(i int) {
		if x := &all[i]; x.IsFile() && x.Size > 0 && !reconcile.IsPart(x.Name) {
			add(x)
		} else if x.IsDir() {
			at := x.dir.With(x.Name)
			entries, _ := m.dst.List(ctx, at)
			below := make([]spare, len(entries))
			for k, e := range entries {
				below[k] = spare{at, e}
			}
			m.listSpares(ctx, below, add)
		}
	})
}

func (s *spares) add(x *spare) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if x.Sum.Known() {
		s.bySum[x.Sum] = append(s.bySum[x.Sum], x)
	}
}

// with returns a spare that has a hash, or nil.
func (s *spares) with(sum merkle.Sum) *spare {
	s.mu.Lock()
	defer s.mu.Unlock()
	if all := s.bySum[sum]; len(all) > 0 {
		return all[0]
	}
	return nil
}

// take is with, for a spare that nobody else is to get.
func (s *spares) take(sum merkle.Sum) (x *spare) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if all := s.bySum[sum]; len(all) > 0 {
		x, s.bySum[sum] = all[0], all[1:]
	}
	return x
}

func (s *spares) noteMoved(at hashtree.Path) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moved[at.String()] = true
}

func (s *spares) hasMoved(at hashtree.Path) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.moved[at.String()]
}

// moveFiles moves spares to the new files of a directory that they are equal to, and returns the other files.
func (m *mirror) moveFiles(ctx context.Context, dir hashtree.Path, all []*difference) []*difference {
	var likely []*hashtree.Entry
	for _, d := range all {
		// Without removals a destination may keep millions of old names. These are listed only for a large file that an earlier run has hashed.
		if m.removes() || d.A.Size > leastPatched && d.A.Sum.Known() {
			if m.spares.listed(); m.spares.alike[likenessOf(d.A)] != nil {
				m.spares.alike[likenessOf(d.A)]()
				likely = append(likely, d.A)
			}
		}
	}
	if len(likely) == 0 || m.src.HashFiles(ctx, dir, likely) != nil || !m.removes() {
		return all
	}
	moved := make([]bool, len(all))
	m.each(ctx, len(all), small, func(i int) { moved[i] = m.moveFile(ctx, dir, all[i]) })
	var rest []*difference
	for i, d := range all {
		if moved[i] {
			m.Copier.moved(1, d.A.Size)
		} else {
			rest = append(rest, d)
		}
	}
	return rest
}

// moveFile reports whether it has moved a spare to a name. If not, a copy follows, and meets any error again.
func (m *mirror) moveFile(ctx context.Context, dir hashtree.Path, d *difference) bool {
	x := m.spares.take(d.A.Sum)
	if x == nil {
		return false
	}
	old, name := x.dir.With(x.Name), m.target(dir, d.A)
	if !m.DryRun {
		f, err := m.Dst.Lstat(ctx, old.String())
		if err != nil || f.Nlink > 1 || f.Size != x.Size || f.Mtime != x.Mtime || m.checkUnchanged(ctx, name, d.B) != nil || m.Dst.Rename(ctx, old.String(), name.String()) != nil {
			return false
		}
	}
	m.spares.noteMoved(old)
	if m.noteMove(ctx, x, name); !m.alike(d.A, &x.Entry) {
		m.fail(ctx, dir, d.A, m.do(func() error { return m.setAttrs(ctx, dir, d.A) }))
	}
	return true
}
