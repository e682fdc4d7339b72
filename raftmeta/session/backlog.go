package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// backlog holds changes that the session has made and not reported yet: changes of names in delegated directories, and
// closes. They reach the metadata service in their order, many in one command. If each were a command, each would take
// one more sync of the log.
type backlog struct {
	kick  chan struct{} // capacity 1: there are changes to report
	hurry chan struct{} // capacity 1: a caller waits for the report

	mu    sync.Mutex // guards all below
	open  bool       // there is a session
	ops   []deferred
	added uint64                   // changes so far
	told  uint64                   // of these, those that are answered
	last  map[rfs.InodeID]uint64   // by inode, the number of its last change
	lost  map[rfs.InodeID]struct{} // inodes with a change that was refused, or not reported before the session ended
	news  chan struct{}            // closed when told rises

	made    map[rfs.InodeID]*madeFile       // new files of whose names the service has not heard
	vacated map[spot]uint64                 // by name, the number of the last change that took it from a file
	touched map[rfs.InodeID]*metapb.Command // by directory, the last change if that is one of touch

	delays  int       // how many callers of DelayNames want fewer reports
	waiting time.Time // since when the report waits for them
	// packed is the number of the last change that names a file in a pack.
	packed uint64
	// changed is the number of the last change that other clients can see, and named that of the last change of a name.
	changed, named uint64
}

type deferred struct {
	cmd  *metapb.Command
	on   [3]rfs.InodeID     // inodes that the command changes; 0: none
	done chan<- closeAnswer // capacity 1; nil: nobody waits for the answer
	told func()             // called after the answer; nil: nothing

	joins bool // the change may join the command that makes its file
}

// closeAnswer is the answer to a close that had something to commit.
type closeAnswer struct {
	attr attr.Attr
	err  error
}

const (
	// maxBatch bounds the changes in one report.
	maxBatch = 256
	// maxBacklog bounds the changes that wait. Above it, the session makes changes through the service only.
	maxBacklog = 4096
	// backlogDelay is how long a report waits for more changes, unless a caller waits for it.
	backlogDelay = 10 * time.Millisecond
	// longDelay is how much longer it waits for callers of DelayNames.
	longDelay = time.Second
)

func (q *backlog) init() {
	q.kick, q.hurry, q.news = make(chan struct{}, 1), make(chan struct{}, 1), make(chan struct{})
	q.last, q.lost, q.made = map[rfs.InodeID]uint64{}, map[rfs.InodeID]struct{}{}, map[rfs.InodeID]*madeFile{}
	q.vacated, q.touched = map[spot]uint64{}, map[rfs.InodeID]*metapb.Command{}
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// begin is called with each new session.
func (q *backlog) begin() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.open, q.ops, q.told = true, nil, q.added
	clear(q.last)
	clear(q.lost)
	clear(q.made)
	clear(q.vacated)
	clear(q.touched)
	q.packed = 0
}

func (q *backlog) add(d deferred) {
	q.mu.Lock()
	if !q.join(&d) {
		q.append(d)
		q.seal(&d)
	}
	q.noteMade(&d)
	full := q.delays > 0 && len(q.ops) > maxBacklog/2
	q.mu.Unlock()
	signal(q.kick)
	if full {
		signal(q.hurry)
	}
}

