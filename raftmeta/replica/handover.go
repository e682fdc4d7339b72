package replica

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/observe/lag"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/group"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// Raft keeps a leader that its followers reach, even if clients and storage daemons do not. Those come back to a
// follower again and again. The follower then asks for the leadership, and names them:
//
//	node17 --x--> leader <-- Transfer{node17} -- follower <-- again and again -- node17
//
// An overloaded leader also makes its clients try the followers, but it has heard from them. Otherwise it hands over.
// A replica does that ever more seldom, since another host may miss the next leader, unless it has lost most hosts.

const (
	// visitLasts joins the requests of a host into one visit. A daemon tries the leader for a second between two.
	visitLasts = 900 * time.Millisecond
	// contactLasts is longer than the pause between two visits, polls or heartbeats.
	contactLasts = 20 * time.Second
	// A replica gives way once in handOverEvery. That doubles each time up to a day, and attempts are tryEvery apart.
	handOverEvery, tryEvery = 10 * time.Minute, 15 * time.Second
	giveWayTries            = 3
	// electedWithin is how long an admin waits for the election that follows a handover.
	electedWithin = 5 * time.Second
	// keepLead is how long a replica that has asked for the leadership keeps it from the one that its group prefers.
	keepLead = time.Hour
)

// A handover has a replica's reasons to move the leadership. The zero value is ready.
type handover struct {
	flushes   flushTimes // sickleader.go
	keepUntil atomic.Pointer[time.Time]

	mu       sync.Mutex
	leader   uint64 // whom the visitors were sent to
	visitors map[string]visits
	swept    time.Time            // when the visitors were last forgotten
	asked    time.Time            // when it last asked for the leadership
	stranded map[string]time.Time // when followers last named the hosts that miss this replica
	gaveWay  time.Time
	gaveFor  string
	tried    time.Time
	hold     time.Duration // after tried
}

// visits are the last times at which a follower has sent a host to the leader, the oldest first.
type visits [3]time.Time

func (v visits) areRecent(now time.Time) bool {
	return now.Sub(v[0]) <= 2*contactLasts && now.Sub(v[2]) <= contactLasts
}

// noteContact is called for each request that the leader gets from a client or a daemon.
func (l *lead) noteContact(from transport.Peer) {
	at, ok := l.heard.Load(from.Node)
	if !ok {
		at, _ = l.heard.LoadOrStore(from.Node, new(atomic.Int64))
	}
	at.(*atomic.Int64).Store(int64(time.Since(l.history.began)))
}

// silenceOf returns for how long a host has sent this leader nothing.
func (l *lead) silenceOf(host any) time.Duration {
	d := time.Since(l.history.began)
	if at, ok := l.heard.Load(host); ok {
		d -= time.Duration(at.(*atomic.Int64).Load())
	}
	return d
}

// countContacts returns how many hosts were heard within some time.
func (l *lead) countContacts(within time.Duration) (n int) {
	for host := range l.heard.Range {
		if l.silenceOf(host) < within {
			n++
		}
	}
	return n
}

// forgetContacts drops the hosts that have long been silent, until the leadership ends.
func (l *lead) forgetContacts() {
	for pause.For(l.ctx, handOverEvery) {
		for host := range l.heard.Range {
			if l.silenceOf(host) > handOverEvery {
				l.heard.Delete(host)
			}
		}
	}
}

// redirect answers a request that only the leader serves.
func (r *Replica) redirect(from transport.Peer) *metapb.Response {
	rep := r.group.NotLeader()
	if ask := r.handover.visit(from.Node, rep.GetLeader(), time.Now()); ask != nil {
		go func() { // the hosts come again if it fails
			if r.group.Enter() {
				defer r.group.Leave()
				r.askToLead(r.group.Context(), ask)
			}
		}()
	}
	return rep
}

