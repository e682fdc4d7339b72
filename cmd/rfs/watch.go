package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"time"

	"github.com/lestrrat-go/strftime"
	"github.com/spf13/cobra"

	"rfs/client"
	"rfs/cmd/internal/admin"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/tree/subtree"
)

// watchFlags holds the flags of `rfs watch`: inotifywait's flags, plus --since, --for and --once.
type watchFlags struct {
	admin.Watch
	events                              []string
	include, exclude, timeFormat, since string
	recursive, quiet                    bool
	limit                               time.Duration
}

func newWatch(o *options) *cobra.Command {
	var w watchFlags
	c := &cobra.Command{
		Use: "watch PATH", Short: "Print what happens in a directory, on all nodes",
		Long: `Print the changes in a directory or of a file, in the words and formats of "inotifywait -m": CREATE, MODIFY, ATTRIB, CLOSE_WRITE,
MOVED_FROM, MOVED_TO and DELETE. MODIFY comes when the writer syncs or closes the file. Reads are no events. DELETE_SELF ends the command.

The command prints its cursor when it begins and when it ends, and each change has one (--json, %k). --since goes on from there. The
metadata service keeps the last 262 144 changes of the quota or job that has PATH, for 7 days after the last watch. A watch that falls
further behind ends with an error.

A format has %w (the directory), %f (the name), %e (the events; %Xe puts X between them), %T (the time), %c (the same for both halves
of a move), %k (the cursor), %n (a new line), %0 (a zero byte) and %%.

` + localHelp,
		Example: "  rfs watch -r /jobs/4711\n  rfs watch --local -e close_write,moved_to --format '%w%f' -0 out | xargs -0 -n 1 process\n  rfs watch -r --json --since 0.1f.2a0000 /jobs/4711",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			if err := w.parse(o); err != nil {
				return err
			}
			return o.withScopes(c, true, func(open subtree.Opener) error {
				if err := w.run(c, open, args[0]); err != nil {
					return fmt.Errorf("watch %s: %w", cli.Name(args[0]), admin.Plain(err))
				}
				return nil
			})
		},
	}
	f := c.Flags()
	f.BoolVarP(&w.recursive, "recursive", "r", false, "also watch all directories below")
	f.StringSliceVarP(&w.events, "event", "e", nil, "print only `EVENTS`, with commas; can be repeated")
	f.StringVar(&w.include, "include", "", "print only the paths that match `REGEXP`")
	f.StringVar(&w.exclude, "exclude", "", "leave out the paths that match `REGEXP`")
	f.StringVar(&w.Format, "format", "", "print each change by `FORMAT` (default \"%w %e %f\")")
	f.StringVar(&w.timeFormat, "timefmt", "%F %T", "print %T by `FORMAT` of strftime(3)")
	f.BoolVarP(&w.CSV, "csv", "c", false, "print values with commas between them")
	f.BoolVarP(&w.Zero, "null", "0", false, "end each change with a zero byte instead of a new line")
	f.BoolVarP(&w.quiet, "quiet", "q", false, "print no cursors to standard error")
	f.BoolP("monitor", "m", false, "go on after the first change, as the command does without this flag")
	f.BoolVar(&w.Once, "once", false, "end after the first change; without one in the time of --for, the exit code is 4")
	f.StringVar(&w.since, "since", "", "begin at `CURSOR`")
	f.Var(when.Until(&w.limit), "for", "end after `TIME`, like 10m")
	_ = c.RegisterFlagCompletionFunc("event", cobra.FixedCompletions(admin.EventWords, cobra.ShellCompDirectiveNoFileComp)) // the flag exists
	return c
}

