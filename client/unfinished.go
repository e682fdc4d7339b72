package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// The metadata service records a truncation until a client reports that it is finished. That may be another client, if the first
// one gave up or died, and may be long after. Until then no write past the new size returns, on any client, so that none is
// cut off later:
//
//	hear                  each answer of the service names the file's unfinished truncations
//	enter                 a client finishes those that it knows of before it writes
//	betweenTruncations    a client repeats a write if it hears of a truncation meanwhile
//	forget                before the service drops the record it asks all writers for the size, so that each hears of the truncation

// A changeGate admits the changes of a file. Writes pass it together. Truncations, punched holes and clones hold it
// exclusively, because their tags must not cross those of writes.
//
// Invariants:
//   - A write enters only when all truncations that the client knows are finished.
//   - Truncations are finished with the gate held exclusively. So a write that holds it cannot miss one.
//   - No change enters while the client has yielded the file for a snapshot or a clone.
type changeGate struct {
	*fileState
	lease    *fileLease
	attrs    *reporter
	unpacker *unpacker

	sem semaphore.Weighted
}

// A gateMode says how a changeGate is held. Its value is the weight in the semaphore.
type gateMode int64

const (
	withWrites  gateMode = 1
	exclusively gateMode = math.MaxInt64
)

// lock takes the gate to keep changes out. A caller that changes the file itself uses enter or lockClaimed.
func (cg *changeGate) lock(ctx context.Context, mode gateMode) error {
	return work.Acquire(ctx, &cg.sem, int64(mode))
}

func (cg *changeGate) tryLock(mode gateMode) bool { return cg.sem.TryAcquire(int64(mode)) }
func (cg *changeGate) unlock(mode gateMode)       { cg.sem.Release(int64(mode)) }

// betweenTruncations calls write with io held. Write returns how many bytes are written, and the least end of the file after that.
// If this client hears of a truncation below that end meanwhile, the bytes past it may be cut off. It then finishes the truncation, and
// calls write again with the offset from which on bytes may be missing. Other clients may have written over those before it.
//
// If there is no room in a quota for that, the truncation came after the service had heard of the written bytes, and has cut them all off.
func (cg *changeGate) betweenTruncations(ctx context.Context, write func(from int64) (n int, end int64, err error)) (int, error) {
	from, heard := int64(0), uint64(0)
	for written, again := 0, false; ; again = true {
		if err := cg.enter(ctx, withWrites); err != nil {
			return 0, err
		}
		if again {
			cg.mu.Lock()
			from, heard = cg.truncations.LeastSince(heard), cg.truncations.Count()
			cg.mu.Unlock()
		} else {
			heard = cg.truncations.Count()
		}
		n, end, err := 0, int64(0), cg.unpacker.unpack(ctx)
		if err == nil {
			n, end, err = write(from)
		}
		cut := cg.truncations.From() < end // while io is held: the truncation is finished with io held alone
		cg.unlock(withWrites)
		if again && errors.Is(err, rfs.ErrQuota) {
			return written, nil
		}
		if !cut || n == 0 && err != nil {
			return n, err
		}
		written = n
	}
}

// written returns how many bytes of n at off are before from.
func written(off int64, n int, from int64) int { return int(min(max(from-off, 0), int64(n))) }

// enter is enter for a share of io.
func (cg *changeGate) enter(ctx context.Context, mode gateMode) error {
	for {
		if err := cg.lockClaimed(ctx, mode); err != nil {
			return err
		}
		if !cg.truncations.Unfinished() {
			return nil
		}
		cg.unlock(mode)
		if err := cg.finishTruncations(ctx); err != nil {
			return err
		}
	}
}

// lockClaimed takes a share of io for a change, within a use of the file. If the client has yielded the file meanwhile, it first claims it again.
func (cg *changeGate) lockClaimed(ctx context.Context, mode gateMode) error {
	for {
		if err := cg.lock(ctx, mode); err != nil {
			return err
		}
		cg.mu.Lock()
		yielded := cg.grants.GivenUp
		cg.mu.Unlock()
		if !yielded {
			return nil
		}
		cg.unlock(mode)
		if err := cg.lease.claim(ctx); err != nil {
			return err
		}
	}
}

// hasSharedWrite reports whether a write is under way that other clients' truncations can cut off.
func (cg *changeGate) hasSharedWrite() bool {
	if cg.tryLock(exclusively) {
		cg.unlock(exclusively)
		return false
	}
	return !cg.aloneNow()
}

// finishTruncations carries out the truncations that the service has recorded.
func (cg *changeGate) finishTruncations(ctx context.Context) error {
	ctx, done := cg.fs.work.Call(ctx)
	defer done()
	if err := cg.lockClaimed(ctx, exclusively); err != nil {
		return err
	}
	defer cg.unlock(exclusively)
	if !cg.truncations.Unfinished() {
		return nil
	}
	if err := cg.attrs.commit(ctx); err != nil {
		return err
	}
	a, err := cg.fs.meta.GetattrLazy(ctx, cg.id)
	if err != nil {
		return err
	}
	cg.adoptTruncated(&a)
	cg.unpacker.learnPlace(&a)
	return cg.trim(ctx, &a, math.MaxInt64)
}

// trim carries out the truncations in a, and has the service drop their records. No byte was written past reach. io is held alone.
func (cg *changeGate) trim(ctx context.Context, a *attr.Attr, reach int64) error {
	ctx, done := cg.fs.work.Call(ctx)
	defer done()
	if err := cg.stripes().Trim(ctx, a.Trims, reach, cg.isRecorded); err != nil {
		return err
	}
	if err := cg.dropRecords(ctx, a.Trims); err != nil {
		return fmt.Errorf("truncate %v: %w", cg.id, err)
	}
	cg.mu.Lock()
	defer cg.mu.Unlock()
	cg.buffers.Invalidate() // bytes that were read ahead may be cut off
	cg.truncations.Finish(a.Change)
	return nil
}

// isRecorded reports whether the service still has the record of the truncation with the tag.
func (cg *changeGate) isRecorded(ctx context.Context, tag rfs.Tag) (bool, error) {
	a, err := cg.fs.meta.GetattrLazy(ctx, cg.id)
	return slices.ContainsFunc(a.Trims, func(t attr.Trim) bool { return t.Tag == tag }), err
}

// dropRecords has the metadata service drop the records of finished truncations. The other writers of the file hear of them before that:
// the zeros may have covered their writes under way.
func (cg *changeGate) dropRecords(ctx context.Context, trims []attr.Trim) error {
	if len(trims) == 0 {
		return nil
	}
	if !cg.aloneNow() {
		if _, err := cg.fs.meta.Getattr(ctx, cg.id); err != nil {
			return err
		}
	}
	for _, t := range trims {
		if err := cg.fs.meta.TrimDone(ctx, cg.id, t.Tag); err != nil {
			return err
		}
		cg.mu.Lock()
		cg.blank.Trimmed(t.Size)
		cg.mu.Unlock()
	}
	return nil
}