// append adds a change with a command of its own. mu is held.
func (q *backlog) append(d deferred) {
	q.ops = append(q.ops, d)
	q.added++
	if isVisible(d.cmd) {
		q.changed = q.added
	}
	if len(attr.Subjects(d.cmd)[0].Name) > 0 {
		q.named = q.added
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

// hasRoom reports whether the session may make more changes without the service.
func (q *backlog) hasRoom() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.open && len(q.ops) < maxBacklog
}

// flush waits until the service knows all earlier changes of the inodes, or of all inodes if none is named. It fails if
// a change of a named inode was refused, or not reported before the session ended.
func (q *backlog) flush(ctx context.Context, inodes ...rfs.InodeID) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	upTo := uint64(0)
	if len(inodes) == 0 {
		upTo = q.added
	}
	for _, ino := range inodes {
		upTo = max(upTo, q.last[ino])
	}
	if upTo > 0 { // a file may leave its pack once this returns
		upTo = max(upTo, q.packed)
	}
	for q.told < upTo {
		if !q.open {
			return rfs.ErrSessionLost
		}
		news := q.news
		q.mu.Unlock()
		signal(q.hurry)
		select {
		case <-news:
		case <-ctx.Done():
		}
		q.mu.Lock()
		if ctx.Err() != nil {
			return context.Cause(ctx)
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

// pause waits until a caller hurries. It returns true if none does for the time.
func (q *backlog) pause(ctx context.Context, d time.Duration) bool {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return true
	case <-q.hurry:
	case <-ctx.Done():
	}
	return false
}

// next returns the changes of the next report: up to the first name that is held back.
func (q *backlog) next() []deferred {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.untilHeld(min(len(q.ops), maxBatch))
	ops := q.ops[:n:n]
	if q.ops = q.ops[n:]; len(q.ops) > 0 {
		signal(q.kick)
	}
	for i := range ops {
		if dir := ops[i].on[0]; q.touched[dir] == ops[i].cmd {
			delete(q.touched, dir)
		}
	}
	return ops
}

// DelayNames has reports wait longer, until the caller calls end: for somebody who needs them, a second, or half of a backlog.
func (c *Client) DelayNames() (end func()) {
	q := &c.backlog
	add := func(n int) {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.delays += n
	}
	add(1)
	return func() { add(-1) }
}

// isDelayed reports whether the next report is to wait longer.
func (q *backlog) isDelayed() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting.IsZero() {
		q.waiting = time.Now()
	}
	if q.delays > 0 && len(q.ops) < maxBacklog/2 && time.Since(q.waiting) < longDelay {
		return true
	}
	q.waiting = time.Time{}
	return false
}

// answered notes the results of a report: those in rep or, for all changes, err.
func (q *backlog) answered(ops []deferred, rep *metapb.Response, err error) (refused []error) {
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
		r := closeAnswer{err: err}
		if answers := rep.GetBatch(); err == nil && i < len(answers) {
			r.err = metapb.Error(wire.OpMeta, wire.Status(answers[i].GetStatus()), answers[i])
			if a := answers[i].GetCommitted(); len(a) > 0 {
				r.attr = attr.FromPB(a[0])
			}
			for _, a := range answers[i].GetBatch() { // to changes that joined
				r.err = cmp.Or(r.err, metapb.Error(wire.OpMeta, wire.Status(a.GetStatus()), a))
			}
		}
		if r.err != nil && op.cmd.GetClose() == nil && !op.cmd.GetSetattr().GetCommit().GetGaps() { // these two change nothing that a program sees
			refused = append(refused, fmt.Errorf("%v: %w", op.cmd, r.err))
			for _, ino := range op.on {
				q.lost[ino] = struct{}{} // nobody asks for inode 0
			}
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
	}
	if q.last[anyGroup] <= q.told {
		delete(q.last, anyGroup)
	}
	close(q.news)
	q.news = make(chan struct{})
	return refused
}

// sendBacklog reports the changes, one batch at a time, until the session ends.
func (c *Client) sendBacklog(ctx context.Context, id rfs.SessionID) {
	q := &c.backlog
	defer func() {
		q.mu.Lock()
		rest := q.ops
		q.ops, q.open = nil, false
		q.mu.Unlock()
		if refused := q.answered(rest, nil, rfs.ErrSessionLost); len(refused) > 0 {
			c.log.Error("the session ended before it had reported all changes of names: they are lost", "session", id, "changes", len(refused), "first", refused[0])
		}
	}()
	for {
		select {
		case <-q.kick:
		case <-ctx.Done():
			return
		}
		calm := q.pause(ctx, backlogDelay)
		if calm && q.isHolding() {
			calm = q.pause(ctx, packDelay)
		}
		c.packHeld()
		if calm && q.isDelayed() {
			signal(q.kick)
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
		rep, err := c.retry(ctx, &metapb.Command{Session: uint32(id), Op: &metapb.Command_Batch{Batch: batch}})
		if err != nil && ctx.Err() != nil {
			err = rfs.ErrSessionLost // callers wait for an answer, and have not given up
		}
		for _, err := range q.answered(ops, rep, err) {
			c.log.Error("the metadata service refused a change of names that the session had already made", "session", id, "err", err)
		}
		if errors.Is(err, rfs.ErrSessionLost) {
			return
		}
	}
}

// retry is command that ends only with an answer or with ctx.
func (c *Client) retry(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	seq := c.seqs.Begin()
	defer c.seqs.End(seq)
	return c.again(ctx, seq, cmd)
}

// again is retry under a sequence number that the caller ends.
func (c *Client) again(ctx context.Context, seq uint64, cmd *metapb.Command) (*metapb.Response, error) {
	for {
		rep, err := c.commandAs(ctx, seq, cmd)
		if err == nil || isAnswer(err) || ctx.Err() != nil {
			return rep, err
		}
		pause.For(ctx, lastPause)
	}
}
