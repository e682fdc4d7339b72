package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/tree/exclude"
)

func newSync(o *options) *cobra.Command {
	var f syncFlags
	c := &cobra.Command{
		Use: "sync SOURCE... DESTINATION", Short: "Make a tree like another one, and copy only what differs",
		Long: `Make DESTINATION like SOURCE, as "rsync -a" does. With a slash at its end, SOURCE stands for all in it; without one, it goes into DESTINATION.
A file keeps its old bytes until the new ones are durable and verified. An interrupted sync resumes when it is started again.

Where both sides are on rfs, recorded hashes find the changes, so that a run costs what has changed. Elsewhere files with the same size and mtime
count as equal. With --delete, what was renamed is moved and not copied. A file that grows meanwhile is copied as far as it was.

With --both-ways each of two directories gets the changes of the other. Where both have changed a file, both versions stay and the conflict is
named. A change wins over a removal. Each directory keeps its state in the file .rfs-sync.

A name that fails does not keep the others from their changes. The command names it, and the exit code is 1.

` + locationHelp,
		Example: "  rfs sync -n --delete run7/ /proj/run7          # what would change?\n  rfs sync --exclude '*.tmp' --bwlimit 100M run7 other:/proj\n  rfs sync -avHP run7 run8 notes.txt /proj\n  rfs sync --both-ways --max-delete 100 /scratch/proj other:/proj",
		Args:    syncArgs,
		RunE:    func(c *cobra.Command, args []string) error { return f.run(o, c, args) },
	}
	flags := c.Flags()
	flags.BoolVarP(&f.DryRun, "dry-run", "n", false, "only list the changes")
	flags.BoolVarP(&f.List, "list", "l", false, "list the changes that were made; -v does the same")
	flags.BoolVar(&f.Delete, "delete", false, "remove the names that SOURCE lacks, unless they are excluded")
	flags.BoolVarP(&f.Checksum, "checksum", "c", false, "compare the bytes of files that have the same size and mtime, too")
	flags.BoolVar(&f.Copier.Verify, "verify", false, "read new files in a NAME: cluster again, as it is done everywhere else")
	flags.BoolVar(&f.BothWays, "both-ways", false, "give each directory the changes of the other")
	flags.BoolVar(&f.Force, "force", false, "go on although a side has no files or seems not to be mounted, and remove the directories that a mounted snapshot lacks")
	flags.StringVar(&f.rate, "bwlimit", "", "move at most `RATE` a second, like 100M; a number alone is in KiB")
	flags.BoolVarP(&f.Quiet, "quiet", "q", false, "show no progress")
	flags.IntVarP(&f.Copier.Jobs, "jobs", "j", 4, "number of large files to copy at once, or up to 16 times as many small ones; each has 16 MiB under way")
	flags.IntVar(&f.maxDelete, "max-delete", 0, "remove nothing on a side, and fail, if more than `N` names would go there (default: no bound)")
	flags.BoolVarP(&f.Update, "update", "u", false, "leave the files alone that are newer in DESTINATION")
	flags.BoolVarP(&f.HardLinks, "hard-links", "H", false, "keep hard links; each run then lists all directories")
	flags.BoolVarP(&f.ACLs, "acls", "A", false, "compare the ACLs of all names, and remove those that SOURCE lacks")
	flags.BoolVarP(&f.Xattrs, "xattrs", "X", false, "compare the extended attributes of all names, and remove those that SOURCE lacks")
	flags.BoolVarP(&f.Sparse, "sparse", "S", false, "make holes of long runs of zeros, also in files that have no holes")
	flags.BoolP("compress", "z", false, "do nothing: the bytes are not compressed")
	for name, letter := range rsyncDefaults {
		flags.BoolP(name, letter, false, "do nothing: the command always works as rsync does with this flag")
		flags.Lookup(name).Hidden = letter != "a" && letter != "P"
	}
	flags.Bool("help", false, "help for sync")
	flags.BoolP("human-readable", "h", false, "show the help; beside a flag like -a do nothing, since sizes always have units")
	f.excludes.add(c)
	return c
}

