// Parts runs the checks of rfs in parts of at most 10 minutes, and remembers at which commit each part last passed.
// `make test-all` and .ci/run call it from the root of the tree.
//
//	parts                    all that have not passed at this commit, and the searches at their full length
//	parts -for 40m           the stalest that fit into that time; a later call goes on
//	parts slurm race         the part slurm, and those whose names begin with "race-"
//	parts -for 0 [-json]     only the table
//
// The records and each part's last output are in ~/.local/state/rfs/parts, for all checkouts. The exit status is 1 if a
// part has failed, 2 for a wrong call, and 130 after an interrupt.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"

	"rfs/internal/base/when"
)

func main() {
	r := runner{tree: ".", out: os.Stdout}
	budget := unlimited
	flag.Func("for", "run the stalest parts that fit into this `time`, such as 40m; 0 only prints the table",
		func(text string) (err error) {
			budget, err = when.ParseDuration(text)
			return err
		})
	asJSON := flag.Bool("json", false, "print the table as JSON, and the parts' output to stderr")
	flag.Parse()
	if *asJSON {
		r.out = os.Stderr
	}
	parts, err := named(all(), flag.Args())
	exitOn(err, 2)
	r.ledger, err = openLedger()
	exitOn(err, 2)
	if budget > 0 && os.Geteuid() != 0 {
		exitOn(errors.New("without root the parts would skip many tests: use sudo, or `make test`"), 2)
	}

	ctx := untilSignal()
	if flag.NArg() > 0 && budget == unlimited {
		err = r.runAll(ctx, parts, budget)
	} else if budget > 0 {
		err = r.runAll(ctx, due(parts, r.ledger, r.commit(), budget == unlimited), budget)
	}
	err = errors.Join(err, r.report(os.Stdout, parts, *asJSON))
	exitOn(context.Cause(ctx), 130)
	exitOn(err, 1)
}

// untilSignal returns a context that the first signal ends. The running part can then still print while it cleans up.
// The second signal ends this process.
func untilSignal() context.Context {
	signals := slices.DeleteFunc([]os.Signal{syscall.SIGINT, syscall.SIGHUP}, signal.Ignored) // by nohup, for example
	ctx, stop := signal.NotifyContext(context.Background(), append(signals, syscall.SIGTERM)...)
	context.AfterFunc(ctx, func() {
		stop()
		fmt.Fprintf(os.Stderr, "parts: waiting for the end of the part, in process group %d\n", syscall.Getpgrp())
	})
	return ctx
}

func exitOn(err error, status int) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "parts:", err)
		os.Exit(status)
	}
}
