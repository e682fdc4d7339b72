package keeper

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/host"
	"rfs/internal/linkprobe"
	"rfs/internal/observe/lag"
	"rfs/placement"
)

// Laggards sets targets aside whose link or disk is so slow that the cluster is better off without them. They are then
// down, and may not register. The reports of clients raise the suspicion, and one of these confirms it:
//
//	link   the leader's own transfers to the node are slow, and the node moves much less than a peer's link could
//	disk   the target does little work, and the leader's probes of its disk are slow, unlike that of a peer
//	paths  several hosts get no answer from the node, although it does little work and passes both probes
//	peers  other servers cannot connect to the node (cuts.go)
//
// The work matters because the queues of a busy cluster gather at its narrowest part, however healthy that is.
//
// Each slot keeps a readable member more than it needs. A target returns at once when that ends, and otherwise when it
// has sat out its time, passes the probes, and is no longer missed (misses.go). A new leader knows nothing of this, and
// has to find it out again.
type Laggards struct {
	*term
	reach *Reach

	mu       sync.Mutex
	board    lag.Board
	examined map[rfs.NodeID]examination
	aside    map[rfs.TargetID]reason
}

// A reason says why a target is set aside.
type reason struct {
	text      string
	isNetwork bool // and not its disk or its daemon
}

// String returns "" for the zero value.
func (r reason) String() string {
	if r.text == "" {
		return ""
	}
	return lag.SetAside + ", because " + r.text
}

// An examination is what the leader last found out about a node.
type examination struct {
	why      string
	stalled  bool      // several hosts had waited long for it by then
	next     time.Time // of its targets that are up
	review   time.Time // of those that are set aside
	sitsOut  time.Duration
	returned time.Time
	falls    []time.Time // flaps.go
}

// sitOut plans the review of targets that are set aside now.
func (x *examination) sitOut(lease time.Duration) {
	if time.Since(x.returned) > longestBar*lease {
		x.sitsOut = 0
	}
	x.sitsOut = min(max(2*x.sitsOut, firstBar*lease), longestBar*lease)
	x.review = time.Now().Add(x.sitsOut)
}

const (
	nameAfter, examineAfter = 2 * lag.Round, 4 * lag.Round
	examineEvery            = 10 * time.Second
	// A target sits out firstBar leases. That doubles up to longestBar if it lags again so soon after its return.
	firstBar, longestBar = 10, 320
	badLink, badDisk     = "its node's link is slow, or loses long packets", "its disk is slow"
	badPaths             = "clients get no answer from its node, though the metadata service does"
	maxFindings          = 20
)

func newLaggards(t *term, r *Reach) *Laggards {
	return &Laggards{term: t, reach: r, examined: map[rfs.NodeID]examination{}, aside: map[rfs.TargetID]reason{}}
}

// Reported takes the encoded lag.Reports of a session, or with 0 of a storage daemon.
func (lg *Laggards) Reported(encoded []byte, by rfs.SessionID) {
	var reports []lag.Report
	m, from := lg.State.Map(), host.Of(lg.State.SessionName(by))
	if json.Unmarshal(encoded, &reports) != nil {
		return
	}
	lg.mu.Lock()
	defer lg.mu.Unlock()
	for _, r := range reports {
		switch t := m.Target(r.Target); {
		case t == nil || (from == "") == (r.Server == ""):
		case r.Missed:
			lg.reach.misses.add(t.Node, by)
		default:
			lg.board.Add(cmp.Or(from, r.Server), t.Node, r, time.Now())
		}
	}
}

// Findings returns the encoded lag.Findings for the status, or nil.
func (lg *Laggards) Findings() []byte {
	all := lg.findings(nameAfter)
	if len(all) == 0 {
		return nil
	}
	b, _ := json.Marshal(all) // it cannot fail
	return b
}