// syncArgs checks the arguments. -h alone asks for help, but next to rsync's flags it does not. Otherwise `sync -avh`
// would print the help and exit with 0, without copying anything.
func syncArgs(c *cobra.Command, args []string) error {
	ofRsync := slices.AppendSeq([]string{"compress", "update", "hard-links", "acls", "xattrs", "sparse"}, maps.Keys(rsyncDefaults))
	if given := c.Flags().Changed; given("human-readable") && (len(args) < 2 || !slices.ContainsFunc(ofRsync, given)) {
		return pflag.ErrHelp
	}
	return cli.Args(cobra.MinimumNArgs(2))(c, args)
}

// rsyncDefaults lists the rsync flags that are accepted and ignored, because a sync always behaves that way.
var rsyncDefaults = map[string]string{
	"archive": "a", "recursive": "r", "perms": "p", "times": "t", "group": "g", "owner": "o", "devices": "D",
	"progress": "P", "partial": "", "links": "", "specials": "", "numeric-ids": "", "stats": "",
}

type syncFlags struct {
	admin.Syncer
	excludes  excludeFlags
	rate      string
	maxDelete int
}

func (f *syncFlags) run(o *options, c *cobra.Command, args []string) error {
	var excluded exclude.List
	if err := cmp.Or(checkJobs(f.Copier.Jobs), f.excludes.read(c, &excluded, treeOfSync(args, f.Delete, f.BothWays)), f.readRate(), f.readLimits(c, args)); err != nil {
		return err
	}
	f.List, o.verbose = f.List || o.verbose, false // as with rsync -v
	places, end, err := o.locate(c, args)
	if err != nil {
		return err
	}
	f.From, f.Also, f.To = places[0], places[1:len(places)-1], places[len(places)-1]
	f.Errors, f.Quiet, f.List = c.ErrOrStderr(), f.Quiet || o.json, f.List || f.DryRun
	if c.Flags().Changed("exclude") || c.Flags().Changed("exclude-from") {
		f.Exclude = excluded.Match
	}
	if !o.json {
		f.Out = c.OutOrStdout()
	}
	r, err := f.Sync(c.Context())
	if err = errors.Join(err, end()); err != nil {
		return err
	}
	if n := len(r.Failed); n > 0 {
		if err = fmt.Errorf("%s failed; the same command tries again", cli.Count(n, "name")); errors.Is(r.Cause, rfs.ErrCorrupt) {
			err = cli.WithCode(err, cli.ExitCorrupt)
		}
	}
	return errors.Join(err, o.print(c.OutOrStdout(), r, func(w io.Writer) { r.Show(w, f.DryRun) }))
}

// readLimits reads --max-delete, and refuses the flags that a two-way sync does not support.
func (f *syncFlags) readLimits(c *cobra.Command, args []string) error {
	if c.Flags().Changed("max-delete") {
		f.MaxDelete = new(max(f.maxDelete, 0)) // rsync treats -1 as 0
	}
	if f.BothWays && (len(args) > 2 || f.HardLinks || f.ACLs || f.Xattrs || f.Update) {
		return cli.Usage("--both-ways takes two directories, and none of -H, -A, -X and -u")
	}
	return nil
}

func (f *syncFlags) readRate() error {
	text := cmp.Or(strings.TrimSuffix(strings.TrimSpace(f.rate), "/s"), "0")
	if strings.Trim(text, "0123456789.") == "" {
		text += "KiB"
	}
	size, err := config.ParseSize(text)
	if f.Rate = size.Bytes; err != nil {
		return cli.Usage("--bwlimit %s: want bytes a second like 500K or 1.5G, or a number of KiB", cli.Name(f.rate))
	}
	return nil
}
