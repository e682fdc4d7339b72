package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"
)

const unlimited = time.Duration(math.MaxInt64)

// A runner runs parts in a tree, one at a time, and records their results.
type runner struct {
	tree   string
	ledger ledger
	out    io.Writer
}

// runAll runs each part that fits into what is left of the budget, also after another one has failed.
func (r runner) runAll(ctx context.Context, parts []part, budget time.Duration) error {
	var failed, left []string
	for _, p := range parts {
		if ctx.Err() != nil || slices.Contains(failed, p.name) {
			continue
		}
		if needs := r.ledger.read(p.name).expected(); needs > budget {
			left = append(left, fmt.Sprintf("%s (%v)", p.name, needs))
			continue
		}
		began := time.Now()
		if err := r.run(ctx, p); err != nil && ctx.Err() == nil {
			fmt.Fprintf(r.out, "== %s FAILED: %v\n", p.name, err)
			failed = append(failed, p.name)
		}
		budget -= time.Since(began)
	}
	if len(left) > 0 {
		fmt.Fprintln(r.out, "These parts did not fit, and wait for a later call:", strings.Join(left, ", "))
	}
	if len(failed) > 0 {
		return fmt.Errorf("FAILED: %s", strings.Join(failed, " "))
	}
	return nil
}

// run runs a part. An interrupted run leaves the record as it was.
func (r runner) run(ctx context.Context, p part) error {
	lock, err := r.ledger.lock(p.name)
	if err != nil {
		return err
	}
	defer lock.Close()
	rec, began := r.ledger.read(p.name), time.Now()
	res := result{Commit: r.commit(), Command: p.withSeed(rec.Failed), Log: r.ledger.path(p.name + ".log")}
	fmt.Fprintf(r.out, "== %s: %s\n", p.name, res.Command)
	err = r.execute(res.Command, res.Log)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	res.Ended, res.Seconds = time.Now(), int(time.Since(began).Seconds())
	if r.commit() != res.Commit {
		res.Commit = commit(res.Commit.hash() + changed)
	}
	if err == nil {
		return r.ledger.write(p.name, record{Passed: res})
	}
	rec.Failed = res
	rec.Failed.Log = r.ledger.path(p.name + ".failed.log") // it outlives a run that passes by luck
	return errors.Join(err, os.Rename(res.Log, rec.Failed.Log), r.ledger.write(p.name, rec))
}

// withSeed returns the part's command with a new seed. A search that has failed keeps its seed until it passes, or new
// seeds would hide what it has found.
func (p part) withSeed(failed result) string {
	before, after, searches := strings.Cut(p.command, seedWord)
	if !searches {
		return p.command
	}
	seed, err := strconv.Atoi(strings.TrimSuffix(strings.TrimPrefix(failed.Command, before), after))
	if err != nil {
		seed = 1 + rand.N(1<<30)
	}
	return before + strconv.Itoa(seed) + after
}

// narrowing has the variables with which a part would check less, or something else, than its record says.
const narrowing = "GOFLAGS TAGS PKG RACE INVARIANTS RELEASES FIRST ONLY RDMA_PKG RIG RIG_RUN RFS_POSIX_DIR ${!RFS_TEST_@}"

// execute runs a command as if it was typed. The command stays in this process group, so that Ctrl-C and the end of
// .ci/run reach all of its processes.
func (r runner) execute(command, logFile string) error {
	log, err := os.Create(logFile)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := exec.Command("bash", "-c", "unset MAKEFLAGS MAKELEVEL "+narrowing+"; "+command)
	cmd.Dir, cmd.Stdout = r.tree, io.MultiWriter(r.out, log)
	cmd.Stderr, cmd.WaitDelay = cmd.Stdout, time.Minute
	if err = cmd.Run(); errors.Is(err, exec.ErrWaitDelay) {
		return errors.New("it has left a process behind")
	}
	return err
}

// commit returns the state of the tree.
func (r runner) commit() commit {
	hash, err1 := r.git("rev-parse", "--short=10", "HEAD")
	changes, err2 := r.git("status", "--porcelain")
	if err1 != nil || err2 != nil || changes != "" {
		hash += changed
	}
	return commit(hash)
}

func (r runner) git(args ...string) (string, error) {
	// A source archive may lie inside another repository.
	out, err := exec.Command("git", append([]string{"-C", r.tree, "--git-dir=.git"}, args...)...).Output()
	return strings.TrimSpace(string(out)), err
}
