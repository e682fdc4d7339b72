package tenure

import (
	"cmp"
	"fmt"
	"maps"
	"time"

	"rfs"
	"rfs/placement"
)

// A Judge answers proofs for one term of the metadata leader. It is not safe for concurrent use.
type Judge struct {
	lease  time.Duration
	seen   func(rfs.TargetID) time.Time
	marks  map[rfs.TargetID]Mark
	grants map[rfs.TargetID]grant
}

// A grant reserves a target, its node and its address between a claim and the first heartbeat, for a lease at most.
type grant struct {
	Place
	old bool
	at  time.Time
}

// NewJudge returns a Judge that begins with the stored marks. seen returns when a target's lease was last renewed.
func NewJudge(stored map[rfs.TargetID]Mark, lease time.Duration, seen func(rfs.TargetID) time.Time) *Judge {
	return &Judge{lease: lease, seen: seen, marks: maps.Collect(maps.All(stored)), grants: map[rfs.TargetID]grant{}}
}

// Mark returns how far a target has come.
func (j *Judge) Mark(id rfs.TargetID) Mark { return j.marks[id] }

// Hear judges a report of a target. A report that does not count must have no effect: it neither renews the target's
// lease, nor declares the target down.
func (j *Judge) Hear(m *placement.Map, now time.Time, id rfs.TargetID, p Proof, failed bool) (v Verdict, counts bool) {
	maps.DeleteFunc(j.grants, func(_ rfs.TargetID, g grant) bool { return now.Sub(g.at) > j.lease })
	h := hearing{Judge: j, m: m, now: now, id: id, p: p, mapped: p.Place}
	if n := m.NodeOf(id); n != nil {
		h.mapped = Place{n.ID, n.Addr, m.Target(id).Name}
	}
	switch {
	case failed:
		return v, h.mapped == p.Place || h.mapped.resembles(p.Place) && !h.runs(id)
	case p.Claim:
		return h.claim(), false
	case !h.holds():
		return Verdict{Standing: Unproven}, false
	}
	j.marks[id] = Mark{p.Number, p.Sent}
	delete(j.grants, id)
	return v, true
}

// A hearing is the judgement of one proof.
type hearing struct {
	*Judge
	m      *placement.Map
	now    time.Time
	id     rfs.TargetID
	p      Proof
	mapped Place // where the map has the target; the proof's own place for a new target
}

// holds reports whether a heartbeat comes from the process that has the target's tenure.
func (h *hearing) holds() bool {
	if g, ok := h.grants[h.id]; ok && g.Place != h.p.Place || h.mapped != h.p.Place || h.p.Void {
		return false
	}
	mark := h.marks[h.id]
	return h.p.Number > mark.Number || h.p.reached(mark)
}

func (h *hearing) claim() Verdict {
	standing := h.standing()
	why := cmp.Or(h.targetTaken(), h.nodeTaken(), h.addressTaken(), h.reserved())
	if why == "" && standing == Old {
		why = h.tooOld()
	}
	if why != "" {
		return Verdict{Refusal: why}
	}
	h.grants[h.id] = grant{h.p.Place, standing == Old, h.now}
	return Verdict{Standing: standing, Last: h.marks[h.id].Number}
}

func (h *hearing) standing() Standing {
	switch mark := h.marks[h.id]; {
	case h.p.before(mark), h.isBlank() && mark.Number > 0 && h.m.Has(withHolders):
		return Old
	case h.p.Void:
		return Unproven
	case h.p.Exact && h.p.reached(mark):
		return Current
	case mark == Mark{} && h.mapped == h.p.Place: // only its node can tell an old copy: chunkstore.Options.Opens
		return Current
	}
	return Unproven
}

// isBlank reports whether the target has no record. An admin has removed it, a new index may lack flushed
// versions, or the target is new.
func (h *hearing) isBlank() bool { return h.p.Record == Record{} }

// runs reports whether a target of the map may still be served there. It serves for half a lease after a heartbeat.
// Against another address it keeps its place until it is down, so that a short silence does not cost it that.
func (h *hearing) runs(id rfs.TargetID) bool {
	return h.now.Sub(h.seen(id)) < h.lease/2 || h.m.IsUp(id) && h.m.NodeOf(id).Addr.Address != h.p.Addr.Address
}

