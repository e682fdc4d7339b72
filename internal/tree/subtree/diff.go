package subtree

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
)

// Choose returns the snapshot with the given name. If name is empty, it returns the newest snapshot that is not later
// than asOf, compared in whole seconds.
func Choose(set *metapb.SnapshotSet, name string, asOf time.Time) (*metapb.Snapshot, error) {
	ready := slices.DeleteFunc(slices.Clone(set.GetAll()), func(s *metapb.Snapshot) bool { return !s.GetReady() })
	for _, s := range slices.Backward(ready) {
		if string(s.GetName()) == name || name == "" && time.Unix(0, s.GetTime()).Unix() <= asOf.Unix() {
			return s, nil
		}
	}
	switch {
	case len(ready) == 0:
		return nil, missing("it has no snapshots: `rfs snapshot create` makes one")
	case name == "":
		return nil, missing(fmt.Sprintf("it has no snapshot from before %s: the oldest is from %s", asOf.Format(time.DateTime), time.Unix(0, ready[0].GetTime()).Format(time.DateTime)))
	}
	return nil, missing(fmt.Sprintf("it has no snapshot %q: `rfs snapshot ls` lists them", name))
}

// missing is an rfs.ErrNotFound with its own message.
type missing string

func (m missing) Error() string { return string(m) }
func (m missing) Unwrap() error { return rfs.ErrNotFound }

// A Changed is one difference between two states of a tree. A removed and an added name of the same inode are
// combined into one rename.
type Changed struct {
	*metapb.Difference
	From []byte // the old path, after a rename
}

// Changes returns the complete result of Diff, sorted by path. It calls scanned after each page.
func (p *Scope) Changes(ctx context.Context, from, to string, scanned func(int64)) ([]Changed, error) {
	for {
		var all []*metapb.Difference
		err := p.Diff(ctx, from, to, func(rep *metapb.SubtreeReply) error {
			all = append(all, rep.GetDifferences()...)
			scanned(int64(rep.GetScanned()))
			return nil
		})
		if err == nil {
			all, err = p.findNames(ctx, all, to == "", scanned)
		}
		// ErrWouldBlock means that a snapshot between the two is being removed.
		if !errors.Is(err, rfs.ErrWouldBlock) {
			return pairRenames(all), err
		}
		if pause.For(ctx, 250*time.Millisecond); ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
	}
}

// findNames scans for changed files whose paths the service could not give. The service remembers only the newest
// hard link of a file, which may have been removed. In a diff with the present, files outside the scope are dropped.
func (p *Scope) findNames(ctx context.Context, all []*metapb.Difference, present bool, scanned func(int64)) ([]*metapb.Difference, error) {
	nameless := map[uint64]*metapb.Difference{}
	for _, d := range all {
		if len(d.GetPath()) == 0 {
			nameless[d.GetInode()] = d
		}
	}
	if len(nameless) == 0 {
		return all, nil
	}
	err := p.Scan(ctx, &metapb.Scan{Attrs: true}, func(rep *metapb.SubtreeReply) error {
		for path, f := range rep.Paths() {
			if d := nameless[f.GetFacts().GetInode()]; d != nil {
				d.Path = []byte(path)
			}
		}
		scanned(int64(rep.GetScanned()))
		return nil
	})
	return slices.DeleteFunc(all, func(d *metapb.Difference) bool { return present && len(d.GetPath()) == 0 }), err
}

func pairRenames(all []*metapb.Difference) (out []Changed) {
	type name struct {
		inode uint64
		path  string
	}
	const added, removed = metapb.Difference_ADDED, metapb.Difference_REMOVED
	rank := map[metapb.Difference_Kind]int{removed: -2, added: -1}
	slices.SortFunc(all, func(a, b *metapb.Difference) int {
		return cmp.Or(slices.Compare(a.GetPath(), b.GetPath()), rank[a.GetKind()]-rank[b.GetKind()], cmp.Compare(a.GetInode(), b.GetInode()))
	})
	balance := map[name]int{} // 0 for a name that has gone and come back
	for _, d := range all {
		balance[name{d.GetInode(), string(d.GetPath())}] += map[metapb.Difference_Kind]int{added: 1, removed: -1}[d.GetKind()]
	}
	all = slices.DeleteFunc(all, func(d *metapb.Difference) bool {
		return rank[d.GetKind()] < 0 && balance[name{d.GetInode(), string(d.GetPath())}] == 0
	})
	gone, moved := map[uint64][]*metapb.Difference{}, map[*metapb.Difference]bool{}
	for _, d := range all {
		if d.GetKind() == removed {
			gone[d.GetInode()] = append(gone[d.GetInode()], d)
		}
	}
	for _, d := range all {
		c := Changed{Difference: d}
		if old := gone[d.GetInode()]; d.GetKind() == added && len(old) > 0 {
			c.From, moved[old[0]], gone[d.GetInode()] = old[0].GetPath(), true, old[1:]
		}
		out = append(out, c)
	}
	return slices.DeleteFunc(out, func(c Changed) bool { return moved[c.Difference] })
}
