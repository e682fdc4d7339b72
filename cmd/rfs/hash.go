package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"runtime"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
)

func newHash(o *options) *cobra.Command {
	var flags hashFlags
	c := &cobra.Command{
		Use: "hash PATH...", Short: "Print one hash for a file or a whole tree",
		Long: `Print a SHA-256 tree hash of each PATH, a file or a directory on any file system. Equal hashes mean equal names, types, bytes and targets
of symbolic links. Modes, owners and times do not count. The hash of a file is not that of sha256sum.

On rfs the mount records the hashes. The next run, on any node, reads only what has changed.
You must be allowed to read all below PATH.

` + locationHelp,
		Example: "  rfs hash /scratch/genomes/grch38 ~/grch38    # are they the same?\n  rfs hash --json model.safetensors",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) (failed error) {
			if err := flags.check(o, c); err != nil {
				return err
			}
			places, end, err := o.locate(c, args)
			if err != nil {
				return err
			}
			defer func() { failed = errors.Join(failed, end()) }()
			all := []admin.Hashed{}
			for i, path := range args {
				h, err := flags.Hash(c.Context(), places[i])
				switch {
				case c.Context().Err() != nil:
					return c.Context().Err()
				case err != nil:
					failed = errors.Join(failed, err)
				case o.json:
					all = append(all, h)
				default:
					fmt.Fprintf(c.OutOrStdout(), "%v  %s\n", h.Hash, cli.Name(path))
				}
			}
			return errors.Join(failed, o.print(c.OutOrStdout(), all, func(io.Writer) {}))
		},
	}
	flags.add(c)
	return c
}

func newDiff(o *options) *cobra.Command {
	var flags hashFlags
	var excludes excludeFlags
	var zero bool
	c := &cobra.Command{
		Use: "diff A B", Short: "List the names at which two trees differ",
		Long: `Compare two directories, or two files, on any file systems. Each line names a path that was "added" or "removed" on the way from A to B, whose
bytes or link target were "modified", or that was "replaced" by another type. Modes, owners and times do not count.

On rfs it uses and records the hashes of "rfs hash", so that the next run skips all that is still equal.
The exit code is 0 if A and B are equal and 1 if they differ, as that of diff(1). After an error it is 2 or more.

` + locationHelp,
		Example: "  rfs diff ~/input /scratch/run7/input\n  rfs diff --exclude '*.log' run7 other:/proj/run7\n  rfs diff -0 run7 run8 | xargs -0 -n 1",
		Args:    cli.Args(cobra.ExactArgs(2)),
		RunE: func(c *cobra.Command, args []string) error {
			var r admin.Compared
			if err := cmp.Or(flags.check(o, c), excludes.read(c, &flags.Exclude, treeOfSides(args, false))); err != nil {
				return err
			}
			places, end, err := o.locate(c, args)
			if err == nil {
				r, err = flags.Diff(c.Context(), places[0], places[1])
				err = errors.Join(err, end())
			}
			if err == nil {
				err = o.print(c.OutOrStdout(), r, func(w io.Writer) { r.Show(w, zero) })
			}
			switch {
			case cli.ExitCode(err) == cli.ExitError:
				return cli.WithCode(err, cli.ExitUsage)
			case err == nil && len(r.Differences) > 0:
				return fmt.Errorf("%s and %s differ in %s", cli.Name(args[0]), cli.Name(args[1]), cli.Count(len(r.Differences), "name"))
			}
			return err
		},
	}
	flags.add(c)
	excludes.add(c)
	zeroFlag(c, &zero)
	return c
}

// hashFlags are the flags of hash and diff.
type hashFlags struct{ admin.Hasher }

func (f *hashFlags) add(c *cobra.Command) {
	c.Flags().BoolVarP(&f.Quiet, "quiet", "q", false, "show no progress")
	c.Flags().IntVarP(&f.Jobs, "jobs", "j", 0, "number of files, or MiB of one, to read at once (default: two for each processor, at most 32)")
}

func (f *hashFlags) check(o *options, c *cobra.Command) error {
	if !c.Flags().Changed("jobs") {
		f.Jobs = min(2*runtime.GOMAXPROCS(0), 32)
	}
	f.Progress, f.Quiet = c.ErrOrStderr(), f.Quiet || o.json
	return checkJobs(f.Jobs)
}
