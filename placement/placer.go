package placement

import (
	"math"

	"rfs"
)

// A placer plans which targets hold the positions of one pool. It names targets, hosts
// and racks by their index in its slices.
type placer struct {
	pool    *Pool
	width   int
	targets []candidate
	hosts   []domain
	racks   []domain
	// holders[slot][position] is the target that has the position, or will
	// have it after the moves under way; -1 is vacant.
	holders [][]int
	number  map[rfs.TargetID]int // index in targets
}

type candidate struct {
	id         rfs.TargetID
	hash       uint64
	weight     float64
	host, rack int
	open       bool // may get more positions: Up and not draining
	draining   bool // must give up all its positions
	load       int  // positions held
	share      float64
	cost       float64 // the rendezvous cost for the slot of the last setCosts
}

// quota returns the target's share, rounded up. fill exceeds it only if no other target fits.
func (c *candidate) quota() int { return int(math.Ceil(c.share)) }

// A domain is a host or a rack.
type domain struct {
	rack  int     // index of the host's rack; unused for a rack
	limit int     // maximum number of one slot's members in this domain
	open  int     // number of open targets
	share float64 // sum of the shares of its open targets
	load  int     // sum of the loads of its open targets
	fixed int     // positions held by its targets that are not open
}

func newPlacer(m *Map, p *Pool) *placer {
	pl := &placer{pool: p, width: p.Scheme.Width(), number: make(map[rfs.TargetID]int, len(m.Targets))}
	pl.addTargets(m)
	pl.setLimits()
	pl.addHolders()
	pl.setShares()
	return pl
}

func (pl *placer) addTargets(m *Map) {
	hosts, racks := map[string]int{}, map[string]int{}
	for i := range m.Targets {
		t := &m.Targets[i]
		rack, host := m.domain(t)
		if _, ok := racks[rack]; !ok {
			racks[rack] = len(pl.racks)
			pl.racks = append(pl.racks, domain{})
		}
		if _, ok := hosts[host]; !ok {
			hosts[host] = len(pl.hosts)
			pl.hosts = append(pl.hosts, domain{rack: racks[rack]})
		}
		pl.number[t.ID] = len(pl.targets)
		c := candidate{id: t.ID, hash: hashUUID(t.ID), weight: t.weight(), host: hosts[host], rack: racks[rack],
			open: t.State == Up && !t.Draining, draining: t.Draining}
		pl.targets = append(pl.targets, c)
		if c.open {
			pl.hosts[c.host].open++
			pl.racks[c.rack].open++
		}
	}
}

// countOpen returns how many targets may get positions.
func (pl *placer) countOpen() (n int) {
	for _, h := range pl.hosts {
		n += h.open
	}
	return n
}

// setLimits decides how many members of a slot a host and a rack may have.
// Targets that are Down count, because they keep their positions until they return.
func (pl *placer) setLimits() {
	inHost := make([]int, len(pl.hosts))
	for _, c := range pl.targets {
		if !c.draining {
			inHost[c.host]++
		}
	}
	// capacity returns how many members of one slot fit on the hosts under the given limits.
	capacity := func(hostLimit, rackLimit int) (n int) {
		inRack := make([]int, len(pl.racks))
		for h, t := range inHost {
			inRack[pl.hosts[h].rack] += min(t, hostLimit)
		}
		for _, r := range inRack {
			n += min(r, rackLimit)
		}
		return n
	}
	host := 1
	for host < pl.width && capacity(host, pl.width) < pl.width {
		host++
	}
	rack := pl.width
	if m := max(1, int(pl.pool.Scheme.M)); capacity(host, 1) >= pl.width {
		rack = 1
	} else if capacity(host, m) >= pl.width {
		rack = m
	}
	for i := range pl.hosts {
		pl.hosts[i].limit = host
	}
	for i := range pl.racks {
		pl.racks[i].limit = rack
	}
}

// addHolders fills holders from the map's members and the moves in progress. A position stays vacant if its member
// must leave.
func (pl *placer) addHolders() {
	all := make([]int, len(pl.pool.Slots)*pl.width)
	pl.holders = make([][]int, len(pl.pool.Slots))
	for i := range pl.pool.Slots {
		s := &pl.pool.Slots[i]
		pl.holders[i], all = all[:pl.width:pl.width], all[pl.width:]
		for j := range s.Members {
			pl.holders[i][j] = -1
		}
		for j := range s.Members {
			if t := pl.plannedHolder(s, j); t >= 0 && pl.admits(i, j, t) {
				pl.hold(i, j, t)
			}
		}
	}
}