func (lg *Laggards) findings(lasted time.Duration) []lag.Finding {
	m, now := lg.State.Map(), time.Now()
	lg.mu.Lock()
	defer lg.mu.Unlock()
	all := lg.board.Findings(lasted, now, m.IsUp)
	all = all[:min(len(all), maxFindings)]
	for i := range all {
		f := &all[i]
		if x := lg.examined[f.Node]; now.Sub(x.next) < examineEvery {
			f.Why = x.why
		}
		if f.Node.IsZero() { // they may be thousands
			f.Targets = f.Targets[:min(len(f.Targets), maxFindings)]
		}
		f.Busy = slices.ContainsFunc(f.Targets, func(id rfs.TargetID) bool {
			return lg.reach.queues.wasOverloaded(id, now) || len(f.Hosts) >= lag.Several && lg.reach.queues.pace(id) >= leastPace
		})
	}
	return all
}

func (lg *Laggards) pass() rest {
	// One long wait counts as much as repeated reports, which a new leader has not heard.
	long := slices.DeleteFunc(lg.findings(lag.Round/2), func(f lag.Finding) bool { return f.Wait < examineAfter })
	lasting, judged := lg.findings(examineAfter), map[rfs.NodeID]bool{}
	for _, f := range slices.Concat(lasting, long) {
		if f.HoldsUpClients() && !judged[f.Node] && lg.isDue(&f) {
			judged[f.Node] = true
			lg.judge(&f)
		}
	}
	if slices.ContainsFunc(lasting, isCut) {
		lg.goAroundCuts() // with new findings, since judging takes time
	}
	lg.reach.misses.expire()
	m := lg.State.Map()
	for i := range m.Nodes {
		lg.review(m, m.Nodes[i].ID)
	}
	return rest{least: lag.Round / 2}
}

// isDue reports whether a node is to be examined. The last result no longer holds once several hosts are stalled.
func (lg *Laggards) isDue(f *lag.Finding) bool {
	x := lg.examinationOf(f.Node)
	return !time.Now().Before(x.next) || !x.stalled && !f.Busy && lg.isStalled(f.Node, time.Now().Add(-2*lag.Round))
}

// isStalled reports whether several hosts have reported a long wait for a node since a time.
func (lg *Laggards) isStalled(node rfs.NodeID, since time.Time) bool {
	m := lg.State.Map()
	lg.mu.Lock()
	defer lg.mu.Unlock()
	return lg.board.Stalled(node, since, m.IsUp) >= lag.Several
}

func (lg *Laggards) examinationOf(node rfs.NodeID) examination {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	return lg.examined[node]
}

// judge examines the node of a finding, and sets its sick targets aside if their slots can spare them.
func (lg *Laggards) judge(f *lag.Finding) {
	began := time.Now()
	stalled := lg.isStalled(f.Node, began.Add(-2*lag.Round))
	sick, why := lg.examine(lg.State.Map(), f)
	if len(sick) > 0 && !lg.reach.awaitHeartbeat(lg.ctx, sick[0]) {
		return // the lease decides about a dead one
	}
	lg.Log.Info("slow targets examined", "targets", f.Targets, "work", int(lg.reach.queues.pace(f.Targets...)), "found", why)
	lg.mu.Lock()
	x := lg.examined[f.Node]
	x.why, x.stalled = why, stalled
	x.next = began.Add(min(max(examineEvery, f.Lasted/2), 5*time.Minute)) // a lasting finding costs ever fewer probes
	lg.examined[f.Node] = x
	lg.mu.Unlock()
	if len(sick) > 0 {
		text := fmt.Sprintf("%s: %s waited %v for it", why, f.Hosts[0], f.Wait.Round(time.Millisecond))
		lg.setAside(f.Node, sick, reason{text, why != badDisk})
	}
}