// targetsOf reports whether a node has targets, and whether one of them runs.
func (h *hearing) targetsOf(node rfs.NodeID) (has, running bool) {
	for i := range h.m.Targets {
		if t := &h.m.Targets[i]; t.Node == node {
			has, running = true, running || h.runs(t.ID)
		}
	}
	return has, running
}

func (h *hearing) targetTaken() string {
	if h.mapped == h.p.Place || !h.runs(h.id) {
		return ""
	}
	return fmt.Sprintf("target %v is running as %q at %s, so this directory is a copy: "+
		"take it out of rfsd.toml, and restart rfsd", h.id, h.mapped.Name, h.mapped.Addr.Address)
}

// nodeTaken lets a node change its address only when it has stopped, and brings one of its targets along.
func (h *hearing) nodeTaken() string {
	n := h.m.Node(h.p.Node)
	if n == nil || n.Addr == h.p.Addr {
		return ""
	}
	const remedy = "a server made from a system image needs an empty node.state_dir, " +
		"and no two daemons may share one: give this daemon a new node.state_dir, and restart it"
	t := h.m.Target(h.id)
	switch has, running := h.targetsOf(n.ID); {
	case running:
		return fmt.Sprintf("another daemon is running as node %v, at %s: %s", n.ID, n.Addr.Address, remedy)
	case has && n.Addr.Address != h.p.Addr.Address && (t == nil || t.Node != n.ID):
		return fmt.Sprintf("node %v is at %s, and this daemon has its id but none of its targets: %s",
			n.ID, n.Addr.Address, remedy)
	}
	return ""
}

// addressTaken keeps a node from moving to the address of a running one. A node may always return to its own.
func (h *hearing) addressTaken() string {
	at := h.p.Addr.Address
	if own := h.m.Node(h.p.Node); own != nil && own.Addr.Address == at {
		return ""
	}
	for i := range h.m.Nodes {
		if n := &h.m.Nodes[i]; n.Addr.Address == at {
			if _, running := h.targetsOf(n.ID); running {
				return fmt.Sprintf("node %v is running at %s, which this daemon advertises too: "+
					"give each daemon a node.advertise of its own, and restart it", n.ID, at)
			}
		}
	}
	return ""
}

// reserved decides between daemons that start at the same time, and that the map does not show yet.
func (h *hearing) reserved() string {
	for id, g := range h.grants {
		other := g.Node != h.p.Node || g.Addr != h.p.Addr
		if id == h.id && g.Place != h.p.Place || other && (g.Node == h.p.Node || g.Addr.Address == h.p.Addr.Address) {
			return fmt.Sprintf("a daemon at %s is starting with the same target, node id or address: "+
				"stop one of the two", g.Addr.Address)
		}
	}
	return ""
}

// tooOld refuses an old copy, unless it has replaced the original, and the others can bring it up to date. A member
// that answers without a version helps to give that version up, although the original may still have it.
//
// If the others cannot, the admin has to declare the target lost. It returns once its slots await nobody, because only
// then have they been forfeited, which makes the loss loud.
func (h *hearing) tooOld() string {
	remedy := "if the original is gone for good, remove the file \"" + FileName + "\" from this directory"
	if !h.mapped.resembles(h.p.Place) && !h.isBlank() {
		return fmt.Sprintf("this directory is an old copy of target %v, which last ran as %q at %s: start that one; %s",
			h.id, h.mapped.Name, h.mapped.Addr.Address, remedy)
	}
	if remedy += ", which may lose the writes since the copy"; h.m.Has(withLostTargets) {
		remedy = "if neither is possible, give it up with `rfs target lost`, after which it returns by itself"
	}
	t := h.m.Target(h.id)
	for i := range h.m.Pools {
		p := &h.m.Pools[i]
		for j := range p.Slots {
			s := &p.Slots[j]
			if s.Index(h.id) >= 0 && h.wholeOthers(s) < int(p.Scheme.K) && (!t.Lost || h.m.Awaited(p, s) != nil) {
				return fmt.Sprintf("this directory is an old copy of target %v or has lost files, and too few targets of "+
					"pool %s are current to bring it up to date: start them, or put the original back; %s", h.id, p.Name, remedy)
			}
		}
	}
	return ""
}

func (h *hearing) wholeOthers(s *placement.Slot) (n int) {
	for i, id := range s.Members {
		if id != h.id && h.m.Whole(s, i) && !h.grants[id].old {
			n++
		}
	}
	return n
}
