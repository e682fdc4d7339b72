package stripeio

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/placement"
	"rfs/transport/wire"
)

// The targets remember a copy that they have lost.
func TestWriteOnceRepeatsALostCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := start(t)
		tag, want := o.ts.Tag(), randomBytes(1, 1000)
		for shard := range o.Layout.Width() {
			_, target := c.Member(o.Layout, 0, shard)
			target.Answer(func(op wire.Op, _ wire.Common, hdr []byte) (wire.Status, []byte, bool) {
				p, _, _, _ := wire.DecodePrepare(hdr)
				return wire.StatusExist, nil, op == wire.OpPrepare && p.Tag == tag
			})
		}
		buf, err := o.ts.cfg.Memory.Read.Get(t.Context(), len(want))
		if err != nil {
			t.Fatal(err)
		}
		b := stripebuf.New(o.Layout, 0)
		defer b.Release()
		b.Shards[0].Fill(buf, uint32(copy(buf.Bytes(), want)))
		if err := o.WriteOnce(t.Context(), b, tag, func() error { return nil }); err != nil {
			t.Fatal(err)
		}
		check(t, o, 0, want)
	})
}

// Only a member that is being synced remembers the zeros of a truncation. The others have given them up.
func TestZerosThatOnlyASyncingMemberRemembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, o := start(t)
		tag := o.ts.Tag()
		write(t, o, wire.Full, 0, 0, randomBytes(1, 1000)) // so that the tag is refused
		id, target := c.Member(o.Layout, 0, 1)
		c.SetState(id, placement.Down)
		c.SetState(id, placement.Up)
		c.Change(func(m *placement.Map) (*placement.Map, error) {
			next := new(*m)
			next.Pools = slices.Clone(m.Pools)
			next.Pools[0].Slots = slices.Clone(m.Pools[0].Slots)
			_, slot, err := next.Slot(o.Layout, 0)
			slot.Lost.End = 1
			return next, err
		})
		target.Answer(func(op wire.Op, _ wire.Common, _ []byte) (wire.Status, []byte, bool) {
			m := c.CachedMap()
			_, slot, _ := m.Slot(o.Layout, 0)
			return wire.StatusExist, nil, op == wire.OpPrepare && !m.Readable(slot, 1)
		})
		done, recorded := make(chan error), func(context.Context, rfs.Tag) (bool, error) { return true, nil }
		go func() { done <- trimmer{o, recorded}.zeroRest(t.Context(), 0, 1, tag, tag) }()
		synctest.Wait()
		c.SetSynced(id)
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		check(t, o, 0, append(randomBytes(1, 1000)[:1], make([]byte, 999)...))
	})
}
