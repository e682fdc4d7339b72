package client

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"rfs"
	"rfs/internal/testseed"
	"rfs/transport/wire"
)

// The segments and masks of a buffer have exactly its dirty bytes, for runs and gaps of all lengths.
func TestScatteredSegments(t *testing.T) {
	seed := testseed.Of(t)
	r := rand.New(rand.NewPCG(seed, 0))
	f := create(t, small(t).client(Config{}), "f")
	unit := f.Layout().Unit
	for _, longest := range []uint32{1, 9, shortRun, 2 * shortRun} {
		buf, err := f.ino.fs.sendMem.Get(t.Context(), int(unit))
		if err != nil {
			t.Fatal(err)
		}
		copy(buf.Bytes(), randomBytes(seed, int(unit)))
		b := &stripeBuf{ino: f.ino, shards: []shardBuf{{}, {windows: []window{{buf: buf}}}}}
		want, got := bytes.Repeat([]byte{'.'}, int(unit)), bytes.Repeat([]byte{'.'}, int(unit))
		for off := r.Uint32N(100); off+longest <= unit; off += 1 + r.Uint32N(longest) {
			end := off + 1 + r.Uint32N(longest)
			b.shards[1].dirty.add(off, end)
			off += uint32(copy(want[off:end], buf.Bytes()[off:]))
		}
		w := newVersion(f.ino, 0, wire.Partial)
		for at := (cursor{}); b.hasMore(at); w.reset() {
			if _, err := w.gatherScattered(t.Context(), b, &at); err != nil {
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
		buf.Release()
		if !bytes.Equal(got, want) {
			t.Errorf("runs of up to %d bytes: the segments have other bytes", longest)
		}
	}
}
