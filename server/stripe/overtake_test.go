package stripe

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"rfs/internal/base/testseed"
)

// A racer is a client that sends its PREPAREs one by one, and its COMMITs if none was refused.
type racer struct {
	Version
	to      []*node
	sent    int
	refused bool
}

func (w *racer) send(n int) {
	for ; n > 0 && w.sent < 2*len(w.to); n-- {
		if w.sent < len(w.to) {
			w.refused = !w.to[w.sent].prepare(w.Version, false) || w.refused
		} else if !w.refused {
			w.to[w.sent-len(w.to)].commit(w.ID)
		}
		w.sent++
	}
}

// Two writes, above or below the leader's floor, overtake its requests. Any members are being synced, and none loses
// anything. So each write that has returned must stay.
func TestWritesOvertakeALeader(t *testing.T) {
	seed := testseed.Of(t)
	rng := rand.New(rand.NewPCG(seed, 2))
	for range 10_000 {
		sh := shapes[rng.IntN(len(shapes))]
		c, kinds := newCluster(sh[0], sh[1]), writes(sh[0], sh[1])
		names := slices.Sorted(maps.Keys(kinds))
		c.write(full(1, kinds["full"].W))
		for _, n := range c.nodes {
			n.readable, n.whole = rng.IntN(2) == 0, rng.IntN(4) == 0
		}
		var racers [2]racer
		for i := range racers {
			w := &racers[i]
			w.Version = kinds[names[rng.IntN(len(names))]]
			w.Tag, w.to = tagOf(2+i), c.members(w.W)
			rng.Shuffle(len(w.to), func(i, j int) { w.to[i], w.to[j] = w.to[j], w.to[i] })
		}
		c.resolve(tagOf(rng.IntN(4)), rng.IntN(2) == 0, func(int) bool {
			racers[rng.IntN(2)].send(rng.IntN(2) * rng.IntN(3*len(c.nodes)))
			return true
		})
		must := []Version{full(1, kinds["full"].W)}
		for _, w := range racers {
			if w.send(2 * len(w.to)); !w.refused {
				must = append(must, w.Version)
			}
		}
		for _, v := range must {
			for _, n := range c.members(v.W) {
				if find(n.held, v.ID) == nil && !superseded(n.held, v.ID) {
					t.Fatalf("seed %d: position %d has lost version %d\n%s", seed, n.pos, v.Tag.HLC, c.dump())
				}
			}
		}
	}
}
