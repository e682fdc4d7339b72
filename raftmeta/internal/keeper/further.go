package keeper

import (
	"math"
	"slices"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Each Raft group has a keeper for its own files. Only the first group's watches the targets, and changes the map. The
// others hear from that group what the heartbeats have told it.

func (t *term) isFirst() bool { return t.CatchUp == nil }

// newestMap returns the cluster map as it is now. A chore needs that where it concludes from the map that no target was
// left out. If the leadership ends meanwhile the map may be old, but the chore's calls and commands then fail.
func (t *term) newestMap() *placement.Map {
	if !t.isFirst() {
		t.CatchUp(t.ctx)
	}
	return t.State.Map()
}

// A touch is a period in which a further group has heard from the first one, and all groups above its directories were
// up. At other times no path leads to its files, and it does not hear of changed rules.
type touch struct{ began, last time.Time }

// touchGap is the longest silence of the first group within a touch. An election is shorter.
const touchGap = 5 * time.Second

// isInTouch reports whether the present touch has lasted for some time. The first group is always in touch.
func (t *term) isInTouch(least time.Duration) bool {
	x := t.touch.Load()
	return t.isFirst() || x != nil && time.Since(x.last) <= touchGap && time.Since(x.began) >= least
}

func (t *term) noteTouch(absent []uint32) {
	next := &touch{time.Now(), time.Now()}
	if slices.ContainsFunc(absent, t.State.LiesBelow) {
		next = nil
	} else if t.isInTouch(0) {
		next.began = t.touch.Load().began
	}
	t.touch.Store(next)
}

// Hearsay is what the first group passes on from the heartbeats.
type Hearsay struct {
	// FencedBelow says that all targets that are up refuse the sessions whose ends have lower numbers.
	FencedBelow uint32
	Clock       uint64 // the highest in a tag that they have stored
	Starved     uint64 // rises when a write waits for space
	Freeing     bool   // the trash of some group will give space back
	Spaces      []*metapb.TargetReport
	Absent      []uint32 // the further groups that have not reported lately
}

// Hearsay returns what the first group's keeper knows, if asked for with the space of each target.
func (k *Keeper) Hearsay(spaces bool) Hearsay {
	h := Hearsay{FencedBelow: math.MaxUint32, Starved: k.Trash.starvings.Load()}
	h.Freeing = k.Trash.anyFreeing()
	m, ts := k.term.State.Map(), k.Targets
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for i := range m.Targets {
		t := &m.Targets[i]
		if t.State == placement.Up {
			h.FencedBelow = min(h.FencedBelow, ts.fences[t.ID])
		}
		if p := ts.pulses[t.ID]; spaces && p.Capacity > 0 {
			h.Spaces = append(h.Spaces, &metapb.TargetReport{Target: t.ID[:], Capacity: p.Capacity, Used: p.Used})
		}
	}
	h.Clock = k.Sizes.stored.Get() // after the fences, so that it covers the tags of their sessions
	return h
}

// Hear gives a further group's keeper what the first one knows.
func (k *Keeper) Hear(h Hearsay) {
	k.term.noteTouch(h.Absent)
	k.Trash.SetOthersFreeing(h.Freeing)
	k.Sizes.stored.Raise(h.Clock)
	for _, t := range h.Spaces {
		k.Targets.Heard(attr.UUIDFrom(t.GetTarget()), t.GetCapacity(), t.GetUsed())
	}
	isRecent := k.Trash.knowsSpace() // otherwise the writes may have waited long ago
	if len(h.Spaces) > 0 {
		k.Trash.heard.Store(new(time.Now()))
	}
	if k.Trash.starvings.Swap(h.Starved) != h.Starved && h.Starved != 0 && isRecent {
		k.Trash.starved.Store(true)
		k.Wake()
	}
}
