package state

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
)

// A recovery is a file whose writer has died. The leader asks the targets for its size (keeper/sizes.go).
type recovery struct {
	layout rfs.Layout
	// accounts are those in which the writer has reserved its bytes. They are stored since version 8, and else zero.
	accounts attr.Accounts
	// isCut says that a client has truncated the file since, so the size on the targets no longer counts.
	isCut bool
}

// anyAccount counts the recoveries whose accounts are not known.
const anyAccount rfs.InodeID = 0

// count adds n to the counts of the recovery's accounts.
func (x recovery) count(counts map[rfs.InodeID]int, n int) {
	for i, id := range x.accounts {
		if id != anyAccount || i == 0 && x.accounts == (attr.Accounts{}) {
			if counts[id] += n; counts[id] == 0 {
				delete(counts, id)
			}
		}
	}
}

func (g *grants) loadRecover(k, v []byte) error {
	d := codec.BareDecoder(v)
	x := recovery{layout: d.Layout()}
	if d.More() {
		for i := range x.accounts {
			x.accounts[i] = rfs.InodeID(d.U64())
		}
	}
	x.isCut = d.More() && d.U8() != 0
	g.recover[inoAt(k)] = x
	x.count(g.recoveries, 1)
	return d.End("file to recover")
}

func (g *grants) addRecover(t *Tx, n *Inode) {
	if n.Holes > 0 { // the dead session may have written into them
		n.Holes = 0
		t.putNode(n)
	}
	// Opens do not wait for a slow recovery, and the next writer's report must not vouch for the unsent bytes.
	if n.Filled.Unsure > 0 && n.Place.Pack == 0 && g.cluster.has(placement.Version9) {
		if n.Filled.Doubt = true; n.Filled.End < n.Size { // as in Attr.Recover: synced bytes may follow
			n.Filled.DropUnsure()
		}
		t.putNode(n)
	}
	x := recovery{layout: n.Layout}
	if g.cluster.has(placement.Version8) {
		x.accounts = n.Accounts()
	}
	if old, ok := g.recover[n.Inode]; ok {
		old.count(g.recoveries, -1)
	}
	x.count(g.recoveries, 1)
	g.putRecover(t, n.Inode, x)
	t.effects.Queued = true
}

// cutRecover notes the truncation of a file, if its size is being recovered.
func (g *grants) cutRecover(t *Tx, ino rfs.InodeID) {
	if x, ok := g.recover[ino]; ok && g.cluster.has(placement.Version9) {
		x.isCut = true
		g.putRecover(t, ino, x)
	}
}

func (g *grants) putRecover(t *Tx, ino rfs.InodeID, x recovery) {
	var e codec.Encoder
	if e.Layout(x.layout); g.cluster.has(placement.Version8) {
		for _, id := range x.accounts {
			e.U64(uint64(id))
		}
	}
	if x.isCut {
		e.U8(1)
	}
	g.recover[ino] = x
	t.set(keyOf(t.half, kRecover).ino(ino), e)
}

// dropRecover ends the recovery of a file. It wakes the opens of the file, and the commands that wait for the spare
// bytes of dead sessions.
func (g *grants) dropRecover(t *Tx, ino rfs.InodeID) {
	x, ok := g.recover[ino]
	if !ok {
		return
	}
	delete(g.recover, ino)
	x.count(g.recoveries, -1)
	t.del(keyOf(t.half, kRecover).ino(ino))
	t.effects.Opens = append(t.effects.Opens, ino)
	for _, id := range x.accounts {
		if id != anyAccount && g.recoveries[id] == 0 {
			t.effects.Opens = append(t.effects.Opens, attr.SpareBytes(id))
		}
	}
}

// recoversIn reports whether the size of a file in an account may still have to be recovered. It ignores leftovers.
func (g *grants) recoversIn(account rfs.InodeID) bool {
	return g.recoveries[account]+g.recoveries[anyAccount] > 0
}

// Recovers reports whether the size of a file is still to be recovered.
func (g *grants) Recovers(ino rfs.InodeID) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.recovers(ino)
}

// recovers reports whether the size of a file is still to be recovered because a writer died.
func (g *grants) recovers(ino rfs.InodeID) bool {
	if _, ok := g.recover[ino]; ok || len(g.sessions.leftovers) == 0 {
		return ok
	}
	for o, l := range usersAmong(g.opens[ino], g.sessions.leftovers) {
		if l.died && o.writers > 0 {
			return true
		}
	}
	return false
}

// Unrecovered returns the layouts of the files whose writers died, and whose sizes are still to be recovered.
func (g *grants) Unrecovered() map[rfs.InodeID]rfs.Layout {
	g.mu.RLock()
	defer g.mu.RUnlock()
	layouts := make(map[rfs.InodeID]rfs.Layout, len(g.recover))
	for ino, x := range g.recover {
		layouts[ino] = x.layout
	}
	return layouts
}
