package heal

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/server/stripe"
)

// A repair of release 0.3 could replace a shard by an empty one of the same version. A hole and the end of a short
// stripe look the same, so only the parity can tell. Whoever replaces that parity must check the empty shards first.

// ErrUnchecked means that a version has empty shards, and that too few members are up to tell whether that is right.
var ErrUnchecked = errors.New("too few members are up to check the empty shards")

// CheckEmpty returns nil if the empty shards of a Full version fit the others. stored has the versions of each member.
// If all members are readable, it also restores emptied shards. It then still fails, because stored is out of date.
func (j *Job) CheckEmpty(ctx context.Context, v *stripe.Version, stored [][]stripe.Version) error {
	var empty []uint8
	src, longest := map[uint8]int{}, uint32(0)
	for i, m := range j.View.Members {
		n := lengthOn(stored[i], v.ID)
		if src[m.Pos], longest = i, max(longest, n); n == 0 && v.W.Has(m.Pos) {
			empty = append(empty, m.Pos)
		}
	}
	away := 0
	for pos := range uint8(j.View.K + j.View.M) {
		if _, up := src[pos]; !up && v.W.Has(pos) {
			away++
		}
	}
	var odd []uint8
	var err error
	switch {
	case len(empty) == 0:
	case away >= j.View.M:
		err = ErrUnchecked
	case longest == 0:
	case j.AllReadable():
		odd, err = j.CheckParity(ctx, v.Tag, j.Slot.Map.Has(withReplacedShards))
	default:
		odd, err = j.firstEmptied(ctx, v, src, empty, longest)
	}
	if err == nil && len(odd) > 0 {
		err = fmt.Errorf("positions %v of version %v did not fit the others: %w", odd, v.Tag, rfs.ErrUnavailable)
	}
	return err
}

// firstEmptied computes each empty shard from the others, and returns the first one that should have bytes, if any.
func (j *Job) firstEmptied(ctx context.Context, v *stripe.Version, src map[uint8]int, empty []uint8, longest uint32) ([]uint8, error) {
	done, err := j.StartHeavy(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	buf, err := j.host.Memory.Get(ctx, int(longest))
	if err != nil {
		return nil, err
	}
	defer buf.Release()
	b := buf.Bytes()[:longest]
	for _, pos := range empty {
		if err := j.Reconstruct(ctx, v.Tag, v.W, src, pos, b); err != nil {
			return nil, err
		}
		if len(bytes.TrimLeft(b, "\x00")) > 0 {
			return []uint8{pos}, nil
		}
	}
	return nil, nil
}
