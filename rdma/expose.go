package rdma

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"rfs/internal/base/zerocopy"
	"rfs/internal/host"
	"rfs/transport/arena"
	"rfs/verbs"
)

// A program's buffer is registered with a device when a read first needs it, and stays registered until it is closed.
// Lend then finds it like a chunk of the arena. Peers can write to it, but not read it.

var errMemlock = errors.New("the memlock limit is needed for the arena: raise `ulimit -l`")

// Expose registers r with the queue pair's device. A refusal leaves the queue pair as it is.
func (q *qpair) Expose(r *zerocopy.Region) error {
	d, size := q.d, int64(len(r.Bytes))
	if _, ok := d.find(r.Bytes); ok {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, ok := d.find(r.Bytes); ok {
		return nil
	}
	var mr *verbs.MR
	err := errMemlock
	if d.f.lockable.Add(-size) >= 0 {
		mr, err = d.pd.RegMR(r.Bytes, verbs.LocalWrite|verbs.RemoteWrite)
	}
	if err != nil {
		d.f.lockable.Add(size)
		return fmt.Errorf("rdma: register a program's buffer of %d bytes: %w", size, err)
	}
	regions := append(slices.Clone(*d.regions.Load()), newRegion(mr))
	d.setRegions(regions)
	d.f.stats.regions.Add(1)
	r.OnClose(func() {
		d.revoke(mr)
		d.f.lockable.Add(size)
	})
	return nil
}

// Strides implements zerocopy.Strider.
func (q *qpair) Strides() bool { return q.strides }

// revoke deregisters mr, unless closing the device has already done so.
func (d *device) revoke(mr *verbs.MR) {
	d.mu.Lock()
	defer d.mu.Unlock()
	had := *d.regions.Load()
	rest := slices.DeleteFunc(slices.Clone(had), func(r region) bool { return r.mr == mr })
	if len(rest) == len(had) {
		return
	}
	d.setRegions(rest)
	d.f.stats.regions.Add(-1)
	if err := mr.Revoke(); err != nil {
		d.f.cfg.Log.Error("rdma: could not deregister a program's buffer", "device", d.c.Name(), "err", err)
	}
}

func (d *device) setRegions(regions []region) {
	slices.SortFunc(regions, func(a, b region) int { return cmp.Compare(a.base, b.base) })
	d.regions.Store(&regions)
}

// messageBytes is the locked memory that is kept for the messages of queue pairs: enough for some 1 600 of them.
const messageBytes = 1 << 30

// spareMemlock returns how many bytes the regions of programs may lock. The arena must still be able to grow, or all
// links would lose their queue pairs.
func spareMemlock(cfg *Config) int64 {
	limit := host.LockableMemory()
	if limit == math.MaxInt64 {
		return math.MaxInt64
	}
	own := int64(messageBytes)
	if a, ok := cfg.Memory.(*arena.Arena); ok {
		own += a.Stats().Limit
	}
	return limit - own*int64(max(1, len(cfg.Devices))) // each device locks it anew
}