// visit notes that a host is sent to a leader, and returns a request for the leadership if one is due.
func (h *handover) visit(host string, leader uint64, now time.Time) *metapb.Transfer {
	h.mu.Lock()
	defer h.mu.Unlock()
	if leader != h.leader || h.visitors == nil || now.Sub(h.swept) > handOverEvery {
		h.leader, h.visitors, h.swept = leader, map[string]visits{}, now
	}
	v := h.visitors[host]
	if now.Sub(v[2]) >= visitLasts {
		v = visits{v[1], v[2], now}
	}
	if h.visitors[host] = v; leader == 0 || !v.areRecent(now) || now.Sub(h.asked) < visitLasts/2 {
		return nil
	}
	ask := new(metapb.Transfer)
	for host, v := range h.visitors {
		if v.areRecent(now) {
			ask.Stranded, ask.Since = append(ask.Stranded, []byte(host)), append(ask.Since, int64(now.Sub(v[0])))
		}
	}
	h.asked = now
	return ask
}

// askToLead asks the leader to hand over to this replica.
func (r *Replica) askToLead(ctx context.Context, ask *metapb.Transfer) *metapb.Response {
	no := r.group.NotLeader()
	if no.GetLeaderAddr() == nil {
		return no
	}
	ask.Id = r.ID()
	if rep := r.askReplica(ctx, attr.AddrFromPB(no.GetLeaderAddr()), transferOf(ask)); rep.GetStatus() != 0 {
		return rep
	}
	return r.keepLeading()
}

func transferOf(op *metapb.Transfer) *metapb.AdminRequest {
	return &metapb.AdminRequest{Kind: &metapb.AdminRequest_Transfer{Transfer: op}}
}

// askReplica sends one request to another replica of the group.
func (r *Replica) askReplica(ctx context.Context, at transport.Addr, req *metapb.AdminRequest) *metapb.Response {
	ctx, cancel := context.WithTimeout(ctx, contactLasts/4)
	defer cancel()
	rep, err := r.group.Ask(ctx, at, req)
	if err != nil {
		return metapb.Refuse(wire.StatusUnavailable, "%v", err)
	}
	return rep
}

func (r *Replica) keepLeading() *metapb.Response {
	r.handover.keepUntil.Store(new(time.Now().Add(keepLead)))
	return &metapb.Response{}
}

// awaitElection waits until this replica leads. The old leader answers when it steps down, before the votes are counted.
func (r *Replica) awaitElection(ctx context.Context) *metapb.Response {
	ctx, cancel := context.WithTimeout(ctx, electedWithin)
	defer cancel()
	for r.lead.Load() == nil {
		if !pause.For(ctx, r.opts.Tick/10) {
			return metapb.Refuse(wire.StatusUnavailable,
				"the leader has stepped down, but replica %d does not lead after %v: see `rfs status`", r.ID(), electedWithin)
		}
	}
	return &metapb.Response{}
}

// serveTransfer serves an admin who wants this replica to lead, or a follower that wants to.
func (r *Replica) serveTransfer(ctx context.Context, op *metapb.Transfer) *metapb.Response {
	l := r.lead.Load()
	switch {
	case op.GetId() == 0 && l == nil:
		if rep := r.askToLead(ctx, op); rep.GetStatus() != 0 {
			return rep
		}
		return r.awaitElection(ctx)
	case op.GetId() == 0:
		return r.keepLeading()
	case l == nil:
		return r.group.NotLeader()
	}
	members := r.st.Summary().Members.Members
	i := slices.IndexFunc(members, func(m attr.Member) bool { return m.ID == op.GetId() })
	if i < 0 {
		return metapb.Refuse(wire.StatusNotFound, "replica %d is no member", op.GetId())
	}
	var why string
	if len(op.GetStranded()) > 0 {
		missed := l.judgeStranded(op, members[i].Addr)
		if missed == "" {
			return metapb.Refused(wire.StatusWouldBlock)
		}
		why = missed + " could not reach it"
	}
	if !l.giveWay(members[i], why) {
		return metapb.Refuse(wire.StatusUnavailable, "replica %d has no vote yet, or is behind: see `rfs meta members`", op.GetId())
	}
	return &metapb.Response{}
}