// setAside takes targets of a node down, if their slots can spare them.
func (lg *Laggards) setAside(node rfs.NodeID, ids []rfs.TargetID, why reason) {
	allows := func(m *placement.Map) bool { return canSpare(m, ids...) }
	if !allows(lg.State.Map()) {
		return
	}
	lg.mu.Lock()
	x := lg.examined[node]
	x.sitOut(lg.TargetLease)
	lg.examined[node] = x
	for _, id := range ids {
		lg.aside[id] = why
	}
	lg.mu.Unlock()
	if lg.reach.targets.oust(lg.ctx, why.String(), allows, ids...) {
		return
	}
	lg.mu.Lock()
	defer lg.mu.Unlock()
	for _, id := range ids {
		lg.readmit(id, node)
	}
}

func (lg *Laggards) examine(m *placement.Map, f *lag.Finding) (sick []rfs.TargetID, why string) {
	queues, all := &lg.reach.queues, targetsOn(m, f.Node, m.IsUp)
	isWorking := func(id rfs.TargetID) bool { return queues.pace(id) >= leastPace }
	// A probe of the link could wait for the memory of an overloaded target.
	calm := slices.DeleteFunc(slices.Clone(all), func(id rfs.TargetID) bool {
		return isWorking(id) && queues.wasOverloaded(id, time.Now())
	})
	took, usual := lg.timeLinks(m, calm, slowLink)
	if usual > 0 && took >= lag.Factor*usual && 2*queues.pace(all...) < linkprobe.MiB/usual.Seconds() {
		return all, badLink
	}
	if f.Busy || f.Usual == 0 || took == linkprobe.Timeout {
		return nil, ""
	}
	sick = lg.slowDisks(m, slices.DeleteFunc(slices.Clone(f.Targets), isWorking), false)
	if len(sick) == 0 && took > 0 && took < slowLink && lg.isMissed(f, func() bool { return !slices.ContainsFunc(all, isWorking) }) {
		return all, badPaths
	}
	peer := slices.IndexFunc(m.Targets, func(t placement.Target) bool { return m.IsUp(t.ID) && !slices.Contains(f.Targets, t.ID) })
	if len(sick) == 0 || peer < 0 || lg.hasSlowDisk(m, m.Targets[peer].ID, false) {
		return nil, ""
	}
	if sick = lg.slowDisks(m, sick, true); len(sick) == 0 { // the first probe has also flushed older writes
		return nil, ""
	}
	return sick, badDisk
}

// isMissed reports whether several hosts go on waiting for a node that has passed the probes, and is idle. A client
// still reports a wait that has ended within the last round, so only the round after that counts.
func (lg *Laggards) isMissed(f *lag.Finding, isIdle func() bool) bool {
	began := time.Now()
	if !isIdle() || !lg.isStalled(f.Node, began.Add(-2*lag.Round)) || !pause.For(lg.ctx, 9*lag.Round/4) {
		return false
	}
	// A disk that hangs has passed by refusing the probe, if an earlier one still runs.
	return isIdle() && lg.isStalled(f.Node, began.Add(lag.Round)) && len(lg.slowDisks(lg.State.Map(), slices.Clone(f.Targets), true)) == 0
}

// review lets the targets of a node return that have sat out their time, and are well again.
func (lg *Laggards) review(m *placement.Map, node rfs.NodeID) {
	x := lg.examinationOf(node)
	if x.review.IsZero() || time.Now().Before(x.review) {
		return
	}
	well := targetsOn(m, node, func(id rfs.TargetID) bool { return lg.whyDown(id) != "" })
	if x.review = (time.Time{}); len(well) > 0 {
		x.review = time.Now().Add(firstBar / 2 * lg.TargetLease)
		sick := slices.Clone(well)
		isCutOff := slices.ContainsFunc(lg.cuts(), func(c cut) bool { return c.touches(node) })
		forLink := slices.ContainsFunc(well, lg.isAsideForLink)
		if !isCutOff && (!forLink || lg.reach.missers(m, node, well...) == nil && lg.hasMendedLink(m, well)) {
			sick = lg.slowDisks(m, sick, false)
		}
		well = slices.DeleteFunc(well, func(id rfs.TargetID) bool { return slices.Contains(sick, id) })
	}
	lg.mu.Lock()
	defer lg.mu.Unlock()
	now := lg.examined[node] // it may have fallen silent during the probes
	if time.Now().Before(now.review) {
		return
	}
	now.review = x.review
	lg.examined[node] = now
	for _, id := range well {
		lg.readmit(id, node)
	}
}

