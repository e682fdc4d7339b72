package placement

import (
	"math/rand/v2"
	"reflect"
	"testing"

	"rfs/internal/base/testseed"
)

// fillOneByOne is placer.fill without shortlists.
func (pl *placer) fillOneByOne() {
	var vacant []int
	for i := range pl.holders {
		for _, t := range pl.holders[i] {
			if t < 0 {
				vacant = append(vacant, i)
				break
			}
		}
	}
	order := make([]int, pl.width)
	for n, slot := range vacant {
		pl.shuffle(order, slot)
		pl.setCosts(slot)
		for _, j := range order {
			if pl.holders[slot][j] >= 0 {
				continue
			}
			if t := pl.choose(slot, j, len(vacant)-n); t >= 0 {
				pl.hold(slot, j, t)
			}
		}
	}
}

// Clusters of many shapes, with targets that are down, drain or are huge: the shortlists change nothing but the time.
func TestShortlistsChooseTheSame(t *testing.T) {
	seed := testseed.Of(t)
	rnd := rand.New(rand.NewPCG(seed, 0))
	for round := range 60 {
		capacity := []func(int) int64{equal, unequal, func(i int) int64 { return int64(1+i%7/6*50) * tib }}[rnd.IntN(3)]
		m := cluster(1+rnd.IntN(8), 1+rnd.IntN(12), 1+rnd.IntN(6), capacity)
		for i := range m.Targets {
			switch rnd.IntN(20) {
			case 0:
				m.Targets[i].State = Down
			case 1:
				m.Targets[i].Draining = true
			}
		}
		s := []Scheme{{4, 2}, {8, 2}, {1, 2}}[rnd.IntN(3)]
		slots, err := Assign(m, 0, s, 64<<rnd.IntN(5))
		if err != nil {
			continue // too few targets
		}
		p := &Pool{Scheme: s, Slots: slots}
		for i := range slots { // some positions are vacant, or all
			for j := range slots[i].Members {
				if round%2 == 0 || rnd.IntN(10) == 0 {
					slots[i].Members[j] = id(3, 0)
				}
			}
		}
		got, want := newPlacer(m, p), newPlacer(m, p)
		got.fill()
		want.fillOneByOne()
		if !reflect.DeepEqual(got.holders, want.holders) {
			t.Fatalf("%d targets, %v, %d slots, round %d: other targets are chosen", len(m.Targets), s, len(slots), round)
		}
	}
}
