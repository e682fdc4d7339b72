package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// A holdOp is an interval during which a client certainly held a file's lock. It runs from the return of the locking
// call to a later moment at which the client's session was still alive. The times are values of history.seq.
type holdOp struct {
	client   string
	file     int
	from, to int64
	at, till time.Duration
}

func (o *holdOp) String() string {
	return fmt.Sprintf("%v..%v %s has the lock of file %d", o.at, o.till, o.client, o.file)
}

// lock acquires a file's lock, holds it for a while, and releases it. Clients of earlier releases skip this.
func (w *worker) lock(ctx context.Context, i int) error {
	fs, ok := w.m.fileSystem.(todays)
	if !ok {
		return nil
	}
	all := attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}
	err := fs.Lock(ctx, w.ids[i], all, w.rng.IntN(2) == 0)
	if errors.Is(err, rfs.ErrWouldBlock) {
		return nil
	}
	if err != nil {
		return err
	}
	o := &holdOp{client: w.name, file: i}
	o.from, o.at = w.h.moment()
	time.Sleep(millis(w.rng, 300))
	o.to, o.till = w.h.moment()
	// Take a second lock that never conflicts. If that succeeds, the session is still alive.
	if err := fs.Lock(ctx, w.ids[i], attr.LockSpec{Owner: 1, Type: attr.ReadLock, Start: 20, End: 29}, false); err != nil {
		return err
	}
	w.h.noteHold(o)
	all.Type, all.End = attr.Unlock, 99
	return fs.Lock(ctx, w.ids[i], all, false)
}

// moment returns the next number of the history.
func (h *history) moment() (int64, time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.tick()
}

func (h *history) noteHold(o *holdOp) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.holds = append(h.holds, o)
}

// checkLocks returns an error if two clients held the same lock at once.
func (h *history) checkLocks() error {
	for i, a := range h.holds {
		for _, b := range h.holds[:i] {
			if a.file == b.file && a.from < b.to && b.from < a.to {
				return fmt.Errorf("two clients had a lock:\n%v\n%v", b, a)
			}
		}
	}
	return nil
}
