package leader

import (
	"testing"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

const unit = 1 << 20

// withOverlays returns a parity target's versions of a stripe whose shards have length bytes, and n overlays.
func withOverlays(s placement.Scheme, length uint32, n int, segment func(i int) wire.Segment) []stripe.Version {
	vs := []stripe.Version{{ID: stripe.ID{Tag: rfs.Tag{HLC: 1}, Kind: wire.Full}, State: wire.Complete, Length: length}}
	for i := range s.K + s.M {
		vs[0].W.Add(i)
	}
	for i := range n {
		g := segment(i)
		v := stripe.Version{ID: stripe.ID{Tag: rfs.Tag{HLC: uint64(2 + i)}, Kind: wire.Partial}, State: wire.Complete, Segments: []wire.Segment{g}}
		if v.W.Add(g.Shard); !g.Zero {
			v.Length = g.Len
		}
		vs = append(vs, v)
	}
	return vs
}

func scattered(i int) wire.Segment {
	return wire.Segment{Shard: uint8(i % 4), Off: uint32(i) * rfs.BlockSize % unit, Len: rfs.BlockSize}
}

// Folds write about 9 blocks for each block that is changed, in narrow and wide stripes.
func TestWearOfFolds(t *testing.T) {
	for k, want := range map[uint8]int{2: 114, 4: 171, 8: 285} {
		s, n := placement.Scheme{K: k, M: 2}, 1
		vs := withOverlays(s, unit, 500, scattered)
		for newPolicy(stripe.FoldPolicy{}).judge(s, k, vs[:1+n], time.Hour, false) == keep {
			n++
		}
		if n != want {
			t.Errorf("%v is folded after %d blocks, want %d", s, n, want)
		}
	}
}

func TestUrgencyOfFolds(t *testing.T) {
	s := placement.Scheme{K: 4, M: 2}
	each := func(g wire.Segment) func(int) wire.Segment { return func(int) wire.Segment { return g } }
	for name, c := range map[string]struct {
		vs          []stripe.Version
		set         stripe.FoldPolicy
		busy, tight bool
		want        urgency
	}{
		"a lone block":                  {vs: withOverlays(s, unit, 1, scattered)},
		"a lone block, nearly full":     {vs: withOverlays(s, unit, 1, scattered), tight: true},
		"a lone block, Idle is set":     {vs: withOverlays(s, unit, 1, scattered), set: stripe.FoldPolicy{Idle: time.Second}, want: urgent},
		"a block of a small file":       {vs: withOverlays(s, 4096, 1, scattered), want: throttled},
		"some blocks, nearly full":      {vs: withOverlays(s, unit, 8, scattered), tight: true, want: urgent},
		"some blocks, Overlays is set":  {vs: withOverlays(s, unit, 8, scattered), set: stripe.FoldPolicy{Overlays: 7}, busy: true, want: urgent},
		"a fold would take more space":  {vs: withOverlays(s, 8192, 20, each(wire.Segment{Off: unit - 1, Len: 1})), tight: true},
		"a truncation":                  {vs: withOverlays(s, unit, 1, each(wire.Segment{Shard: 3, Zero: true, Off: unit - 4096, Len: 4096})), want: throttled},
		"zeros that a fold would store": {vs: withOverlays(s, unit, 1, each(wire.Segment{Zero: true, Len: 4096}))},
		"a large part":                  {vs: withOverlays(s, unit, 1, each(wire.Segment{Len: unit})), want: throttled},
		"a large part, more may come":   {vs: withOverlays(s, unit, 1, each(wire.Segment{Len: unit})), busy: true},
		"one block again and again":     {vs: withOverlays(s, unit, 171, each(scattered(0))), busy: true, want: urgent},
		"many blocks":                   {vs: withOverlays(s, unit, 400, scattered), busy: true, want: throttled},
		"too many blocks":               {vs: withOverlays(s, unit, 401, scattered), busy: true, want: urgent},
		"far too many blocks":           {vs: withOverlays(s, unit, 2000, scattered), busy: true, want: overdue},
	} {
		since := time.Hour
		if c.busy {
			since = 0
		}
		if got := newPolicy(c.set).judge(s, s.K, c.vs, since, c.tight); got != c.want {
			t.Errorf("%s: urgency %d, want %d", name, got, c.want)
		}
	}
}
