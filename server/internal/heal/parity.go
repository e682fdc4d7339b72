package heal

import (
	"bytes"
	"context"
	"slices"

	"rfs"
	"rfs/chunkstore"
	"rfs/erasure"
	"rfs/server/internal/chore"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// CheckParity verifies the parity of a Full version. It replaces the shards that are inconsistent with the others, and
// returns their positions.
func (j *Job) CheckParity(f *chunkstore.FullVersion) (odd rfs.ShardSet, err error) {
	ctx, cancel := context.WithTimeout(j.host.Ctx, chore.StripeTimeout)
	defer cancel()
	if odd, err = j.findOdd(ctx, f); err != nil || odd.IsEmpty() {
		return odd, err
	}
	j.host.Log.Error("shards have right checksums and do not fit each other: they are replaced", "inode", j.Inode, "stripe", j.Stripe.Stripe, "positions", odd)
	j.replace = true
	for i, m := range j.View.Members {
		if odd.Has(m.Pos) {
			if err := j.repairStored(ctx, i, stripe.ID{Tag: f.Tag, Kind: wire.Full}, odd); err != nil {
				return rfs.ShardSet{}, err
			}
		}
	}
	return odd, nil
}

// findOdd returns the shards of a Full version that are inconsistent with the others. It compares one range at a
// time, and stops at the first inconsistent range.
func (j *Job) findOdd(ctx context.Context, f *chunkstore.FullVersion) (odd rfs.ShardSet, err error) {
	done, err := j.StartHeavy(ctx)
	if err != nil {
		return odd, err
	}
	defer done()
	code, err := erasure.New(j.View.K, j.View.M)
	if err != nil {
		return odd, err
	}
	window := min(rebuildWindow, max(int(f.Length), rfs.BlockSize))
	bufs, err := j.host.Buffers(ctx, j.View.K+2*j.View.M, window) // the last m are for the parity that is computed
	if err != nil {
		return odd, err
	}
	defer chore.Release(bufs)
	for off := 0; off < int(f.Length) && odd.IsEmpty(); off += window {
		n := min(window, int(f.Length)-off)
		shards := make([][]byte, j.View.K+j.View.M)
		for i, m := range j.View.Members {
			if !f.W.Has(m.Pos) {
				continue // this shard counts as zeros
			}
			got, err := j.ReadExact(ctx, i, f.Tag, uint32(off), uint32(n), bufs[m.Pos])
			if err != nil {
				return odd, err
			}
			shards[m.Pos] = bufs[m.Pos].Bytes()[:got]
		}
		spare := make([][]byte, j.View.M)
		for i := range spare {
			spare[i] = bufs[len(shards)+i].Bytes()[:n]
		}
		if odd, err = oddShards(code, shards, spare); err != nil {
			return odd, err
		}
	}
	return odd, nil
}

// oddShards returns the shards that are inconsistent with the others. If leaving out one shard makes the rest
// consistent, it blames that shard. Otherwise it blames the parity, because readers get the data shards. spare is
// scratch space: m buffers as long as the longest shard.
func oddShards(code *erasure.Code, shards, spare [][]byte) (odd rfs.ShardSet, err error) {
	k, m := code.K(), code.M()
	if err := code.Encode(shards[:k], spare); err != nil {
		return odd, err
	}
	for j, p := range spare {
		if !equalPadded(shards[k+j], p) {
			odd.Add(uint8(k + j))
		}
	}
	if odd.IsEmpty() || m == 1 {
		return odd, nil
	}
	for i := range shards {
		fits, err := fitWithout(code, shards, spare, i)
		if err != nil {
			return odd, err
		}
		if fits {
			odd = rfs.ShardSet{}
			odd.Add(uint8(i))
			break
		}
	}
	return odd, nil
}

// fitWithout reports whether the shards are consistent when one is left out. It recomputes m-1 of the rest from the
// other k, and compares them.
func fitWithout(code *erasure.Code, shards, spare [][]byte, without int) (bool, error) {
	var have, want rfs.ShardSet
	try, count := slices.Clone(shards), 0
	for i := range shards {
		switch {
		case i == without:
		case count < code.K():
			have.Add(uint8(i))
			count++
		default:
			want.Add(uint8(i))
			try[i], spare = spare[0], spare[1:]
		}
	}
	if err := code.Reconstruct(try, have, want); err != nil {
		return false, err
	}
	for i := range shards {
		if want.Has(uint8(i)) && !equalPadded(shards[i], try[i]) {
			return false, nil
		}
	}
	return true, nil
}

// equalPadded reports whether b equals a followed by any number of zeros.
func equalPadded(a, b []byte) bool {
	rest, ok := bytes.CutPrefix(b, a)
	return ok && len(bytes.TrimLeft(rest, "\x00")) == 0
}
