package appends

import (
	"cmp"
	"context"
	"errors"
	"math"

	"rfs"
	"rfs/raftmeta/attr"
)

// This file has what only older clusters need.
//
// Without env.AppendLock, some clients do not know the lock for appends. An append then asks the service to extend the
// file first (reserveEnd).

// askForEnd is sharedEnd without env.EndLeases, or without a complete service.
func (ap *Appender) askForEnd(ctx context.Context) (End, error) {
	if !ap.d.Complete {
		a, err := ap.d.Client.Getattr(ctx, ap.d.ID)
		return End{a.Size, NoLease}, err
	}
	// A file's only writer suspends no leases, or each append would keep the next one from leasing the end.
	ap.d.Mu.Lock()
	use := attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Through: ap.crowded}
	ap.d.Mu.Unlock()
	a, err := ap.d.Ranges.Ask(ctx, use)
	if err == nil && a.Writers && !use.Through {
		use.Through = true
		a, err = ap.d.Ranges.Ask(ctx, use)
	}
	ap.d.Mu.Lock()
	at := End{ap.d.Size.Now(), NoLease}
	ap.crowded = a.Writers
	ap.d.Mu.Unlock()
	return at, cmp.Or(err, ap.d.Repair.MayBeTorn())
}

// reserveEnd asks the metadata service to extend the file by n bytes, and returns the offset of the new bytes.
func (ap *Appender) reserveEnd(ctx context.Context, n int64) (off int64, err error) {
	ap.d.Mu.Lock()
	behind := ap.d.Size.ServiceLacksEnd()
	ap.d.Mu.Unlock()
	if behind {
		err = ap.d.Attrs.Commit(ctx)
	}
	for err == nil {
		off, err = ap.d.Meta.ReserveAppend(ctx, ap.d.ID, n)
		if !errors.Is(err, rfs.ErrWouldBlock) {
			break
		}
		err = ap.d.Ranges.WriteThrough(ctx)
	}
	if err != nil {
		return 0, err
	}
	ap.d.File.GrowNow(off + n)
	_, err = ap.d.Ranges.BeforeWrite(ctx, nil, off, off+n)
	return off, err
}
