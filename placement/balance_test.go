package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/internal/base/testseed"
)

// A site is a cluster with data: each slot has bytes on each of its members, and other programs fill a part of each disk.
type site struct {
	t     *testing.T
	m     *Map
	bytes map[rfs.PoolID][]float64
	other map[rfs.TargetID]float64
	moved int

	excess Excess
}

func newSite(t *testing.T, m *Map, full float64, rng *rand.Rand) *site {
	s := &site{t: t, m: m, bytes: map[rfs.PoolID][]float64{}, other: map[rfs.TargetID]float64{}}
	capacity, positions := 0.0, 0
	for i := range m.Targets {
		capacity += float64(m.Targets[i].Capacity)
	}
	for i := range m.Pools {
		positions += len(m.Pools[i].Slots) * m.Pools[i].Scheme.Width()
	}
	for i := range m.Pools {
		p := &m.Pools[i]
		for range p.Slots {
			s.bytes[p.ID] = append(s.bytes[p.ID], full*capacity/float64(positions)*(0.7+0.6*rng.Float64()))
		}
	}
	s.measure()
	return s
}

// join adds a target of the given size, on a host of its own.
func (s *site) join(rack, size int) {
	next := *s.m
	next.Nodes, next.Targets = slices.Clone(next.Nodes), slices.Clone(next.Targets)
	addHost(&next, rack, len(next.Nodes), 1, func(int) int64 { return int64(size) * equal(0) })
	s.m = &next
}

func (s *site) drain(id rfs.TargetID) {
	s.m = s.m.withTarget(id, func(t *Target) { t.Draining = true })
}

// measure reports the used space of all targets.
func (s *site) measure() {
	used := map[rfs.TargetID]float64{}
	for i := range s.m.Pools {
		for j := range s.m.Pools[i].Slots {
			sl := &s.m.Pools[i].Slots[j]
			for _, t := range slices.Concat(sl.Members, sl.Incoming) {
				used[t] += s.bytes[s.m.Pools[i].ID][j]
			}
		}
	}
	next := *s.m
	next.Targets = slices.Clone(next.Targets)
	for i := range next.Targets {
		next.Targets[i].Used = int64(used[next.Targets[i].ID] + s.other[next.Targets[i].ID])
	}
	s.m = next.indexed()
}

// settle carries out the plans until nothing is left to move. Positions get synced in a random order, and space is reported late.
func (s *site) settle(rng *rand.Rand) {
	for rest := 0; rest < 2; rest++ { // a plan that ended is followed by another, with the excess as it is then
		s.measure()
		s.excess = FindExcess(s.m, s.excess)
		for {
			plan := PlanBalance(s.m, s.excess, true)
			if plan.Left == plan.Stuck {
				break
			}
			if plan.Moving == 0 && len(plan.Moves) == 0 {
				s.t.Fatalf("nothing moves, and %+v", plan)
			}
			if s.moved += len(plan.Moves); s.moved > 100_000 {
				s.t.Fatal("the positions come to no rest")
			}
			if len(plan.Moves) > 0 {
				rest = 0
			}
			s.m = okay(s.t)(StartMoves(s.m, plan.Moves))
			s.check()
			s.sync(rng)
			if rng.IntN(3) == 0 {
				s.measure()
			}
		}
	}
}

// sync makes about half of the incoming targets members, and at least one.
func (s *site) sync(rng *rand.Rand) {
	pools := slices.Clone(s.m.Pools)
	for i := range pools {
		p := &pools[i]
		p.Slots = slices.Clone(p.Slots)
		for j := range p.Slots {
			sl := &p.Slots[j]
			for pos, in := range sl.Incoming {
				if !in.IsZero() && (rng.IntN(2) == 0) {
					sl.Members = slices.Clone(sl.Members)
					sl.Members[pos] = in
					sl.setIncoming(pos, rfs.TargetID{})
				}
			}
		}
	}
	next := *s.m
	next.Pools = pools
	s.m = next.indexed()
}

// check fails if too many positions move at a time, or a target gets too full.
func (s *site) check() {
	s.t.Helper()
	to, from := map[rfs.TargetID]int{}, map[rfs.TargetID]int{}
	for i := range s.m.Pools {
		for j := range s.m.Pools[i].Slots {
			n := 0
			for pos, in := range s.m.Pools[i].Slots[j].Incoming {
				if !in.IsZero() {
					to[in]++
					from[s.m.Pools[i].Slots[j].Members[pos]]++
					n++
				}
			}
			if n > 1 {
				s.t.Fatalf("%d positions of slot %d move at a time", n, j)
			}
		}
	}
	for i := range s.m.Targets {
		t := &s.m.Targets[i]
		if to[t.ID] > movesAtOnce || from[t.ID] > movesAtOnce {
			s.t.Fatalf("%d positions move to %s at a time, and %d off it", to[t.ID], t.Name, from[t.ID])
		}
	}
}

