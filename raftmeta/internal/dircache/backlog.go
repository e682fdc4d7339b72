package dircache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A Backlog is the queue of the changes that the session has made and not reported yet: changes in delegated
// directories, and closes. It sends many of them in one command, so that they share one sync of the Raft log.
//
// Invariants:
//   - Changes are numbered from 1, and reach the service in that order, one batch at a time.
//   - The changes up to told are answered. Those from there up to added are in the batch that is being sent, or in
//     ops.
//   - If a change that a program has seen is refused or never sent, Flush of its inodes fails until the next session.
type Backlog struct {
	kick   chan struct{} // capacity 1: there are changes to report
	hurry  chan struct{} // capacity 1: a caller waits for the report
	trace  *trace.Client
	delays *atomic.Int64 // how many callers of DelayNames want fewer reports

	mu    sync.Mutex // guards all below; is locked after the cache's shared mutex
	open  bool       // there is a session
	ops   []deferred
	added uint64                   // the number of the last change
	told  uint64                   // the number of the last change that is answered
	last  map[rfs.InodeID]uint64   // the number of each inode's last change, until that is answered
	lost  map[rfs.InodeID]struct{} // inodes with a change that was refused, or not reported before the session ended
	news  chan struct{}            // is closed and replaced when told rises

	made    map[rfs.InodeID]*madeFile       // the files whose Creates have not been sent
	vacated map[spot]uint64                 // the number of the last unlink or rename that removed each name
	touched map[rfs.InodeID]*metapb.Command // each directory's last change, if touch added it and it is unsent

	overwrites map[rfs.InodeID]uint64 // the number of each file's last overwrite, until the service has accepted it

	reports    map[rfs.InodeID]uint64 // the number of each file's last unanswered close with a commit that nobody awaits
	authors    authors
	dependents dependents

	waiting time.Time   // when DelayNames began to delay the next report
	packed  uint64      // the number of the last Create of a file in a pack
	changed uint64      // the number of the last change that other clients can see (isVisible)
	named   uint64      // the number of the last change of a name
	newest  rfs.InodeID // the file that the last visible change makes or empties, or 0
}

// A deferred is one change in the backlog.
type deferred struct {
	cmd  *metapb.Command
	on   concerns
	done chan<- Closed // receives the answer unless it is nil; needs a capacity of 1
	told func()        // is called after the answer, without a lock, unless it is nil

	merges bool // the change may merge into the command that makes its file
}

// concerns lists the inodes that a command changes, in this order: two directories, a file, and the file that it
// replaces. Unused positions are 0.
type concerns [4]rfs.InodeID

// anyGroup stands for all link groups in a call of Flush. Any name may turn out to belong to a file with several
// names, so a query about names waits for the changes of all groups.
const anyGroup = ^rfs.InodeID(0)

// Closed is the answer to a close that had something to commit.
type Closed struct {
	Attr attr.Attr
	Err  error
}

const (
	// maxBatch bounds the changes in one report.
	maxBatch = 256
	// maxBacklog bounds the changes that wait. Above it, the session makes changes through the service only.
	maxBacklog = 4096
	// backlogDelay is how long a report waits for more changes, unless a caller waits for it.
	backlogDelay = 10 * time.Millisecond
	// longDelay is the longest time for which DelayNames delays a report.
	longDelay = time.Second
)

func newBacklog(t *trace.Client) *Backlog {
	return &Backlog{
		trace: t, delays: new(atomic.Int64), dependents: dependents{},
		kick: make(chan struct{}, 1), hurry: make(chan struct{}, 1), news: make(chan struct{}),
		last: map[rfs.InodeID]uint64{}, lost: map[rfs.InodeID]struct{}{}, made: map[rfs.InodeID]*madeFile{},
		vacated: map[spot]uint64{}, touched: map[rfs.InodeID]*metapb.Command{}, overwrites: map[rfs.InodeID]uint64{},
		reports: map[rfs.InodeID]uint64{},
	}
}

// begin is called with each new session.
func (q *Backlog) begin() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.open, q.ops, q.told = true, nil, q.added
	clear(q.last)
	clear(q.lost)
	clear(q.made)
	clear(q.vacated)
	clear(q.touched)
	clear(q.overwrites)
	clear(q.reports)
	q.packed = 0
}