// hasMendedLink demands more of an idle link than examine does of a loaded one.
func (lg *Laggards) hasMendedLink(m *placement.Map, ids []rfs.TargetID) bool {
	took, usual := lg.timeLinks(m, ids, slowLink/2)
	return usual == 0 || took < lag.Factor/2*usual
}

// readmit lets a target register again. mu is held.
func (lg *Laggards) readmit(id rfs.TargetID, node rfs.NodeID) {
	x := lg.examined[node]
	x.returned = time.Now()
	lg.examined[node] = x
	delete(lg.aside, id)
}

// Suspects reports whether a node's link may be sick, so that a replica there should not lead.
func (lg *Laggards) Suspects(node rfs.NodeID) bool {
	return len(targetsOn(lg.State.Map(), node, lg.isAsideForLink)) > 0 ||
		slices.ContainsFunc(lg.findings(nameAfter), func(f lag.Finding) bool { return f.Node == node && f.HoldsUpClients() && !f.Busy })
}

func (lg *Laggards) isAsideForLink(id rfs.TargetID) bool {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	return lg.aside[id].isNetwork
}

// slowDisks probes the disks of some targets, and deletes those from the list that pass.
func (lg *Laggards) slowDisks(m *placement.Map, ids []rfs.TargetID, again bool) []rfs.TargetID {
	_ = parallel.For(len(ids), eachParallel, func(i int) error {
		if !lg.hasSlowDisk(m, ids[i], again) {
			ids[i] = rfs.TargetID{}
		}
		return nil
	})
	return slices.DeleteFunc(ids, rfs.TargetID.IsZero)
}

// barred returns why a target must not register on a node yet, or "".
func (lg *Laggards) barred(id rfs.TargetID, on rfs.NodeID) string {
	m, why := lg.State.Map(), lg.whyDown(id)
	if t := m.Target(id); why == "" || t != nil && t.Node == on && canSpare(m, id) {
		return why
	}
	lg.mu.Lock()
	defer lg.mu.Unlock()
	lg.readmit(id, on)
	return ""
}

func (lg *Laggards) whyDown(id rfs.TargetID) string {
	lg.mu.Lock()
	defer lg.mu.Unlock()
	return lg.aside[id].String()
}

// canSpare reports whether all slots of the targets would survive one more loss without them, and no other slot
// waits for a spare.
func canSpare(m *placement.Map, ids ...rfs.TargetID) bool {
	for i := range m.Pools {
		p := &m.Pools[i]
		for j := range p.Slots {
			s := &p.Slots[j]
			if !m.CanWrite(p, s) && m.Live(s) >= int(p.Scheme.K) { // placement.Relieve has found none
				return false
			}
			if !slices.ContainsFunc(ids, s.Names) {
				continue
			}
			spare := m.SpareMembers(p, s)
			for k, id := range s.Members {
				if m.Readable(s, k) && slices.Contains(ids, id) {
					spare--
				}
			}
			if spare < 1 {
				return false
			}
		}
	}
	return true
}

func targetsOn(m *placement.Map, node rfs.NodeID, wanted func(rfs.TargetID) bool) (ids []rfs.TargetID) {
	for i := range m.Targets {
		if t := &m.Targets[i]; t.Node == node && wanted(t.ID) {
			ids = append(ids, t.ID)
		}
	}
	return ids
}
