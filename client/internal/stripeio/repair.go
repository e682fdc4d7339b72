package stripeio

import (
	"context"

	"rfs/client/internal/stripebuf"
	"rfs/internal/base/crc"
	"rfs/transport"
	"rfs/transport/wire"
)

// maxRepairs limits a client's concurrent repairs. Beyond that, it leaves corrupt shards for their targets to repair.
const maxRepairs = 64

// repair rewrites a corrupt shard on its target, in the background. It rebuilds the base's bytes from the other shards
// and stores them as the same version. A target repairs corrupt overlays by itself, when it merges or scrubs them.
func (o *Object) repair(stripe uint32, shard uint8) {
	key := o.key(stripe, shard)
	if o.ts.work.Ctx.Err() != nil || !o.ts.repairs.TryAcquire(1) {
		return
	}
	if _, already := o.ts.repairing.LoadOrStore(key, true); already {
		o.ts.repairs.Release(1)
		return
	}
	o.ts.work.Go(func() {
		defer o.ts.repairs.Release(1)
		err := o.repairNow(stripe, shard)
		if err != nil {
			o.ts.log.Warn("could not repair a corrupt shard", "shard", key, "err", err)
		} else {
			o.ts.counts.Repairs.Inc()
			o.ts.log.Info("repaired a corrupt shard", "shard", key)
		}
		o.ts.repairing.Delete(key)
	})
}

func (o *Object) repairNow(stripe uint32, shard uint8) error {
	ctx, cancel := context.WithTimeout(o.ts.work.Ctx, 2*o.ts.cfg.CallTimeout)
	defer cancel()
	r, _ := o.newFetch(stripe, 0, 0)
	defer r.Free()
	if err := r.remap(ctx); err != nil {
		return err
	}
	pc := &r.pieces[shard]
	pc.off, pc.end = 0, o.Layout.Unit
	if err := r.getMemory(ctx, stripebuf.ClassSize(pc.end)); err != nil {
		return err
	}
	return r.rewrite(ctx, pc)
}

// rewrite rebuilds the base's bytes of the whole shard, and sends them to its target as a Repair.
func (r *Fetch) rewrite(ctx context.Context, pc *piece) error {
	l := r.obj.Layout
	need := int64(l.K+1) * stripebuf.ClassSize(pc.end)
	if _, err := r.ts.window.begin(ctx, r.ts.keyOf(ctx), nil, need, nil); err != nil {
		return err
	}
	defer r.ts.window.end(need)
	b, over, err := r.overlays(ctx, pc)
	if err != nil {
		return err
	}
	over.free()
	if b.tag.IsZero() || !b.w.Has(pc.shard) {
		return nil // the base has no bytes here: an overlay is corrupt
	}
	if err := r.rebuildBase(ctx, pc, b); err != nil {
		return err
	}
	req := wire.Prepare{Common: r.common(pc.shard), Tag: b.tag, W: b.w, Length: b.length}
	req.Flags |= wire.FlagRepair | wire.FlagComplete
	v := &view{pc.buf, 0, int(b.length)}
	crcs := crc.Of(r.obj.ID, r.stripe, pc.shard).Append(nil, 0, v.Bytes())
	rep, err := r.ts.call(ctx, req.Target, wire.OpPrepare, wire.AppendPrepare(nil, &req, nil, crcs), v, nil)
	if err == nil && rep.Status != wire.StatusOK {
		err = &transport.StatusError{Op: wire.OpPrepare, Status: rep.Status}
	}
	return err
}