func (q *Backlog) add(d deferred) {
	q.mu.Lock()
	if !q.merge(&d) {
		q.append(d)
		q.seal(&d)
	}
	q.noteMade(&d)
	full := q.delays.Load() > 0 && len(q.ops) > maxBacklog/2
	q.mu.Unlock()
	pause.Signal(q.kick)
	if full {
		pause.Signal(q.hurry)
	}
}

// Send reports a command about an inode at once, after all earlier changes. told is called after the answer.
func (q *Backlog) Send(cmd *metapb.Command, ino rfs.InodeID, told func()) {
	q.add(deferred{cmd: cmd, on: concerns{0, 0, ino}, told: told})
	pause.Signal(q.hurry)
}

// Hurry makes the next report go out without a delay.
func (q *Backlog) Hurry() { pause.Signal(q.hurry) }

// append adds a change with a command of its own. mu is held.
func (q *Backlog) append(d deferred) {
	q.ops = append(q.ops, d)
	q.added++
	if isVisible(d.cmd) {
		q.changed, q.newest = q.added, 0
	}
	if len(attr.Subjects(d.cmd)[0].Name) > 0 {
		q.named = q.added
	}
	if files := d.cmd.GetClose().GetFiles(); d.done == nil && len(files) > 0 && files[0].GetCommit() != nil {
		q.reports[d.on[2]] = q.added
	}
	for _, ino := range d.on {
		if ino != 0 {
			q.last[ino] = q.added
		}
		if attr.IsGroup(ino) {
			q.last[anyGroup] = q.added
		}
	}
}

// acceptsMore reports whether the session may make more changes without the service.
func (q *Backlog) acceptsMore() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.open && len(q.ops) < maxBacklog
}

// Flush waits until the service knows all earlier changes of the inodes, or of all inodes if none is named. It fails
// if a change of a named inode was refused, or not reported before the session ended.
func (q *Backlog) Flush(ctx context.Context, inodes ...rfs.InodeID) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	upTo := uint64(0)
	if len(inodes) == 0 {
		upTo = q.added
	}
	for _, ino := range inodes {
		upTo = max(upTo, q.last[ino])
	}
	// The caller may take a file out of its pack next, so the service must know the pack's other files. The first wait
	// may itself cause that pack.
	for i := 0; i < 2 && upTo > 0; i++ {
		if err := q.awaitTold(ctx, max(upTo, q.packed)); err != nil {
			return err
		}
	}
	for _, ino := range inodes {
		if _, lost := q.lost[ino]; lost {
			why := rfs.ErrStale
			if !q.open {
				why = rfs.ErrSessionLost
			}
			return fmt.Errorf("changes of %v did not reach the metadata service: %w", ino, why)
		}
	}
	return nil
}

// FlushReport waits until the service has the commit of a file's close, if the program has not waited for that.
func (q *Backlog) FlushReport(ctx context.Context, ino rfs.InodeID) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.awaitTold(ctx, q.reports[ino])
}

// awaitTold hurries the reports until the service has the changes up to a number. mu is held.
func (q *Backlog) awaitTold(ctx context.Context, upTo uint64) error {
	for q.told < upTo {
		if !q.open {
			return rfs.ErrSessionLost
		}
		q.authors.waits(ctx, upTo-q.told)
		pause.Signal(q.hurry)
		if err := q.awaitNews(ctx); err != nil {
			return err
		}
	}
	return nil
}

// awaitNews waits without mu for the answer to the next report, or for the end of ctx.
func (q *Backlog) awaitNews(ctx context.Context) error {
	defer trace.WaitFor(ctx, &q.trace.Names).End()
	return pause.Unlocked(ctx, &q.mu, q.news)
}

// Precede waits until the service has the visible changes that must survive a crash if the next bytes of a file do.
// It need not wait for a file whose Create is unsent, because that is queued behind those changes anyway.
func (q *Backlog) Precede(ctx context.Context, ino rfs.InodeID) error {
	q.mu.Lock()
	wait := !q.isQueued(ino) && q.told < q.changed && q.newest != ino
	q.mu.Unlock()
	if !wait {
		return nil
	}
	return q.Flush(ctx)
}

