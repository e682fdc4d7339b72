package admin

import (
	"context"
	"fmt"
	"io"

	"rfs/internal/cli"
	"rfs/internal/hashtree"
	"rfs/internal/merkle"
)

// A Hasher hashes and compares trees for `rfs hash` and `rfs diff`.
type Hasher struct {
	Jobs     int
	Progress io.Writer
	Quiet    bool
}

// A Hashed is a line of `rfs hash`.
type Hashed struct {
	PathText
	Hash merkle.Sum `json:"hash"`
	hashtree.Counts
}

// Hash returns the hash of a file or directory.
func (h *Hasher) Hash(ctx context.Context, path string) (Hashed, error) {
	return withTrees(ctx, h, []string{path}, func(trees []*hashtree.Tree) (Hashed, error) {
		sum, err := trees[0].Hash(ctx)
		return Hashed{pathText(path), sum, trees[0].Counts()}, err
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

// Diff compares two files or directories.
func (h *Hasher) Diff(ctx context.Context, a, b string) (Compared, error) {
	return withTrees(ctx, h, []string{a, b}, func(trees []*hashtree.Tree) (Compared, error) {
		found, err := hashtree.Diff(ctx, trees[0], trees[1])
		x, y := trees[0].Counts(), trees[1].Counts()
		c := Compared{make([]Difference, len(found)), hashtree.Counts{Names: x.Names + y.Names, Read: x.Read + y.Read}}
		for i, d := range found {
			c.Differences[i] = Difference{d.Kind, pathText(d.Path), d.Dir}
		}
		return c, err
	})
}

// Show prints the differences. With zero it prints their paths alone.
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
func withTrees[T any](ctx context.Context, h *Hasher, paths []string, use func([]*hashtree.Tree) (T, error)) (T, error) {
	work := newTally(h.Progress, h.Quiet)
	defer work.end()
	return leaveBehind(ctx, 0, func() (none T, _ error) {
		var trees []*hashtree.Tree
		for _, path := range paths {
			t, err := hashtree.Open(path, hashtree.Options{Jobs: h.Jobs, Progress: func(c hashtree.Counts) { work.add(c.Names, c.Read) }})
			if err != nil {
				return none, err
			}
			defer t.Close()
			trees = append(trees, t)
		}
		result, err := use(trees)
		return result, err
	})
}
