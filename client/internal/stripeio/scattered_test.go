package stripeio

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/internal/base/testseed"
	"rfs/placement"
	"rfs/transport/wire"
)

// The segments and masks of a buffer have exactly its dirty bytes, for runs and gaps of all lengths.
func TestScatteredSegments(t *testing.T) {
	seed := testseed.Of(t)
	r := rand.New(rand.NewPCG(seed, 0))
	c, o := start(t)
	c.Change(func(m *placement.Map) (*placement.Map, error) {
		next := *m
		next.Version = placement.Version3
		return &next, nil
	})
	unit := o.Layout.Unit
	for _, longest := range []uint32{1, 9, shortRun, 2 * shortRun} {
		buf, err := o.ts.cfg.Memory.Send.Get(t.Context(), int(unit))
		if err != nil {
			t.Fatal(err)
		}
		copy(buf.Bytes(), randomBytes(seed, int(unit)))
		b := stripebuf.New(o.Layout, 0)
		b.Shards[1].AddWindow(buf, 0)
		want, got := bytes.Repeat([]byte{'.'}, int(unit)), bytes.Repeat([]byte{'.'}, int(unit))
		for off := r.Uint32N(100); off+longest <= unit; off += 1 + r.Uint32N(longest) {
			end := off + 1 + r.Uint32N(longest)
			b.Shards[1].Dirty.Add(off, end)
			off += uint32(copy(want[off:end], buf.Bytes()[off:]))
		}
		w := o.newVersion(0, wire.Partial)
		for at := (cursor{}); at.hasMore(b); w.reset() {
			if _, err := w.nextPartial(t.Context(), b, &at, true); err != nil {
				t.Fatal(err)
			}
			if longest <= shortRun && len(w.segs) != 2 {
				t.Errorf("runs of up to %d bytes make %d segments", longest, len(w.segs))
			}
			p := w.parts[1].view.Bytes()
			for i, g := range w.segs {
				if i+1 < len(w.segs) && w.segs[i+1].Mask {
					rfs.CopyMasked(got[g.Off:], p[:g.Len], p[g.Len:], 0)
				} else if !g.Mask {
					copy(got[g.Off:], p[:g.Len])
				}
				p = p[g.Len:]
			}
		}
		w.free()
		b.Release()
		if !bytes.Equal(got, want) {
			t.Errorf("runs of up to %d bytes: the segments have other bytes", longest)
		}
	}
}
