package main

import (
	"context"
	"errors"
	"fmt"
	"path"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/tree/exclude"
	"rfs/raftmeta/attr"
)

// excludeFlags are flags of sync and diff.
type excludeFlags struct{ patterns, files []string }

func (f *excludeFlags) add(c *cobra.Command) {
	c.Flags().StringArrayVar(&f.patterns, "exclude", nil, "leave out the names that match `PATTERN`, as rsync does: '*.o', tmp/, /build, '/out/**.h5'")
	c.Flags().StringArrayVar(&f.files, "exclude-from", nil, "read such patterns from `FILE`, one in each line; - is standard input")
}

func (f *excludeFlags) read(c *cobra.Command, into *exclude.List, tree exclude.Tree) error {
	for _, name := range f.files {
		if err := into.AddFile(name); err != nil {
			return cli.Usage("--exclude-from: %w", err)
		}
	}
	return addPatterns(c, "--exclude", into, f.patterns, tree)
}

// addPatterns adds patterns to list. It warns of each pattern that is probably a mistake, and refuses one whose
// mistake could lose files.
func addPatterns(c *cobra.Command, flag string, list *exclude.List, patterns []string, tree exclude.Tree) (refused error) {
	for _, p := range patterns {
		if err := list.Add(p); err != nil {
			return cli.Usage("%s %w", flag, err)
		}
	}
	for _, doubt := range list.Doubts(tree) {
		if doubt.Grave && tree.Removes {
			refused = errors.Join(refused, cli.Usage("%s %w", flag, doubt))
		} else {
			fmt.Fprintf(c.ErrOrStderr(), "rfs: warning: %s %v\n", flag, doubt)
		}
	}
	return refused
}

// treeOfSides describes the directories that diff compares, or that are synced both ways.
func treeOfSides(args []string, removes bool) exclude.Tree {
	tree := exclude.Tree{Removes: removes}
	for _, arg := range args {
		if name, inCluster, ok := strings.Cut(arg, ":/"); ok && !strings.Contains(name, "/") {
			arg = "/" + inCluster
		}
		if abs, err := filepath.Abs(arg); err == nil {
			arg = abs
		}
		tree.Paths = append(tree.Paths, arg)
	}
	return tree
}

// treeOfSync describes the arguments of sync, of which the last is the destination.
func treeOfSync(args []string, deletes, bothWays bool) exclude.Tree {
	tree := treeOfSides(args, deletes || bothWays)
	var tops []string
	for _, source := range args[:len(args)-1] {
		_, name := path.Split(source)
		if bothWays || name == "" || name == "." || name == ".." {
			return tree
		}
		tops = append(tops, name)
	}
	tree.Tops = tops
	return tree
}

// exemptions returns the patterns of --exempt for the purge of dir.
func exemptions(c *cobra.Command, patterns []string, dir string) ([][]byte, error) {
	var list exclude.List
	if err := addPatterns(c, "--exempt", &list, patterns, exclude.Tree{Paths: []string{path.Join("/", dir)}, Removes: true}); err != nil {
		return nil, err
	}
	stored, err := list.Stored()
	if err != nil {
		return nil, cli.Usage("--exempt %w", err)
	}
	return stored, nil
}

// warnOfExemptions warns of patterns that protect fewer files in this cluster than their author may expect.
func warnOfExemptions(ctx context.Context, c *cobra.Command, fs *admin.Files, dir string, stored [][]byte) {
	for _, pattern := range stored {
		warn := func(why string) { fmt.Fprintf(c.ErrOrStderr(), "rfs: warning: --exempt %q: %s\n", pattern, why) }
		if exclude.NeedsVersion7(pattern) && !fs.Map().Has(withRsyncPatterns) {
			warn("until the cluster has version 7, ** may count as *, and a path only from the top: run `rfs cluster upgrade`")
		}
		if pattern[0] != '/' {
			continue
		}
		at := path.Join("/", dir)
		for name := range strings.SplitSeq(string(pattern[1:]), "/") {
			if at = path.Join(at, name); exclude.HasWildcard(name) {
				break
			}
			if a, err := fs.WalkNoFollow(ctx, at); errors.Is(err, rfs.ErrNotFound) {
				warn("it spares nothing now, since " + cli.Name(at) + " does not exist")
				break
			} else if err == nil && a.Type() == attr.TypeLink {
				warn(cli.Name(at) + " is a symbolic link, which the purge does not follow: also exempt its target")
				break
			}
		}
	}
}
