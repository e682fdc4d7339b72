package replica

import (
	"slices"
	"sync"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/observe/lag"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// flushTimes has the durations of the last syncs of the log. The zero value is ready.
type flushTimes struct {
	mu   sync.Mutex
	last [8]int64
}

func (f *flushTimes) add(took time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	copy(f.last[1:], f.last[:])
	f.last[0] = max(int64(took), 1)
}

// list returns nil until there are enough.
func (f *flushTimes) list() []int64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if slices.Contains(f.last[:], 0) {
		return nil
	}
	return slices.Clone(f.last[:])
}

// watchHost hands the leadership over if the leader's own host is sick. A majority need not wait for a slow follower,
// but each command waits for the leader's sync. And only a leader on another host can measure this one's link.
func (l *lead) watchHost() {
	r, h := l.r, &l.r.handover
	for pause.For(l.ctx, lag.Round) {
		flushes, suspect := h.flushes.list(), l.suspects(r.opts.Addr)
		if !suspect && !lag.AreSlowFlushes(flushes) {
			continue
		}
		members := r.st.Summary().Members.Members
		i := slices.IndexFunc(members, func(m attr.Member) bool {
			other := l.askSuccessor(&m)
			return other != nil && (suspect && !lag.FlushesLag(other.GetFlushes(), flushes) || lag.FlushesLag(flushes, other.GetFlushes()))
		})
		h.mu.Lock()
		may := i >= 0 && h.mayTry(time.Now(), false)
		h.mu.Unlock()
		why := "its disk is slow"
		if suspect {
			why = "clients waited for its host"
		}
		if may && l.giveWay(members[i], why) {
			r.askReplica(r.group.Context(), members[i].Addr, transferOf(&metapb.Transfer{})) // so that it keeps leading
		}
	}
}

// askSuccessor returns the status of a member, or nil if it should not lead.
func (l *lead) askSuccessor(m *attr.Member) *metapb.ReplicaStatus {
	if m.ID == l.r.ID() || m.Learner || !l.r.group.Peer(m.ID).Answers || l.suspects(m.Addr) {
		return nil
	}
	req := &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{}}}
	if other := l.r.askReplica(l.ctx, m.Addr, req).GetReplica(); len(other.GetFaults()) == 0 {
		return other
	}
	return nil
}
