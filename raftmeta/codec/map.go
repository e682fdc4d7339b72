package codec

import (
	"math"
	"slices"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The cluster map is encoded once for each change. The same bytes are the value in the state and the answer to
// clients.

// Flags in the low bits of an encoded slot position. The target's number is stored above them.
const (
	posSyncing = 1 << iota
	posMoves   // followed by the number of the target to which the position moves
	posShift   = iota
)

// EncodeMap returns the bytes of a cluster map.
func EncodeMap(m *placement.Map) []byte {
	size := 4<<10 + 128*(len(m.Nodes)+len(m.Targets))
	for i := range m.Pools {
		size += len(m.Pools[i].Slots) * (8 + 3*m.Pools[i].Scheme.Width())
	}
	e := NewEncoder(size)
	e = append(e, m.ClusterID[:]...)
	e.num(uint64(m.Epoch))
	e.num(uint64(len(m.Nodes)))
	for i := range m.Nodes {
		e.node(&m.Nodes[i])
	}
	e.num(uint64(len(m.Targets)))
	for i := range m.Targets {
		e.target(&m.Targets[i])
	}
	numbers := numbersOf(m)
	e.num(uint64(len(m.Pools)))
	for i := range m.Pools {
		e.pool(&m.Pools[i], numbers)
	}
	if m.Has(withVersionAndTimes) { // release 0.1 can read a map without it
		e.num(uint64(m.Version))
		e.times(len(m.Targets), func(i int) int64 { return m.Targets[i].DownSince })
		e.times(len(m.Nodes), func(i int) int64 { return m.Nodes[i].Maintenance })
	}
	e.settings(m)
	e.holders(m, func(int, int) bool { return true })
	e.removals(m.Removals)
	e.revokedKeys(m)
	return e
}

// removalsMark begins the optional placement.Removals of a map or a difference.
const removalsMark = 'R'

func (e *Encoder) removals(r placement.Removals) {
	if r != (placement.Removals{}) {
		e.U8(removalsMark)
		e.U16(uint16(r.Closed))
		e.num(uint64(r.ClosedAt))
		e.U16(uint16(r.Highest))
		e.num(uint64(r.LastForfeit))
		e.U64(r.Losses)
	}
}

// revokedMark begins the optional Map.RevokedKeys of a map or a difference.
const revokedMark = 'K'

func (e *Encoder) revokedKeys(m *placement.Map) {
	if len(m.RevokedKeys) > 0 {
		e.U8(revokedMark)
		e.num(uint64(len(m.RevokedKeys)))
		for _, name := range m.RevokedKeys {
			e.str(name)
		}
	}
}

// holders appends Stale and Forfeited of the slots for which sent is true. They follow the version, so that an older
// release can still tell that it is too old.
func (e *Encoder) holders(m *placement.Map, sent func(pool, slot int) bool) {
	for i := 0; i < len(m.Pools) && m.Has(withHolders); i++ {
		slots := m.Pools[i].Slots
		isSet := func(j int) bool { return sent(i, j) && (!slots[j].Stale.IsEmpty() || holderFlags(&slots[j]) != 0) }
		e.changed(len(slots), isSet, func(j int) {
			e.shards(slots[j].Stale, len(slots[j].Members))
			if e.U8(holderFlags(&slots[j])); slots[j].ForfeitedAt != 0 {
				e.U32(uint32(slots[j].ForfeitedAt))
			}
		})
	}
}

func holderFlags(s *placement.Slot) uint8 {
	return Bit(s.Forfeited) | Bit(s.Forfeiting)<<1 | Bit(s.ForfeitedAt != 0)<<2 | Bit(s.Recovered)<<3
}

// settings appends what the admin has set for the whole cluster.
func (e *Encoder) settings(m *placement.Map) {
	if m.Has(withSettings) {
		e.num(uint64(m.RebuildWithin))
	}
}

func (e *Encoder) node(n *placement.Node) {
	*e = append(*e, n.ID[:]...)
	for _, s := range [...]string{n.Name, n.Domain, n.Addr.Network, n.Addr.Address, n.Addr.Local, n.Addr.HostID} {
		e.str(s)
	}
}

func (e *Encoder) target(t *placement.Target) {
	*e = append(append(*e, t.ID[:]...), t.Node[:]...)
	e.str(t.Name)
	e.I64(t.Capacity)
	e.I64(t.Used)
	e.U64(math.Float64bits(t.Weight))
	e.U8(uint8(t.State) | Bit(t.Draining)<<1 | Bit(t.Lost)<<2)
	e.num(uint64(t.Since))
}

// numbersOf returns the numbers by which slots name the targets of the map.
func numbersOf(m *placement.Map) *placement.Numbers {
	return placement.NewNumbers(len(m.Targets), func(i int) rfs.UUID { return m.Targets[i].ID })
}

func (e *Encoder) pool(p *placement.Pool, numbers *placement.Numbers) {
	e.U16(uint16(p.ID))
	e.U8(p.Scheme.K)
	e.U8(p.Scheme.M)
	e.U32(p.Unit)
	e.U32(p.Cell)
	e.str(p.Name)
	e.num(uint64(len(p.Slots)))
	for i := range p.Slots {
		e.slot(&p.Slots[i], numbers)
	}
}

// times encodes the non-zero values among n timestamps, each with its index.
func (e *Encoder) times(n int, at func(i int) int64) {
	var set []int
	for i := range n {
		if at(i) != 0 {
			set = append(set, i)
		}
	}
	e.num(uint64(len(set)))
	for _, i := range set {
		e.num(uint64(i))
		e.I64(at(i))
	}
}

func (e *Encoder) slot(s *placement.Slot, numbers *placement.Numbers) {
	e.epochs(s)
	for i, t := range s.Members {
		in := s.IncomingAt(i)
		flags := Bit(s.Syncing.Has(uint8(i))) | Bit(!in.IsZero())<<1
		e.num(uint64(max(numbers.Of(t), 0))<<posShift | uint64(flags))
		if !in.IsZero() {
			e.num(uint64(max(numbers.Of(in), 0)))
		}
	}
	e.spans(s)
}

func (e *Encoder) epochs(s *placement.Slot) {
	e.num(uint64(s.Epoch))
	e.num(uint64(s.Lost.End))
	if s.Lost.End > 0 {
		e.num(uint64(s.Lost.First))
	}
}

func (e *Encoder) spans(s *placement.Slot) {
	e.num(uint64(len(s.Past)))
	for i := range s.Past {
		x := &s.Past[i]
		e.num(uint64(x.First))
		e.shards(x.Behind, len(s.Members))
		e.shards(x.Incoming, len(s.Members))
	}
}

// shards appends a bit for each of the first n shards.
func (e *Encoder) shards(s rfs.ShardSet, n int) {
	for i := range (n + 7) / 8 {
		e.U8(uint8(s[i/8] >> (i % 8 * 8)))
	}
}

// DecodeMap reads a cluster map. It ignores fields of later releases with the same version.
func DecodeMap(b []byte) (*placement.Map, error) {
	d, m := NewDecoder(b), new(placement.Map)
	m.ClusterID, m.Epoch = d.uuid(), d.epoch()
	m.Nodes = make([]placement.Node, d.count(1))
	for i := range m.Nodes {
		d.node(&m.Nodes[i])
	}
	m.Targets = make([]placement.Target, d.count(1))
	for i := range m.Targets {
		d.target(&m.Targets[i])
	}
	m.Pools = make([]placement.Pool, d.count(1))
	for i := range m.Pools {
		d.pool(&m.Pools[i], m.Targets)
	}
	m.Version = placement.Version1
	if len(d.b) > 0 {
		m.Version = placement.Version(d.num(1 << 32))
	}
	if !d.bad && m.Version > placement.Newest {
		return nil, attr.TooOld(m.Version, placement.Newest)
	}
	if m.Has(withVersionAndTimes) {
		d.times(len(m.Targets), func(i int, at int64) { m.Targets[i].DownSince = at })
		d.times(len(m.Nodes), func(i int, at int64) { m.Nodes[i].Maintenance = at })
	}
	d.settings(m)
	d.holders(m)
	d.removals(m)
	d.revokedKeys(m)
	d.Rest() // fields of a later version
	if err := d.End("cluster map"); err != nil {
		return nil, err
	}
	m.Index()
	return m, nil
}

func (d *Decoder) settings(m *placement.Map) {
	if m.Has(withSettings) {
		m.RebuildWithin = time.Duration(d.num(1 << 63))
	}
}

func (d *Decoder) removals(m *placement.Map) {
	m.Removals = placement.Removals{}
	if r := &m.Removals; m.Has(withRemovals) && d.marked(removalsMark) {
		r.Closed, r.ClosedAt = rfs.PoolID(d.U16()), d.epoch()
		r.Highest, r.LastForfeit, r.Losses = rfs.PoolID(d.U16()), d.epoch(), d.U64()
		d.Check(r.Closed == 0 || m.Pool(r.Closed) != nil)
	}
}

func (d *Decoder) revokedKeys(m *placement.Map) {
	if m.Has(withRevokedKeys) && d.marked(revokedMark) {
		m.RevokedKeys = nil
		for range d.count(1) {
			m.RevokedKeys = append(m.RevokedKeys, d.str())
		}
		d.Check(slices.IsSorted(m.RevokedKeys))
	}
}

// marked reads the next byte only if it is mark, and reports whether it was.
func (d *Decoder) marked(mark uint8) bool { return len(d.b) > 0 && d.b[0] == mark && d.U8() == mark }

func (d *Decoder) holders(m *placement.Map) {
	for i := 0; i < len(m.Pools) && m.Has(withHolders) && !d.bad; i++ {
		m.Pools[i].Slots = advance(d, m.Pools[i].Slots, func(s *placement.Slot) {
			d.Check(len(s.Members) > 0) // advance has not appended it
			s.Stale = d.shards(len(s.Members))
			flags := d.U8()
			s.Forfeited, s.Forfeiting, s.Recovered = flags&1 != 0, flags&2 != 0, flags&8 != 0
			if s.ForfeitedAt = rfs.Epoch(flags & 1); flags&4 != 0 { // a forfeit without an epoch counts as the first
				s.ForfeitedAt = rfs.Epoch(d.U32())
				d.Check(s.ForfeitedAt != 0)
			}
		})
	}
}

func (d *Decoder) node(n *placement.Node) {
	n.ID = d.uuid()
	for _, s := range [...]*string{&n.Name, &n.Domain, &n.Addr.Network, &n.Addr.Address, &n.Addr.Local, &n.Addr.HostID} {
		*s = d.str()
	}
}

func (d *Decoder) target(t *placement.Target) {
	t.ID, t.Node, t.Name = d.uuid(), d.uuid(), d.str()
	t.Capacity, t.Used, t.Weight = d.I64(), d.I64(), math.Float64frombits(d.U64())
	flags := d.U8()
	t.State, t.Draining, t.Lost, t.Since = placement.TargetState(flags&1), flags&2 != 0, flags&4 != 0, d.epoch()
}

// times reads what Encoder.times wrote.
func (d *Decoder) times(n int, set func(i int, at int64)) {
	for range d.count(9) {
		if i := d.num(uint64(n)); !d.bad {
			set(int(i), d.I64())
		}
	}
}

func (d *Decoder) pool(p *placement.Pool, targets []placement.Target) {
	p.ID, p.Scheme.K, p.Scheme.M = rfs.PoolID(d.U16()), d.U8(), d.U8()
	p.Unit, p.Cell, p.Name = d.U32(), d.U32(), d.str()
	if d.bad = d.bad || p.Scheme.Validate() != nil; d.bad {
		return
	}
	width := p.Scheme.Width()
	p.Slots = make([]placement.Slot, d.count(3+width))
	members := make([]rfs.TargetID, width*len(p.Slots)) // one allocation for all slots
	for i := range p.Slots {
		d.slot(&p.Slots[i], rfs.SlotID(i), members[:width:width], targets)
		members = members[width:]
	}
}

// slot reads a slot, whose members it stores in the given memory.
func (d *Decoder) slot(s *placement.Slot, id rfs.SlotID, members []rfs.TargetID, targets []placement.Target) {
	*s = placement.Slot{ID: id, Members: members}
	d.epochs(s)
	for j := range members {
		x := d.num(uint64(len(targets)) << posShift)
		if d.bad {
			return
		}
		members[j] = targets[x>>posShift].ID
		if x&posSyncing != 0 {
			s.Syncing.Add(uint8(j))
		}
		if x&posMoves != 0 {
			if s.Incoming == nil {
				s.Incoming = make([]rfs.TargetID, len(members))
			}
			s.Incoming[j] = targets[d.num(uint64(len(targets)))].ID
		}
	}
	d.spans(s)
}

func (d *Decoder) epochs(s *placement.Slot) {
	s.Epoch, s.Lost = d.epoch(), placement.Epochs{End: d.epoch()}
	if s.Lost.End > 0 {
		s.Lost.First = d.epoch()
	}
}

func (d *Decoder) spans(s *placement.Slot) {
	s.Past = nil
	for range d.count(3) {
		s.Past = append(s.Past, placement.Span{First: d.epoch(), Behind: d.shards(len(s.Members)), Incoming: d.shards(len(s.Members))})
	}
}

func (d *Decoder) shards(n int) (s rfs.ShardSet) {
	for i, b := range d.next((n + 7) / 8) {
		s[i/8] |= uint64(b) << (i % 8 * 8)
	}
	return s
}

// MapChunk is the maximum number of bytes of an encoded map in one answer.
const MapChunk = 1 << 20
