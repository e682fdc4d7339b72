package sim

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// A holdOp is a time in which a client surely had the lock of a file: from the return of the call that took it until a later
// moment at which the client's session was still alive. The times are numbers of history.seq.
type holdOp struct {
	client   string
	file     int
	from, to int64
	at, till time.Duration
}

func (o *holdOp) String() string {
	return fmt.Sprintf("%v..%v %s has the lock of file %d", o.at, o.till, o.client, o.file)
}

// lock takes the lock of a file, and releases it. Clients of release 0.1 take none.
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
	// A lock that nobody refuses shows that the session is alive.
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

// checkLocks returns two clients that had the same lock at once.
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