// above returns by how many points the fullest target is above the mean.
func (s *site) above() (most float64) {
	var used, capacity float64
	for i := range s.m.Targets {
		if t := &s.m.Targets[i]; t.takesPart() {
			used, capacity = used+float64(t.Used), capacity+float64(t.Capacity)
		}
	}
	for i := range s.m.Targets {
		if t := &s.m.Targets[i]; t.takesPart() {
			most = max(most, 100*(float64(t.Used)/float64(t.Capacity)-used/capacity))
		}
	}
	return most
}

// A change moves hardly more positions than it must, and leaves no target much fuller than the mean.
func TestBalanceMovesNoMoreThanItMust(t *testing.T) {
	for _, c := range []struct{ racks, hosts, targets, nslots int }{{1, 9, 1, 512}, {4, 5, 2, 1024}} {
		m := pool(t, cluster(c.racks, c.hosts, c.targets, equal), Scheme{4, 2}, c.nslots)
		m.Version = Version2
		last := m.Targets[len(m.Targets)-1]
		join := func(s *site, size int) float64 {
			s.join(c.racks-1, size)
			return newPlacer(s.m, &s.m.Pools[0]).targets[len(s.m.Targets)-1].share
		}
		drain := func(s *site) float64 {
			s.drain(last.ID)
			return float64(s.m.Positions(last.ID))
		}
		for what, change := range map[string]func(*site) float64{
			"nothing":             func(*site) float64 { return 0 },
			"one joins":           func(s *site) float64 { return join(s, 1) },
			"a large one joins":   func(s *site) float64 { return join(s, 2) },
			"one leaves":          drain,
			"one takes its place": func(s *site) float64 { join(s, 1); return drain(s) },
			"one is 30 points fuller": func(s *site) float64 {
				s.other[last.ID] = 0.3 * float64(last.Capacity)
				return 0.22 / 0.5 * float64(s.m.Positions(last.ID))
			},
		} {
			rng := rand.New(rand.NewPCG(1, 1))
			s := newSite(t, m, 0.5, rng)
			must := change(s)
			s.settle(rng)
			if got := float64(s.moved); got > 1.05*must {
				t.Errorf("%d targets, %s: %.0f moves, and %.0f are needed", len(m.Targets), what, got, must)
			}
			if got := s.above(); got > 10 {
				t.Errorf("%d targets, %s: a target is %.1f points fuller than the mean", len(m.Targets), what, got)
			}
		}
	}
}

// Clusters of all kinds come to rest, however the disks are filled, targets join and leave, and leaders change.
func TestBalanceComesToRest(t *testing.T) {
	first := testseed.Of(t)
	for seed := first; seed < first+8; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 1))
			capacity := []func(int) int64{equal, unequal}[rng.IntN(2)]
			m := cluster(1+rng.IntN(4), 6+rng.IntN(6), 1+rng.IntN(3), capacity)
			m.Version = Version2
			schemes := []Scheme{{4, 2}, {1, 2}, {2, 1}}
			for i := range 1 + rng.IntN(2) {
				m = okay(t)(AddPool(m, fmt.Sprint("p", i), schemes[rng.IntN(3)], 0, 0, 0))
			}
			s := newSite(t, m, 0.8*rng.Float64(), rng)
			for range 4 {
				x := &s.m.Targets[rng.IntN(len(s.m.Targets))]
				what := "nothing happened"
				switch rng.IntN(4) {
				case 0:
					what = "a target joined"
					s.join(0, 1+rng.IntN(2))
				case 1:
					what = "a target drains"
					s.drain(x.ID)
				case 2:
					what = "other programs wrote"
					s.other[x.ID] = 0.5 * rng.Float64() * (float64(x.Capacity) - float64(x.Used))
				case 3:
					what = "files were written and removed"
					for _, bytes := range s.bytes {
						for i := range bytes {
							bytes[i] *= 0.95 + 0.1*rng.Float64()
						}
					}
				}
				before := s.moved
				s.settle(rng)
				t.Logf("%s: %d moves, the fullest target is %.1f points above the mean", what, s.moved-before, s.above())
			}
		})
	}
}
