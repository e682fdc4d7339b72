package reclaim

import (
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/quarantine"
	"rfs/server/internal/chore"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// The quarantine takes up to 1/share of a target's capacity. A forfeited slot can lose all its stripes, and a few dead
// servers share a large part of their slots.
const share = 4

// keep copies versions of a shard into the quarantine. A failure stops no healing, since the evidence is there.
func (r *Reclaimer) keep(key rfs.ShardKey, vs []chunkstore.Version) {
	if len(vs) == 0 {
		return
	}
	if err := r.copyOut(key, vs); err == nil {
		r.Kept.Add(1)
	} else if n := r.Missed.Add(1); bits.OnesCount64(uint64(n)) == 1 {
		r.host.Log.Warn("shards are given up without a copy in the quarantine",
			"target", r.t.Name, "shards", n, "last", key, "err", err)
	}
}

// copyOut copies the newest version first, so that none is kept without those above it.
func (r *Reclaimer) copyOut(key rfs.ShardKey, vs []chunkstore.Version) error {
	c := wire.Common{Target: r.t.ID, Key: key, Pool: vs[0].Pool, Slot: vs[0].Slot}
	isKept := func(v *chunkstore.Version, kept []quarantine.Part) bool {
		return slices.Contains(kept, peer.PartOf(peer.VersionOf(v), key.Shard))
	}
	kept, need := r.Quarantine.Parts(quarantine.StripeOf(&c)), int64(0)
	for i := range vs {
		if !isKept(&vs[i], kept) {
			need += int64(vs[i].PayloadLen()) + 2*rfs.BlockSize
		}
	}
	limit, err := r.limit()
	if err != nil || need == 0 {
		return err
	}
	if need > limit {
		return fmt.Errorf("the quarantine may take %d bytes: %w", limit, rfs.ErrNoSpace)
	}
	if err := r.shrink(limit - need); err != nil {
		return err
	}
	for _, v := range slices.Backward(vs) {
		payload := make([]byte, v.PayloadLen())
		v, n, err := r.t.Store.ReadVersion(key, v.Tag, v.Kind, payload)
		if errors.Is(err, chunkstore.ErrGone) {
			continue
		}
		if err != nil {
			return err
		}
		c.Flags = peer.PartOf(peer.VersionOf(&v), key.Shard).Flags
		p := wire.Prepare{Common: c, Tag: v.Tag, W: v.W, Length: uint32(n)}
		err = r.Quarantine.Put(&quarantine.Version{Prepare: p, Segments: v.Segments, CRCs: v.CRCs(), Payload: payload[:n]})
		if err != nil {
			return err
		}
	}
	return nil
}

// limit returns how many bytes the quarantine may take now. Together with the store it stays within the target's
// capacity. On the disk it leaves room for the index and for the store's next segment.
func (r *Reclaimer) limit() (int64, error) {
	u, err := r.t.Store.Stat()
	if err != nil {
		return 0, err
	}
	fsys, dir := r.t.Store.Dir()
	disk, err := fsys.Usage(dir)
	onDisk := r.Quarantine.Bytes() + disk.Avail - 2*chunkstore.MinAvail(disk) - r.t.Store.Identity().SegmentSize
	return max(0, min(u.Capacity/share, u.Capacity-u.Used+u.Pending, onDisk)), err
}

func (r *Reclaimer) shrink(limit int64) error {
	n, err := r.Quarantine.Shrink(limit)
	r.Evicted.Add(int64(n))
	return err
}

// Yield shrinks the quarantine to its present limit. It reports whether a write that has just found no space should try
// again, which it also should if another caller has freed the space meanwhile.
func (r *Reclaimer) Yield() bool {
	if bytes := r.Quarantine.Bytes(); bytes > 0 {
		limit, err := r.limit()
		if err == nil {
			r.yielding.Add(1)
			if err = r.shrink(limit); r.Quarantine.Bytes() < bytes {
				r.yielded.Store(new(time.Now()))
			}
			r.yielding.Add(-1)
		}
		if err != nil {
			r.host.Log.Debug("could not shrink the quarantine", "target", r.t.Name, "err", err)
		}
	}
	busy, at := r.yielding.Load() > 0, r.yielded.Load()
	return busy || at != nil && time.Since(*at) < chore.CallTimeout
}