// plannedHolder returns the target that holds position j of s after the moves in progress: the incoming target, or
// else the member. It returns -1 if the position needs a new target.
func (pl *placer) plannedHolder(s *Slot, j int) int {
	if in := s.IncomingAt(j); !in.IsZero() {
		if t, ok := pl.number[in]; ok && pl.targets[t].open {
			return t
		}
	}
	if t, ok := pl.number[s.Members[j]]; ok && !pl.targets[t].draining {
		return t
	}
	return -1
}

func (pl *placer) hold(slot, j, t int) {
	pl.holders[slot][j] = t
	pl.count(t, 1)
}

func (pl *placer) vacate(slot, j int) {
	if t := pl.holders[slot][j]; t >= 0 {
		pl.holders[slot][j] = -1
		pl.count(t, -1)
	}
}

func (pl *placer) count(t, n int) {
	c := &pl.targets[t]
	c.load += n
	if c.open {
		pl.hosts[c.host].load += n
		pl.racks[c.rack].load += n
	} else {
		pl.hosts[c.host].fixed += n
		pl.racks[c.rack].fixed += n
	}
}

// admits reports whether target t can have position j of the slot: t holds no
// other position of it, and its host and rack stay within their limits.
func (pl *placer) admits(slot, j, t int) bool {
	c := &pl.targets[t]
	host, rack := 0, 0
	for i, o := range pl.holders[slot] {
		if o < 0 || i == j {
			continue
		}
		if o == t {
			return false
		}
		if pl.targets[o].host == c.host {
			host++
		}
		if pl.targets[o].rack == c.rack {
			rack++
		}
	}
	return host < pl.hosts[c.host].limit && rack < pl.racks[c.rack].limit
}

// namedElsewhere reports whether the map names t in the slot at a position other
// than j. A member that has yet to move away still counts.
func (pl *placer) namedElsewhere(slot, j, t int) bool {
	at := pl.pool.Slots[slot].Position(pl.targets[t].id)
	return at >= 0 && at != j
}

// setShares divides the positions among the open targets, except the positions that other targets hold. Each open
// target gets lambda * weight positions, with two caps: a target holds at most one position of a slot, and a host or
// rack at most its limit. A binary search finds the lambda for which the shares add up to the total.
func (pl *placer) setShares() {
	n := float64(len(pl.pool.Slots))
	total := n * float64(pl.width)
	for i := range pl.hosts {
		total -= float64(pl.hosts[i].fixed)
	}
	lo, hi := 0.0, 1.0
	for hi < 1e300 && pl.pour(hi, n) < total && pl.pour(hi*1e6, n) > pl.pour(hi, n) {
		hi *= 16
	}
	for range 200 {
		if mid := (lo + hi) / 2; pl.pour(mid, n) < total {
			lo = mid
		} else {
			hi = mid
		}
	}
	pl.pour(hi, n)
}

// pour sets the shares for the given lambda and returns their sum.
func (pl *placer) pour(lambda, n float64) (total float64) {
	for i := range pl.hosts {
		pl.hosts[i].share = 0
	}
	for i := range pl.racks {
		pl.racks[i].share = 0
	}
	for i := range pl.targets {
		if c := &pl.targets[i]; c.open {
			c.share = min(float64(lambda*c.weight), n)
			pl.hosts[c.host].share += c.share
		}
	}
	hostScale := make([]float64, len(pl.hosts))
	for i := range pl.hosts {
		h := &pl.hosts[i]
		hostScale[i] = h.capShare(n)
		pl.racks[h.rack].share += h.share
	}
	rackScale := make([]float64, len(pl.racks))
	for i := range pl.racks {
		rackScale[i] = pl.racks[i].capShare(n)
		total += pl.racks[i].share
	}
	for i := range pl.hosts {
		h := &pl.hosts[i]
		h.share *= rackScale[h.rack]
	}
	for i := range pl.targets {
		c := &pl.targets[i]
		c.share *= hostScale[c.host]
		c.share *= rackScale[c.rack]
	}
	return total
}

// capShare limits the domain's share to what n slots may place in it, and returns
// the factor by which it shrank.
func (d *domain) capShare(n float64) float64 {
	most := max(float64(float64(d.limit)*n)-float64(d.fixed), 0)
	if d.share <= most {
		return 1
	}
	f := most / d.share
	d.share = most
	return f
}

func (pl *placer) hash(slot int) uint64 { return hashSlot(pl.pool.ID, pl.pool.Slots[slot].ID) }

func (pl *placer) cost(slot, t int) float64 {
	return cost(pl.hash(slot), pl.targets[t].hash, pl.targets[t].weight)
}

func (pl *placer) setCosts(slot int) {
	h := pl.hash(slot)
	for t := range pl.targets {
		if c := &pl.targets[t]; c.open {
			c.cost = cost(h, c.hash, c.weight)
		}
	}
}
