package placement

import (
	"slices"

	"rfs"
)

// Relieve gives spare targets to slots that lost so many members that they cannot
// be written. A spare becomes the incoming target of a member that is Down, and
// SetSlotsSynced makes it the member once it is rebuilt. Writes go on at once,
// because incoming targets take part in them. A member that comes back before its
// spare is rebuilt keeps its position until then.
//
// Relieve leaves slots with fewer than k live positions alone: no shard could be
// rebuilt, and a power failure is more likely than the loss of so many targets.
func Relieve(m *Map) *Map {
	var moves []Move
	var f *spares
	for p, s := range m.slots {
		if !m.CanWrite(p, s) && m.Live(s) >= int(p.Scheme.K) {
			if f == nil {
				f = newSpares(m)
			}
			moves = append(moves, f.relieve(p, s)...)
		}
	}
	return m.mustStartMoves("relieve", moves)
}

// spares finds replacements for the members of slots. It must be fast, because when a rack goes down, one Raft
// command has to handle thousands of slots.
type spares struct {
	m       *Map
	targets []spare // indexed like Map.Targets
	slot    uint64  // the hash of the current slot
	taken   []int   // the live targets of the slot, and the spares chosen for it
	hosts   []bool  // marks the hosts of the targets in taken
}

type spare struct {
	host   int
	hash   uint64
	weight float64
	may    bool // eligible as a spare: Up and not draining
}

func newSpares(m *Map) *spares {
	f := &spares{m: m, targets: make([]spare, len(m.Targets))}
	hosts := map[string]int{}
	for i := range m.Targets {
		t := &m.Targets[i]
		_, name := m.domain(t)
		host, known := hosts[name]
		if !known {
			host = len(hosts)
			hosts[name] = host
		}
		f.targets[i] = spare{host: host, hash: hashUUID(t.ID), weight: t.weight(), may: t.State == Up && !t.Draining}
	}
	f.hosts = make([]bool, len(hosts))
	return f
}

// relieve returns the moves that make s writable, or as many of them as there are spare targets.
func (f *spares) relieve(p *Pool, s *Slot) (moves []Move) {
	f.begin(p, s)
	for i := range s.Members {
		if f.m.Live(s)+len(moves) >= p.needLive() {
			break
		}
		if f.m.Writable(s, i) || f.m.IsUp(s.IncomingAt(i)) || f.m.keepsIncoming(p, s, i) {
			continue
		}
		t := f.next()
		if t < 0 {
			break
		}
		moves = append(moves, Move{Pool: p.ID, Slot: s.ID, Index: i, From: s.Members[i], To: f.m.Targets[t].ID})
	}
	return moves
}

// begin prepares for the calls of next that choose spares for s.
func (f *spares) begin(p *Pool, s *Slot) {
	f.slot, f.taken = hashSlot(p.ID, s.ID), f.taken[:0]
	clear(f.hosts)
	for _, ids := range [][]rfs.TargetID{s.Members, s.Incoming} {
		for _, id := range ids {
			if n := f.m.number(id); n >= 0 && f.m.Targets[n].State == Up {
				f.take(n)
			}
		}
	}
}

func (f *spares) take(n int) {
	f.taken = append(f.taken, n)
	f.hosts[f.targets[n].host] = true
}

// next returns the index of the next spare target, or -1. It prefers hosts that have neither a live member nor another
// spare of the slot. Among equally suitable targets, rendezvous hashing decides.
func (f *spares) next() int {
	n := f.best(func(i int) bool { return !f.hosts[f.targets[i].host] })
	if n < 0 {
		n = f.best(func(i int) bool { return !slices.Contains(f.taken, i) })
	}
	if n >= 0 {
		f.take(n)
	}
	return n
}

// best returns the index of the cheapest eligible target for which free is true, or -1. It calls free only for a
// target that beats the best one so far, which is rare.
func (f *spares) best(free func(int) bool) int {
	best, least := -1, 0.0
	for i := range f.targets {
		t := &f.targets[i]
		if !t.may {
			continue
		}
		c := cost(f.slot, t.hash, t.weight)
		if (best < 0 || c < least || c == least && f.m.Targets[i].ID.Compare(f.m.Targets[best].ID) < 0) && free(i) {
			best, least = i, c
		}
	}
	return best
}
