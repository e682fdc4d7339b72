package heal

import (
	"context"
	"fmt"
	"slices"

	"rfs"
	"rfs/internal/parity"
	"rfs/server/internal/chore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// CheckParity reads all shards of a Full version, and returns the positions of those that do not fit the others. With
// replace it also rebuilds them, unless it returns parity.ErrUndecided. All members must be readable.
func (j *Job) CheckParity(ctx context.Context, tag rfs.Tag, replace bool) (odd []uint8, err error) {
	ctx, cancel := context.WithTimeout(ctx, chore.StripeTimeout)
	defer cancel()
	id := stripe.ID{Tag: tag, Kind: wire.Full}
	if odd, err = j.findOdd(ctx, id); err != nil || len(odd) == 0 || !replace {
		return odd, err
	}
	j.host.Log.Error("shards have right checksums and do not fit each other: they are replaced", "inode", j.Inode, "stripe", j.Stripe.Stripe, "positions", fmt.Sprint(odd))
	j.replace = true
	for i, m := range j.View.Members {
		if slices.Contains(odd, m.Pos) {
			if err := j.repairStored(ctx, i, id, odd); err != nil {
				return nil, err
			}
		}
	}
	return odd, nil
}

// findOdd compares one range of the shards at a time. It goes on after a misfit, since a repair must not read a second
// one.
func (j *Job) findOdd(ctx context.Context, id stripe.ID) (odd []uint8, err error) {
	parts, w, err := j.queryParts(ctx, id)
	if err != nil {
		return nil, err
	}
	done, err := j.StartHeavy(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	length := int(parts.Longest())
	window := min(rebuildWindow, max(length, rfs.BlockSize))
	bufs, err := j.host.Buffers(ctx, j.View.K+2*j.View.M, window) // the last m are for the parity that is computed
	if err != nil {
		return nil, err
	}
	defer chore.Release(bufs)
	for off := 0; off < length; off += window {
		n := min(window, length-off)
		shards := make([][]byte, j.View.K+j.View.M)
		for i, m := range j.View.Members {
			if !w.Has(m.Pos) {
				continue // this shard counts as zeros
			}
			got, err := j.ReadExact(ctx, i, id.Tag, uint32(off), uint32(n), bufs[m.Pos])
			if err != nil {
				return nil, err
			}
			shards[m.Pos] = bufs[m.Pos].Bytes()[:got]
		}
		spare := make([][]byte, j.View.M)
		for i := range spare {
			spare[i] = bufs[len(shards)+i].Bytes()[:n]
		}
		more, err := parts.Odd(shards, spare)
		if err != nil {
			return more, err
		}
		odd = slices.Compact(slices.Sorted(slices.Values(append(odd, more...))))
	}
	if len(odd) > j.View.M {
		return odd, parity.ErrUndecided
	}
	return odd, nil
}

// queryParts returns the lengths and the write set of a version. It returns no parts if a member of the write set does
// not list the version, mostly because the stripe has a newer one.
func (j *Job) queryParts(ctx context.Context, id stripe.ID) (parts *parity.Parts, w rfs.ShardSet, err error) {
	layout := j.Slot.Pool.Layout(0)
	var listed rfs.ShardSet
	parts = parity.NewParts(layout)
	for i, m := range j.View.Members {
		_, stored, err := j.Query(ctx, i, rfs.Tag{})
		if err != nil {
			return nil, w, err
		}
		for _, v := range stored {
			if v.ID == id && v.W.Has(m.Pos) {
				w = v.W
				listed.Add(m.Pos)
				parts.Add(m.Pos, v.Length)
			}
		}
	}
	if listed != w {
		parts = parity.NewParts(layout)
	}
	return parts, w, nil
}