// IsQueued reports whether a file's next bytes cannot survive a crash without its unsent Create.
func (q *Backlog) IsQueued(ino rfs.InodeID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.isQueued(ino)
}

func (q *Backlog) isQueued(ino rfs.InodeID) bool { return q.made[ino] != nil && !q.made[ino].reopened }

// IsSettled reports whether the session lasts, and the service has all its changes that other clients can see.
func (q *Backlog) IsSettled() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.open && q.told >= q.changed
}

// FlushVisible waits until the service has the earlier changes that other clients can see. It fails if the session has
// ended, since some may be lost then.
func (q *Backlog) FlushVisible(ctx context.Context) error {
	if q.IsSettled() {
		return nil
	}
	if err := q.Flush(ctx); err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.open {
		return rfs.ErrSessionLost
	}
	return nil
}

// hasVisible reports whether the service lacks a change that other clients can see.
func (q *Backlog) hasVisible() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.told < q.changed
}

// IsReported reports whether the service has accepted all changes of an inode.
func (q *Backlog) IsReported(ino rfs.InodeID) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, lost := q.lost[ino]
	return q.open && !lost && q.last[ino] <= q.told
}

// Lost returns the inodes with a change that was refused, or not reported before the session ended.
func (q *Backlog) Lost() []rfs.InodeID {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Collect(maps.Keys(q.lost))
}

// A lockedBacklog lets another part make several decisions while the backlog cannot change. It is valid from
// Backlog.lock until unlock, and no method of the Backlog itself may be called in between.
type lockedBacklog struct{ q *Backlog }

func (q *Backlog) lock() lockedBacklog {
	q.mu.Lock()
	return lockedBacklog{q}
}

func (l lockedBacklog) unlock() { l.q.mu.Unlock() }

// lastNumber returns the number of the last change.
func (l lockedBacklog) lastNumber() uint64 { return l.q.added }

// hasReported reports whether the service has answered the changes up to a number, and the Creates of all packed
// files.
func (l lockedBacklog) hasReported(number uint64) bool { return l.q.told >= max(number, l.q.packed) }

// hasChanges reports whether a change of an inode is unanswered.
func (l lockedBacklog) hasChanges(ino rfs.InodeID) bool { return l.q.last[ino] != 0 }

// hasRemoval reports whether an unlink or rename that removes a name is unanswered.
func (l lockedBacklog) hasRemoval(at spot) bool { return l.q.vacated[at] > l.q.told }

// pause sleeps for the duration d. It returns false early if a caller needs the report or ctx ends.
func (q *Backlog) pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-q.hurry:
	case <-ctx.Done():
	}
	return false
}

// next removes the next batch from the queue and returns it. A batch ends before the first withheld Create.
func (q *Backlog) next() []deferred {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.untilWithheld(min(len(q.ops), maxBatch))
	ops := q.ops[:n:n]
	if q.ops = q.ops[n:]; len(q.ops) > 0 {
		pause.Signal(q.kick)
	}
	for i := range ops {
		if dir := ops[i].on[0]; q.touched[dir] == ops[i].cmd {
			delete(q.touched, dir)
		}
	}
	return ops
}

// DelayNames delays reports until the caller calls end. A report still goes out when a caller needs it, after
// longDelay, or when the backlog is half full.
func (q *Backlog) DelayNames() (end func()) {
	q.delays.Add(1)
	return func() { q.delays.Add(-1) }
}

// isDelayed reports whether the next report is to wait longer.
func (q *Backlog) isDelayed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting.IsZero() {
		q.waiting = time.Now()
	}
	if q.delays.Load() > 0 && len(q.ops) < maxBacklog/2 && time.Since(q.waiting) < longDelay {
		return true
	}
	q.waiting = time.Time{}
	return false
}

