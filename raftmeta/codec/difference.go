package codec

import (
	"fmt"
	"slices"
	"sync"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// A MapHistory records the epoch in which each part of the cluster map last changed. So it can compute the difference
// from any earlier map that it has seen to the newest map, without storing the earlier maps. Difference may be called
// concurrently, but not during Note.
type MapHistory struct {
	m    *placement.Map
	from rfs.Epoch // the oldest epoch that Difference accepts

	// An item's epoch is the lowest epoch whose map is certain to contain the item in its current state.
	items  map[rfs.UUID]rfs.Epoch // nodes and targets, ignoring capacity and usage
	spaces map[rfs.TargetID]rfs.Epoch
	pools  []rfs.Epoch
	slots  [][]slotSince // by the pool's index in the map
	gone   []departure
	keys   rfs.Epoch // of Map.RevokedKeys

	mu   sync.Mutex
	made map[rfs.Epoch][]byte // cached differences to m, by the epoch of the earlier map
	sum  uint32               // sumOf(m); valid if made is not empty
}

// slotSince holds the epoch in which a slot last changed at all, and the epoch in which its members or incoming
// members last changed.
type slotSince struct{ changed, moved rfs.Epoch }

// departure records the removal of a node or target.
type departure struct {
	id rfs.UUID
	at rfs.Epoch
}

const (
	maxGone = 1000 // departures that a history remembers
	maxMade = 1000 // differences that it caches
)

// NewMapHistory returns a history that begins with m.
func NewMapHistory(m *placement.Map) *MapHistory {
	h := new(MapHistory)
	h.begin(m)
	return h
}

func (h *MapHistory) begin(m *placement.Map) {
	h.m, h.from, h.keys, h.gone, h.made = m, m.Epoch, m.Epoch, nil, nil
	h.items, h.spaces = map[rfs.UUID]rfs.Epoch{}, map[rfs.TargetID]rfs.Epoch{}
	for i := range m.Nodes {
		h.items[m.Nodes[i].ID] = m.Epoch
	}
	for i := range m.Targets {
		h.items[m.Targets[i].ID] = m.Epoch
		h.spaces[m.Targets[i].ID] = m.Epoch + 1 // it may have changed in this epoch
	}
	h.pools, h.slots = nil, nil
	for i := range m.Pools {
		h.addPool(&m.Pools[i])
	}
}

func (h *MapHistory) addPool(p *placement.Pool) {
	h.pools = append(h.pools, h.m.Epoch)
	h.slots = append(h.slots, slices.Repeat([]slotSince{{h.m.Epoch, h.m.Epoch}}, len(p.Slots)))
}

// Note makes m the newest map. It must be called with every map of the cluster, in order.
func (h *MapHistory) Note(m *placement.Map) {
	was := h.m
	if !samePools(was, m) || len(h.gone) > maxGone {
		h.begin(m)
		return
	}
	h.m, h.made = m, nil
	if !shared(was.RevokedKeys, m.RevokedKeys) {
		h.keys = m.Epoch
	}
	if !shared(was.Nodes, m.Nodes) {
		h.noteNodes(was)
	}
	if !shared(was.Targets, m.Targets) {
		h.noteTargets(was)
	}
	for i := range m.Pools {
		p := &m.Pools[i]
		if i >= len(was.Pools) {
			h.addPool(p)
		} else if old := was.Pools[i].Slots; !shared(old, p.Slots) {
			for j := range p.Slots {
				a, b := &old[j], &p.Slots[j]
				if a.Epoch == b.Epoch {
					continue
				}
				h.slots[i][j].changed = m.Epoch
				if !slices.Equal(a.Members, b.Members) || !slices.Equal(a.Incoming, b.Incoming) {
					h.slots[i][j].moved = m.Epoch
				}
			}
		}
	}
}

// samePools reports whether m has the pools of the map before it, and maybe more.
func samePools(was, m *placement.Map) bool {
	return len(m.Pools) >= len(was.Pools) && slices.EqualFunc(was.Pools, m.Pools[:len(was.Pools)], func(a, b placement.Pool) bool {
		return a.ID == b.ID && a.Name == b.Name && len(a.Slots) == len(b.Slots)
	})
}

// shared reports whether a and b are the same slice in memory, which means that the list has not changed.
func shared[T any](a, b []T) bool {
	return len(a) == len(b) && (len(a) == 0 || &a[0] == &b[0])
}

func (h *MapHistory) noteNodes(was *placement.Map) {
	for i := range h.m.Nodes {
		n := &h.m.Nodes[i]
		if old := was.Node(n.ID); old == nil || *old != *n {
			h.items[n.ID] = h.m.Epoch
		}
	}
	for i := range was.Nodes {
		if id := was.Nodes[i].ID; h.m.Node(id) == nil {
			h.drop(id)
		}
	}
}

func (h *MapHistory) noteTargets(was *placement.Map) {
	for i := range h.m.Targets {
		t, old := &h.m.Targets[i], placement.Target{}
		if o := was.Target(t.ID); o != nil {
			old = *o
		}
		if old.Capacity != t.Capacity || old.Used != t.Used {
			h.spaces[t.ID] = h.m.Epoch
			if was.Epoch == h.m.Epoch {
				h.spaces[t.ID]++ // earlier maps of this epoch lack the change
			}
		}
		if old.Capacity, old.Used = t.Capacity, t.Used; old != *t {
			h.items[t.ID] = h.m.Epoch
		}
	}
	for i := range was.Targets {
		if id := was.Targets[i].ID; h.m.Target(id) == nil {
			delete(h.spaces, id)
			h.drop(id)
		}
	}
}

func (h *MapHistory) drop(id rfs.UUID) {
	delete(h.items, id)
	h.gone = append(h.gone, departure{id, h.m.Epoch})
}

// Difference returns the difference between the map of an earlier epoch and the newest one. It returns nil if the
// history does not go back to that epoch. Callers that ask for the same difference share its bytes.
func (h *MapHistory) Difference(from rfs.Epoch) []byte {
	if from < h.from || from > h.m.Epoch {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if b := h.made[from]; b != nil {
		return b
	}
	if len(h.made) == 0 || len(h.made) >= maxMade {
		h.made, h.sum = map[rfs.Epoch][]byte{}, sumOf(h.m)
	}
	b := h.encode(from)
	h.made[from] = b
	return b
}

func (h *MapHistory) encode(from rfs.Epoch) []byte {
	m, e := h.m, NewEncoder(4<<10)
	e.num(uint64(from))
	e.num(uint64(m.Epoch))
	e.num(uint64(max(m.Version, placement.Version1)))
	e.settings(m)
	gone := slices.DeleteFunc(slices.Clone(h.gone), func(x departure) bool { return x.at <= from })
	e.num(uint64(len(gone)))
	for _, x := range gone {
		e = append(e, x.id[:]...)
	}
	e.changed(len(m.Nodes), func(i int) bool { return h.items[m.Nodes[i].ID] > from }, func(i int) {
		e.node(&m.Nodes[i])
		e.num(uint64(m.Nodes[i].Maintenance))
	})
	e.changed(len(m.Targets), func(i int) bool { return h.items[m.Targets[i].ID] > from }, func(i int) {
		e.target(&m.Targets[i])
		e.num(uint64(m.Targets[i].DownSince))
	})
	e.changed(len(m.Targets), func(i int) bool { id := m.Targets[i].ID; return h.spaces[id] > from && h.items[id] <= from }, func(i int) {
		e.num(uint64(m.Targets[i].Capacity))
		e.num(uint64(m.Targets[i].Used))
	})
	numbers := numbersOf(m)
	e.num(uint64(len(m.Pools)))
	for i := range m.Pools {
		p := &m.Pools[i]
		if h.pools[i] > from {
			e.U8(0)
			e.pool(p, numbers)
			continue
		}
		e.U8(1)
		e.changed(len(p.Slots), func(j int) bool { return h.slots[i][j].changed > from }, func(j int) {
			s := &p.Slots[j]
			if h.slots[i][j].moved > from {
				e.U8(0)
				e.slot(s, numbers)
				return
			}
			e.U8(1)
			e.epochs(s)
			e.shards(s.Syncing, len(s.Members))
			e.spans(s)
		})
	}
	e.holders(m, func(i, j int) bool { return h.slots[i][j].changed > from })
	e.U32(h.sum)
	e.removals(m.Removals)
	if h.keys > from {
		e.revokedKeys(m)
	}
	return e
}

// changed encodes the changed items of a list of n. Each is preceded by its distance from the previous changed item.
func (e *Encoder) changed(n int, has func(i int) bool, item func(i int)) {
	var at []int
	for i := range n {
		if has(i) {
			at = append(at, i)
		}
	}
	e.num(uint64(len(at)))
	last := 0
	for _, i := range at {
		e.num(uint64(i - last))
		item(i)
		last = i
	}
}

// sumOf returns the checksum at the end of a difference. For slots it covers only the epochs, because every change
// gives a slot a new epoch.
func sumOf(m *placement.Map) uint32 {
	e := make(Encoder, 0, 64<<10)
	for i := range m.Nodes {
		e.node(&m.Nodes[i])
		e.I64(m.Nodes[i].Maintenance)
	}
	for i := range m.Targets {
		e.target(&m.Targets[i])
		e.I64(m.Targets[i].DownSince)
	}
	for i := range m.Pools {
		for j := range m.Pools[i].Slots {
			e.U32(uint32(m.Pools[i].Slots[j].Epoch))
		}
	}
	return Checksum(e)
}

// Advance applies a difference to m and returns the new map. It fails if the difference is not based on m.
func Advance(m *placement.Map, difference []byte) (*placement.Map, error) {
	d, next := NewDecoder(difference), *m
	d.Check(d.epoch() == m.Epoch)
	next.Epoch, next.Version = d.epoch(), placement.Version(d.num(1<<32))
	if !d.bad && next.Version > placement.Newest {
		return nil, attr.TooOld(next.Version, placement.Newest)
	}
	d.settings(&next)
	gone := map[rfs.UUID]bool{}
	for range d.count(len(rfs.UUID{})) {
		gone[d.uuid()] = true
	}
	if len(gone) > 0 {
		next.Nodes = slices.DeleteFunc(slices.Clone(m.Nodes), func(n placement.Node) bool { return gone[n.ID] })
		next.Targets = slices.DeleteFunc(slices.Clone(m.Targets), func(t placement.Target) bool { return gone[t.ID] })
	}
	next.Nodes = advance(d, next.Nodes, func(n *placement.Node) {
		d.node(n)
		n.Maintenance = int64(d.num(1 << 63))
	})
	next.Targets = advance(d, next.Targets, func(t *placement.Target) {
		d.target(t)
		t.DownSince = int64(d.num(1 << 63))
	})
	next.Targets = advance(d, next.Targets, func(t *placement.Target) { t.Capacity, t.Used = int64(d.num(1<<63)), int64(d.num(1<<63)) })
	next.Pools = make([]placement.Pool, d.count(1))
	for i := range next.Pools {
		if d.U8() == 0 {
			d.pool(&next.Pools[i], next.Targets)
		} else if d.Check(i < len(m.Pools)); !d.bad {
			next.Pools[i] = m.Pools[i]
			d.slots(&next.Pools[i], next.Targets)
		}
	}
	d.holders(&next)
	sum := d.U32()
	d.removals(&next)
	d.revokedKeys(&next)
	d.Rest() // fields of a later version
	if err := d.End("difference of the cluster map"); err != nil {
		return nil, err
	}
	if sumOf(&next) != sum {
		return nil, fmt.Errorf("%w: the difference does not fit the cluster map of epoch %d", ErrValue, m.Epoch)
	}
	next.Index()
	return &next, nil
}

// advance reads the items of a list that have changed, and returns the new list.
func advance[T any](d *Decoder, list []T, read func(*T)) []T {
	n := d.count(2)
	if n > 0 {
		list = slices.Clone(list)
	}
	at := 0
	for range n {
		if at += int(d.num(uint64(len(list)-at) + 1)); at == len(list) {
			list = append(list, *new(T))
		}
		if read(&list[at]); d.bad {
			break
		}
	}
	return list
}

// slots reads the slots of a pool that have changed.
func (d *Decoder) slots(p *placement.Pool, targets []placement.Target) {
	n := d.count(6)
	if n == 0 {
		return
	}
	p.Slots = slices.Clone(p.Slots)
	for at := 0; n > 0; n-- {
		if at += int(d.num(uint64(len(p.Slots) - at))); d.bad {
			return
		}
		s := &p.Slots[at]
		if d.U8() == 0 {
			d.slot(s, s.ID, make([]rfs.TargetID, p.Scheme.Width()), targets)
			continue
		}
		d.epochs(s)
		s.Syncing, s.Stale, s.Forfeited = d.shards(len(s.Members)), rfs.ShardSet{}, false
		s.Forfeiting, s.ForfeitedAt, s.Recovered = false, 0, false
		d.spans(s)
	}
}
