package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"rfs/internal/cli"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
	"rfs/transfer"
)

// A Syncer runs `rfs sync`, and shows its progress.
type Syncer struct {
	transfer.Syncing
	// Out receives a line for each conflict and, if List is set, for each change. If Out is nil, they go into the
	// result instead. Errors receives the progress and the failures.
	Out, Errors io.Writer
	List, Quiet bool
}

// Synced is the result of `rfs sync`.
type Synced struct {
	transfer.SyncResult
	Seconds   float64  `json:"seconds"`
	Changes   []Change `json:"changes,omitempty"`
	Conflicts []Change `json:"conflicts"`
	Failed    []Change `json:"failed"`
	// Cause is the error of the first failure.
	Cause error `json:"-"`
}

// Sync runs the sync. Even if it fails, the result says what was done.
func (s *Syncer) Sync(ctx context.Context) (Synced, error) {
	r := Synced{Conflicts: []Change{}, Failed: []Change{}}
	p, work, began := NewProgress(s.Errors, "files", s.Quiet), new(tally), time.Now()
	p.note = work.String
	p.Planned(0, 0)
	// mu guards r and over, because a call that hangs in a mount may outlive this function.
	var mu sync.Mutex
	var over bool
	say := func(do func()) {
		mu.Lock()
		defer mu.Unlock()
		if !over {
			do()
		}
	}
	s.Scanned, s.Copier.Planned, s.Copier.Moved = work.add, p.Planned, p.Moved
	s.Copier.Skipped = func(path, why string) { say(func() { p.PassedOver(path, why) }) }
	s.Waits = func(dir string) {
		say(func() { p.Printf("rfs: another sync is at work in %s; this one waits for its end", cli.Name(dir)) })
	}
	s.Dropped = func(path, attribute string) { say(func() { p.Dropped(path, attribute) }) }
	s.Purged = func(dir string, after time.Duration) {
		say(func() {
			p.Printf("rfs: warning: %s is under a purge of files that are unused for %s. What the purge takes from a source, this sync removes from its copy; --max-delete bounds that",
				cli.Name(dir), Days(int64(after)))
		})
	}
	s.Changed = func(x transfer.SyncChange) { say(func() { s.note(&r, p, x) }) }
	patient, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	defer giveUp()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(2*time.Second, giveUp) })()
	done, err := access.LeaveBehind(patient, 0, func() (transfer.SyncResult, error) { return s.Run(ctx) })
	say(func() { over = true })
	p.End(err)
	r.SyncResult, r.Seconds = done, time.Since(began).Seconds()
	return r, plainAt(err)
}

func (s *Syncer) note(r *Synced, p *Progress, x transfer.SyncChange) {
	c := Change{Change: cmp.Or(x.Action, "failed"), PathText: pathText(x.Path), Type: typeName(x.Mode & attr.TypeMask), Size: x.Size}
	if x.From != "" {
		c.From = new(pathText(x.From))
	}
	switch {
	case x.Err != nil:
		c.Why, r.Cause = Plain(x.Err).Error(), cmp.Or(r.Cause, x.Err)
		r.Failed = append(r.Failed, c)
		p.Printf("rfs: %s: %s", cli.Name(c.Path), c.Why)
		return
	case x.Action == "conflict":
		r.Conflicts = append(r.Conflicts, c)
	case !s.List:
		return
	case s.Out == nil:
		r.Changes = append(r.Changes, c)
	}
	if s.Out != nil && p.bars != nil && cli.Terminal(s.Out) != nil {
		ShowChanges(p.bars, []Change{c}, false)
	} else if s.Out != nil {
		ShowChanges(s.Out, []Change{c}, false)
	}
}

// Show prints the summary.
func (r *Synced) Show(w io.Writer, dryRun bool) {
	var parts []string
	for _, x := range []struct {
		n    int
		what string
	}{{r.Created, "created"}, {r.Replaced, "replaced"}, {r.Attributes, "with other attributes"}, {r.Moved, "moved"}, {r.Removed, "removed"}, {len(r.Conflicts), "in conflict"}, {len(r.Failed), "failed"}} {
		if x.n > 0 {
			parts = append(parts, fmt.Sprint(x.n, " ", x.what))
		}
	}
	what := cmp.Or(strings.Join(parts, ", "), "no change")
	if dryRun {
		fmt.Fprintf(w, "dry run: %s; up to %s to copy\n", what, cli.Bytes(r.Copied))
		return
	}
	fmt.Fprintf(w, "%s; %s copied, %s listed and %s hashed in %.2f s\n", what, cli.Bytes(r.Copied), cli.Count(int(r.Names), "name"), cli.Bytes(r.Read), r.Seconds)
}