// giveWay hands the leadership over, and reports whether it has. why is for the status, and empty for an admin's wish.
// An attempt fails on a sick link, or just after Raft has reset its list of active followers.
func (l *lead) giveWay(to attr.Member, why string) bool {
	for i := 0; i < giveWayTries && !l.ended(); i++ {
		l.r.group.HandOver(to.Addr)
		pause.For(l.ctx, 2*l.r.opts.Tick)
	}
	h, gave := &l.r.handover, l.ended()
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case why == "":
	case gave:
		l.r.log.Warn("the leadership is handed over", "why", why, "to", to.ID)
		h.gaveWay, h.gaveFor, h.stranded = time.Now(), why, nil
	default:
		h.hold = 0
	}
	return gave
}

// judgeStranded notes which of the named hosts really miss this leader. It returns them if it should hand over.
// A follower that speaks only for its own host probably has the sick link itself.
func (l *lead) judgeStranded(op *metapb.Transfer, follower transport.Addr) string {
	h, now, own, suspect := &l.r.handover, time.Now(), l.nodeAt(follower).Name, l.suspects(follower)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stranded == nil {
		h.stranded = map[string]time.Time{}
	}
	found := false
	for i, since := range op.GetSince()[:min(len(op.GetSince()), len(op.GetStranded()))] {
		if host := string(op.GetStranded()[i]); l.silenceOf(host) > time.Duration(since) {
			h.stranded[host], found = now, found || strings.TrimPrefix(host, "client ") != own
		}
	}
	names := h.nameStranded(now)
	most := len(h.stranded) >= lag.Several && len(h.stranded) > l.countContacts(l.r.opts.SessionLease/3)
	if !found || suspect || !h.mayTry(now, most) {
		return ""
	}
	return names
}

// mayTry reports whether the leader may try to give way now, and notes that it does. mu is held.
func (h *handover) mayTry(now time.Time, urgent bool) bool {
	const day = 24 * time.Hour
	since := now.Sub(h.tried)
	if since < tryEvery || since < h.hold && !urgent {
		return false
	}
	if since > 2*day {
		h.hold = 0
	}
	h.tried, h.hold = now, min(max(2*h.hold, handOverEvery), day)
	return true
}

// nodeAt returns the storage node that shares a daemon with a replica, or the zero value.
func (l *lead) nodeAt(replica transport.Addr) placement.Node {
	for _, n := range l.r.st.Map().Nodes {
		if attr.SameAddr(n.Addr, replica) {
			return n
		}
	}
	return placement.Node{}
}

// suspects reports whether clients wait for the targets beside a replica.
func (l *lead) suspects(replica transport.Addr) bool {
	n := l.nodeAt(replica)
	return !n.ID.IsZero() && l.keeper.Laggards.Suspects(n.ID)
}

// nameStranded returns "" if no host has missed this replica lately. mu is held.
func (h *handover) nameStranded(now time.Time) string {
	maps.DeleteFunc(h.stranded, func(_ string, at time.Time) bool { return now.Sub(at) > contactLasts })
	switch all := slices.Sorted(maps.Keys(h.stranded)); len(all) {
	case 0:
		return ""
	case 1:
		return all[0]
	default:
		return fmt.Sprintf("%s and %d more", all[0], len(all)-1)
	}
}

func (h *handover) describe(to *metapb.ReplicaStatus) {
	to.Flushes = h.flushes.list()
	h.mu.Lock()
	defer h.mu.Unlock()
	if names := h.nameStranded(time.Now()); names != "" && to.GetRole() == "leader" {
		group.AddFault(to, attr.FaultUnreachable, "it leads, and "+names+" cannot reach it")
	} else if time.Since(h.gaveWay) < handOverEvery {
		group.AddFault(to, attr.FaultGaveWay, "it has handed the leadership over, because "+h.gaveFor)
	}
}

// HandOver implements peering.Leader.
func (l *lead) HandOver(to transport.Addr) {
	if until := l.r.handover.keepUntil.Load(); until == nil || time.Now().After(*until) {
		l.r.group.HandOver(to)
	}
}
