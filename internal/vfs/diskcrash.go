package vfs

import (
	"maps"
	"math/rand/v2"
	"slices"
)

// Crash sets how much of the unflushed changes a crash keeps.
type Crash struct {
	// Keep is the chance, in percent, that a sector or size written since the last flush
	// survives. It then has the value of one of the writes since that flush. Changes of the
	// names in a directory survive with the same chance each, if all those before them do.
	Keep int
	// Tear is the chance, in percent, that a sector that survives has the new bytes only
	// up to some point.
	Tear int
}

// CrashClone returns a copy of the disk as it might be after a crash at this moment and a reboot. The outcome is drawn
// from rng, which may be nil if Keep is 0. The original disk is not affected.
func (d *Disk) CrashClone(c Crash, rng *rand.Rand) *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	clone := NewDisk(d.capacity)
	clone.boot = d.boot + "+1"
	clone.root = (&crash{c, rng, map[*node]*node{}}).node(d.root)
	clone.used = clone.root.sectors(map[*node]bool{}) * SectorSize
	return clone
}

type crash struct {
	Crash
	rng  *rand.Rand
	done map[*node]*node // a file may have two names
}

func (c *crash) keeps() bool { return c.Keep > 0 && c.rng.IntN(100) < c.Keep }

func (c *crash) node(n *node) *node {
	if m := c.done[n]; m != nil {
		return m
	}
	m, fill := newFile(), c.bytes
	if n.dir {
		m, fill = newDir(), c.names
	}
	c.done[n], m.mod = m, n.mod
	fill(n, m)
	return m
}

func (c *crash) names(n, m *node) {
	names := maps.Clone(n.durableNames)
	for _, change := range n.journal {
		if !c.keeps() {
			break
		}
		change.apply(names)
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		m.names[name] = c.node(names[name])
	}
	m.durableNames = maps.Clone(m.names)
}

func (c *crash) bytes(n, m *node) {
	m.size, m.bad = n.durableSize, maps.Clone(n.bad)
	if len(n.pendingSizes) > 0 && c.keeps() {
		m.size = n.pendingSizes[c.rng.IntN(len(n.pendingSizes))]
	}
	maps.Copy(m.now, n.durable)
	for _, i := range slices.Sorted(maps.Keys(n.pending)) {
		writes := n.pending[i]
		if !c.keeps() {
			continue
		}
		s := writes[c.rng.IntN(len(writes))]
		if c.rng.IntN(100) < c.Tear {
			torn := *orZero(n.durable[i])
			copy(torn[:c.rng.IntN(SectorSize)], s[:])
			s = &torn
		}
		m.now[i] = s
	}
	maps.DeleteFunc(m.now, func(i int64, _ sector) bool { return i*SectorSize >= m.size })
	m.trimTail()
	m.durable, m.durableSize = maps.Clone(m.now), m.size
}

// Fork returns a copy of the disk as it would be after the process was killed. The copy has all written bytes, flushed
// or not, and the same boot ID. The original disk is not affected.
func (d *Disk) Fork() *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := NewDisk(d.capacity)
	f.boot, f.used = d.boot, d.used
	f.root = d.root.fork(map[*node]*node{nil: nil})
	return f
}

func (n *node) fork(done map[*node]*node) *node {
	if m, ok := done[n]; ok {
		return m
	}
	m := new(*n)
	done[n] = m
	m.now, m.durable, m.pending, m.forgotten = maps.Clone(n.now), maps.Clone(n.durable), maps.Clone(n.pending), maps.Clone(n.forgotten)
	for i, writes := range m.pending {
		m.pending[i] = slices.Clip(writes)
	}
	m.pendingSizes, m.bad = slices.Clip(n.pendingSizes), maps.Clone(n.bad)
	m.names, m.durableNames, m.journal = maps.Clone(n.names), maps.Clone(n.durableNames), slices.Clone(n.journal)
	for name, c := range m.names {
		m.names[name] = c.fork(done)
	}
	for name, c := range m.durableNames {
		m.durableNames[name] = c.fork(done)
	}
	for i := range m.journal {
		m.journal[i].n = m.journal[i].n.fork(done)
	}
	return m
}

func (n *node) sectors(seen map[*node]bool) (sum int64) {
	if seen[n] {
		return 0
	}
	seen[n] = true
	for _, c := range n.names {
		sum += c.sectors(seen)
	}
	return sum + int64(len(n.now))
}