func (w *watchFlags) parse(o *options) (err error) {
	if w.JSON = o.json; w.CSV && w.Format != "" || w.JSON && (w.CSV || w.Format != "") {
		return cli.Usage("watch: give only one of --format, --csv and --json")
	}
	if w.Events, err = admin.ParseEvents(w.events); err != nil {
		return cli.Usage("--event: %w", err)
	}
	if w.TimeFormat, err = strftime.New(w.timeFormat, strftime.WithUnixSeconds('s')); err != nil {
		return cli.Usage("--timefmt %s: %w", cli.Name(w.timeFormat), err)
	}
	if w.Include, err = optionalRegexp("include", w.include); err == nil {
		w.Exclude, err = optionalRegexp("exclude", w.exclude)
	}
	return err
}

func optionalRegexp(flag, text string) (re *regexp.Regexp, err error) {
	if text != "" {
		if re, err = regexp.Compile(text); err != nil {
			err = cli.Usage("--%s: %w", flag, err)
		}
	}
	return re, err
}

func (w *watchFlags) run(c *cobra.Command, open subtree.Opener, path string) error {
	p, err := open(c.Context(), path, true)
	if err != nil {
		return err
	}
	defer p.Close()
	from, err := p.Watch(c.Context(), w.recursive, w.since)
	if errors.Is(err, subtree.ErrCursor) {
		return cli.Usage("--since %w", err)
	} else if err != nil {
		return err
	}
	if !w.quiet {
		fmt.Fprintf(c.ErrOrStderr(), "Watches established. Cursor: %s\n", from.Cursor())
	}
	ctx, stop := endAfter(c.Context(), w.limit)
	defer stop()
	printed, cursor, err := w.Run(ctx, p, from, c.OutOrStdout())
	if !w.quiet && !errors.Is(err, subtree.ErrBehind) {
		fmt.Fprintf(c.ErrOrStderr(), "Cursor: %s\n", cursor)
	}
	switch {
	case err == nil || !errors.Is(context.Cause(ctx), errTimeUp):
		return err
	case w.Once && printed == 0:
		return cli.WithCode(fmt.Errorf("no change in %v", w.limit), cli.ExitNotFound)
	}
	return nil
}

var errTimeUp = errors.New("the time is up")

// endAfter returns a context that is cancelled with errTimeUp after t, unless t is 0. It sets no deadline, because
// that would shorten the timeout of each request.
func endAfter(ctx context.Context, t time.Duration) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(t, func() {
		if t > 0 {
			cancel(errTimeUp)
		}
	})
	return ctx, func() { timer.Stop(); cancel(nil) }
}

func newWait(o *options) *cobra.Command {
	var limit time.Duration
	c := &cobra.Command{
		Use: "wait PATH...", Short: "Wait until files are there and closed",
		Long: `Return when each PATH has existed while no program on any node had it open for writing. Its directories need not exist yet.
A file whose writer has died counts as closed. If the time of --for is over first, the exit code is 4.

The command follows symbolic links, also those that lead to nothing yet. It hears of a closed file at once, and within about a second
of a link or a directory on the way that was replaced. Links with absolute paths of a mount need --local.

` + localHelp,
		Example: "  rfs wait --local out/step3/result.h5 --for 10m && postprocess", Args: cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			return o.withScopesAndFiles(c, true, func(open subtree.Opener, fs *client.FS) error {
				ctx, stop := endAfter(c.Context(), limit)
				defer stop()
				for _, path := range args {
					if err := open.Wait(ctx, path, admin.Readlink(fs, o.timeout)); err != nil && errors.Is(context.Cause(ctx), errTimeUp) {
						return cli.WithCode(fmt.Errorf("wait %s: it is not there and closed after %v", cli.Name(path), limit), cli.ExitNotFound)
					} else if err != nil {
						return fmt.Errorf("wait %s: %w", cli.Name(path), admin.Plain(err))
					}
				}
				if o.json {
					return cli.JSON(c.OutOrStdout(), args)
				}
				return nil
			})
		},
	}
	c.Flags().Var(when.Until(&limit), "for", "give up after `TIME`, like 10m (default never)")
	return c
}
