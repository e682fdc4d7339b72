package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"

	"rfs/internal/cli"
	"rfs/internal/tree/access"
	"rfs/internal/tree/exclude"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/merkle"
	"rfs/internal/tree/reconcile"
)

// A Hasher hashes and compares trees for `rfs hash` and `rfs diff`.
type Hasher struct {
	Jobs     int
	Progress io.Writer
	Quiet    bool
	Exclude  exclude.List
}

// A Hashed is a line of `rfs hash`.
type Hashed struct {
	PathText
	Hash merkle.Sum `json:"hash"`
	hashtree.Counts
}

// Hash returns the hash of a file or directory.
func (h *Hasher) Hash(ctx context.Context, at access.Location) (Hashed, error) {
	return withTrees(ctx, h, []access.Location{at}, nil, func(trees []*hashtree.Tree) (Hashed, error) {
		sum, err := trees[0].Hash(ctx)
		return Hashed{pathText(at.String()), sum, trees[0].Counts()}, err
	})
}

// Compared is the result of `rfs diff`.
type Compared struct {
	Differences []Difference `json:"differences"`
	hashtree.Counts
}

// A Difference is a line of `rfs diff`.
type Difference struct {
	Change string `json:"change"`
	PathText
	Dir bool `json:"directory"`
}

// Diff compares two files or directories. It ignores the state files and part files of `rfs sync`.
func (h *Hasher) Diff(ctx context.Context, a, b access.Location) (Compared, error) {
	skip := func(at hashtree.Path, isDir bool) bool {
		return reconcile.IsState(at[len(at)-1]) || reconcile.IsPart(at[len(at)-1]) || h.Exclude.Match(at, isDir)
	}
	return withTrees(ctx, h, []access.Location{a, b}, skip, func(trees []*hashtree.Tree) (Compared, error) {
		found, err := hashtree.Rules{}.Compare(ctx, trees[0], trees[1], &trees[0].Top, &trees[1].Top)
		x, y := trees[0].Counts(), trees[1].Counts()
		c := Compared{[]Difference{}, hashtree.Counts{Names: x.Names + y.Names, Read: x.Read + y.Read}}
		hashtree.Walk(nil, found, func(dir hashtree.Path, d *hashtree.Difference) {
			if err = cmp.Or(err, d.Err); d.Kind != "" {
				c.Differences = append(c.Differences, Difference{d.Kind, pathText(dir.With(d.Last().Name).String()), d.Last().IsDir()})
			}
		})
		return c, err
	})
}

// Show prints the differences. If zero is true, it prints only their paths, each followed by a zero byte.
func (c *Compared) Show(w io.Writer, zero bool) {
	var names []string
	for _, d := range c.Differences {
		if zero {
			names = append(names, d.Path)
		} else {
			fmt.Fprintf(w, "%-8s  %s%s\n", d.Change, cli.Name(d.Path), map[bool]string{true: "/"}[d.Dir])
		}
	}
	ShowZero(w, names)
}

// withTrees calls use with the trees at some paths, and shows their progress.
func withTrees[T any](ctx context.Context, h *Hasher, paths []access.Location, skip func(hashtree.Path, bool) bool, use func([]*hashtree.Tree) (T, error)) (T, error) {
	work := newTally(h.Progress, h.Quiet)
	defer work.end()
	return access.LeaveBehind(ctx, 0, func() (none T, _ error) {
		var trees []*hashtree.Tree
		for _, path := range paths {
			t, err := hashtree.Open(ctx, path, hashtree.Options{Jobs: h.Jobs, Progress: work.add, Skip: skip})
			if err != nil {
				return none, plainAt(err)
			}
			defer t.Close()
			trees = append(trees, t)
		}
		result, err := use(trees)
		return result, plainAt(err)
	})
}

// plainAt is Plain, but keeps the path of an error.
func plainAt(err error) error {
	if at, ok := errors.AsType[*fs.PathError](err); ok {
		return &fs.PathError{Op: at.Op, Path: at.Path, Err: Plain(at.Err)}
	}
	return err
}
