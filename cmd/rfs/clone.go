package main

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"rfs/client"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/tree/subtree"
)

func newClone(o *options) *cobra.Command {
	var flags cloneFlags
	var recursive bool
	c := &cobra.Command{
		Use: "clone SOURCE... DESTINATION", Short: "Copy files and trees within rfs, without moving their data",
		Long: `Make files that share their bytes with their sources, until one of the two is changed. If DESTINATION is a directory, the clones go into
it; else it is the name of the clone. The result is that of "cp -a": it has the modes, times, links, extended attributes and holes, and
for root or with a key the owners. A file of the same name is replaced in one step. A source may be in a snapshot, or be written meanwhile.

Clones count in full for quotas. Small files are copied, as are those that go to another pool, or from one mount to another.
A name that fails does not keep the others from being cloned. The command names it, and the exit code is 1.

` + localHelp,
		Example: "  rfs clone restart.h5 restart.before.h5\n  rfs clone -r run7 run8\n  rfs clone -r .snapshots/monday/run7 run7.monday",
		Args:    cli.Args(cobra.MinimumNArgs(2)),
		RunE: func(c *cobra.Command, args []string) error {
			from, to := args[:len(args)-1], args[len(args)-1]
			if len(from) > 1 { // with several sources, the destination must be a directory
				to = strings.TrimSuffix(to, "/") + "/."
			}
			return flags.run(o, c, from, "cloned", func(cl *admin.Cloner, from string) (admin.Cloned, error) {
				return cl.Clone(c.Context(), from, to, recursive)
			})
		},
	}
	flags.add(c)
	c.Flags().BoolVarP(&recursive, "recursive", "r", false, "clone directories and everything below them, and follow no symbolic link")
	return c
}

// cloneFlags are the flags of clone and snapshot restore.
type cloneFlags struct {
	admin.Cloner
	zero bool
}

func (f *cloneFlags) add(c *cobra.Command) {
	c.Flags().BoolVarP(&f.DryRun, "dry-run", "n", false, "only list the changes")
	c.Flags().BoolVarP(&f.List, "list", "l", false, "list the changes that were made")
	c.Flags().BoolVarP(&f.Quiet, "quiet", "q", false, "show no progress")
	c.Flags().IntVarP(&f.Jobs, "jobs", "j", 4, "number of large files to clone at once, or up to 16 times as many small ones")
	zeroFlag(c, &f.zero)
}

// run calls do for each path, also after one has failed, and prints the results.
func (f *cloneFlags) run(o *options, c *cobra.Command, paths []string, done string, do func(*admin.Cloner, string) (admin.Cloned, error)) error {
	if err := checkJobs(f.Jobs); err != nil {
		return err
	}
	f.Progress, f.Quiet, f.List = c.ErrOrStderr(), f.Quiet || o.json, f.List || f.zero
	var results []admin.Cloned
	err := o.withScopesAndFiles(c, true, func(open subtree.Opener, fs *client.FS) (failed error) {
		f.Open, f.FS = open, fs
		for _, path := range paths {
			r, err := do(&f.Cloner, path)
			if c.Context().Err() != nil {
				return c.Context().Err()
			} else if err == nil {
				results = append(results, r)
			}
			if len(r.Failed) > 0 {
				err = fmt.Errorf("%s failed", cli.Count(len(r.Failed), "name"))
			}
			if err != nil {
				failed = errors.Join(failed, fmt.Errorf("%s %s: %w", commandName(c), cli.Name(path), admin.Plain(err)))
			}
			if cli.ExitCode(err) == cli.ExitUsage {
				break
			}
		}
		return failed
	})
	if len(results) == 0 {
		return err
	}
	return errors.Join(err, o.print(c.OutOrStdout(), results, func(w io.Writer) {
		for _, r := range results {
			f.show(w, &r, done)
		}
	}))
}

func (f *cloneFlags) show(w io.Writer, r *admin.Cloned, done string) {
	admin.ShowChanges(w, r.Changes, f.zero)
	for _, x := range r.Failed {
		fmt.Fprintf(f.Progress, "rfs: %s: %s\n", cli.Name(x.Path), x.Why)
	}
	if f.zero {
		return
	}
	toBe := map[bool]string{true: "to be "}[f.DryRun]
	fmt.Fprintf(w, "%s: %v %s%s", cli.Name(r.Path), r.Tally, toBe, done)
	if r.Snapshot != "" {
		fmt.Fprintf(w, " from %s", cli.Name(r.Snapshot))
	}
	if r.Removed > 0 {
		fmt.Fprintf(w, "; %s %sremoved", cli.Count(r.Removed, "name"), toBe)
	}
	if r.Snapshot != "" && r.Kept > 0 {
		fmt.Fprintf(w, "; %s kept that the snapshot lacks", cli.Count(r.Kept, "name"))
	}
	fmt.Fprintln(w)
}