// answered processes the answer to a batch. If err is not nil, all its changes have failed with that error. It
// returns the errors of the failed changes that programs have seen succeed.
func (q *Backlog) answered(ops []deferred, rep *metapb.Response, err error) (refused []error) {
	defer func() { // after mu is released
		for _, op := range ops {
			if op.told != nil {
				op.told()
			}
		}
	}()
	q.mu.Lock()
	defer q.mu.Unlock()
	q.open = q.open && !errors.Is(err, rfs.ErrSessionLost)
	for i, op := range ops {
		r := Closed{Err: err}
		if answers := rep.GetBatch(); err == nil && i < len(answers) {
			r.Err = metapb.Error(wire.OpMeta, wire.Status(answers[i].GetStatus()), answers[i])
			if a := answers[i].GetCommitted(); len(a) > 0 {
				r.Attr = attr.FromPB(a[0])
			}
			for _, a := range answers[i].GetBatch() { // the answers to merged changes
				r.Err = cmp.Or(r.Err, metapb.Error(wire.OpMeta, wire.Status(a.GetStatus()), a))
			}
		}
		if r.Err != nil && op.cmd.GetClose() == nil && op.cmd.GetRecallDone() == nil && !op.cmd.GetSetattr().GetCommit().GetGaps() {
			// A program has seen this change succeed. That is not true of a close, an answer to a recall or a report
			// of gaps.
			refused = append(refused, fmt.Errorf("%v: %w", op.cmd, r.Err))
			for _, ino := range op.on {
				q.lost[ino] = struct{}{}
			}
			delete(q.lost, 0) // 0 marks an unused position, here and in calls of Flush
		}
		if over := rfs.InodeID(op.cmd.GetCreate().GetOver()); r.Err == nil && q.overwrites[over] == q.told+uint64(i)+1 {
			delete(q.overwrites, over)
		}
		if op.done != nil {
			op.done <- r
		}
	}
	q.told += uint64(len(ops))
	for _, op := range ops {
		for _, ino := range op.on {
			if q.last[ino] <= q.told {
				delete(q.last, ino)
			}
		}
		if q.reports[op.on[2]] <= q.told {
			delete(q.reports, op.on[2])
		}
	}
	if q.last[anyGroup] <= q.told {
		delete(q.last, anyGroup)
	}
	close(q.news)
	q.news = make(chan struct{})
	return refused
}

// Report sends the changes of a session, one batch at a time, until ctx or the session ends. send must retry until it
// has an answer or ctx ends. pack, unless it is nil, is called before each batch to pack the files whose names are
// withheld.
func (q *Backlog) Report(ctx context.Context, id rfs.SessionID, log *slog.Logger, send func(context.Context, *metapb.Command) (*metapb.Response, error), pack func()) {
	defer func() {
		q.mu.Lock()
		rest := q.ops
		q.ops, q.open = nil, false
		q.mu.Unlock()
		if refused := q.answered(rest, nil, rfs.ErrSessionLost); len(refused) > 0 {
			log.Error("the session ended before it had reported all changes of names: they are lost", "session", id, "changes", len(refused), "first", refused[0])
		}
	}()
	ctx = q.trace.Names.In(ctx)
	for pause.Await(ctx, q.kick) == nil {
		calm := q.pause(ctx, backlogDelay)
		if calm && q.isWithholding() {
			calm = q.pause(ctx, packDelay)
		}
		if pack != nil {
			packs := trace.WaitFor(ctx, &q.trace.WriteBack)
			pack()
			packs.End()
		}
		if calm && q.isDelayed() {
			pause.Signal(q.kick)
			continue
		}
		ops := q.next()
		if len(ops) == 0 {
			continue
		}
		batch := &metapb.Batch{Commands: make([]*metapb.Command, len(ops))}
		for i, op := range ops {
			batch.Commands[i] = op.cmd
		}
		rep, err := send(q.forAuthor(ctx), &metapb.Command{Session: uint32(id), Op: &metapb.Command_Batch{Batch: batch}})
		if err != nil && ctx.Err() != nil {
			err = rfs.ErrSessionLost // it is the session's context that has ended, not that of the waiting callers
		}
		for _, err := range q.answered(ops, rep, err) {
			log.Error("the metadata service refused a change of names that the session had already made", "session", id, "err", err)
		}
		if errors.Is(err, rfs.ErrSessionLost) {
			return
		}
	}
}
