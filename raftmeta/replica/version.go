package replica

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/logentry"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The leader raises the cluster's version by a command, once all members understand it:
//
//	replicas   tell their version with each batch of Raft's messages
//	groups     tell the oldest of their replicas' with each report
//	targets    have daemons, which tell it with each heartbeat
//	clients    tell it with each poll for events
//
// This knowledge is volatile, so a new leader waits until it has heard from all members. The command identifies the
// state that the leader checked, and has no effect if that state has changed. So no member can join unnoticed. Members
// that do not understand the cluster's version are refused.

// heardVersions records the newest version that each peer understands, or 0 if the peer has not reported it yet.
type heardVersions[K comparable] struct {
	mu sync.Mutex
	of map[K]placement.Version
}

func (h *heardVersions[K]) note(k K, version uint32) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.of == nil {
		h.of = map[K]placement.Version{}
	}
	h.of[k] = attr.VersionFrom(version)
}

func (h *heardVersions[K]) get(k K) placement.Version {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.of[k]
}

func (h *heardVersions[K]) retain(there func(K) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.of, func(k K, _ placement.Version) bool { return !there(k) })
}

// entryOf returns the log entry of an encoded command. It refuses the command if replicas might ignore a part of it.
func (r *Replica) entryOf(cmd *metapb.Command, data []byte) ([]byte, *metapb.Response) {
	if raise := cmd.GetRaiseVersion(); raise != nil {
		if cmd.GetNonce() != r.nonce {
			return nil, metapb.Refuse(wire.StatusPermission, "only the metadata leader raises the cluster's version: `rfs cluster upgrade` asks it to")
		}
		return logentry.Encode(data, placement.Version(raise.GetVersion())), nil
	}
	needs := commandSet().needs(data)
	if needs == placement.Version1 {
		return data, nil
	}
	if needs > r.opts.newest {
		return nil, metapb.Refuse(wire.StatusUnsupported, "this metadata replica does not know a part of the request: upgrade rfsd on its host")
	}
	if no := r.lacks(needs); no != nil {
		return nil, no
	}
	return logentry.Encode(data, needs), nil
}

// lacks returns a refusal if the cluster's version is lower than a request needs, else nil.
func (r *Replica) lacks(needs placement.Version) *metapb.Response {
	version := r.st.Version()
	if needs <= version {
		return nil
	}
	return metapb.Refuse(wire.StatusUnsupported, "this needs version %d of the cluster, which has version %d: `rfs status` lists what is to be upgraded, then `rfs cluster upgrade`", needs, version)
}

// lagsBehind reports whether the sender of a request has heard of an upgrade that this replica has not applied yet. It
// may then rely on anything that the new version brings.
func (r *Replica) lagsBehind(m *metapb.Request) bool {
	return m.GetHeard() > uint32(r.st.Version())
}

// checkVersion notes the version that a client or storage daemon understands, and refuses it when it joins with a
// release that is too old.
func (l *lead) checkVersion(m *metapb.Request) *metapb.Response {
	cmd, beat := m.GetCommand(), m.GetQuery().GetHeartbeat()
	switch {
	case cmd.GetOpenSession() != nil:
		return l.r.group.RefuseOld(m.GetVersion(), "the client "+cmd.GetOpenSession().GetName(), "rfs")
	case cmd.GetRegisterNode() != nil:
		return l.r.group.RefuseOld(m.GetVersion(), "the node "+cmd.GetRegisterNode().GetName(), "rfsd")
	case cmd.GetRegisterTarget() != nil:
		l.targetVersions.note(attr.UUIDFrom(cmd.GetRegisterTarget().GetId()), m.GetVersion())
		return l.r.group.RefuseOld(m.GetVersion(), "the daemon of target "+cmd.GetRegisterTarget().GetName(), "rfsd")
	case beat != nil:
		for _, t := range beat.GetTargets() {
			l.targetVersions.note(attr.UUIDFrom(t.GetTarget()), m.GetVersion())
		}
		return l.r.group.RefuseOld(m.GetVersion(), "the node "+attr.UUIDFrom(beat.GetNode()).String(), "rfsd")
	}
	return nil
}

// checkClientVersion notes the version that the client of a session understands. If its release is too old, its lease
// is not renewed.
func (l *lead) checkClientVersion(m *metapb.EventsRequest) *metapb.Response {
	if l.r.st.Version() < l.r.opts.newest { // otherwise no upgrade is possible, so the version is not needed
		l.clientVersions.note(rfs.SessionID(m.GetSession()), m.GetVersion())
	}
	return l.r.group.RefuseOld(m.GetVersion(), fmt.Sprint("the client of session ", m.GetSession()), "rfs")
}

// Understands implements peering.Leader.
func (l *lead) Understands() placement.Version {
	oldest := l.r.opts.newest
	for _, m := range l.r.st.Summary().Members.Members {
		if m.ID != l.r.ID() {
			oldest = min(oldest, l.r.group.Peer(m.ID).Version)
		}
	}
	return oldest
}

// census returns the versions that the leader knows of, and the command that raises the cluster's version if nothing
// has changed since.
func (l *lead) census() (attr.Versions, *metapb.RaiseVersion) {
	r, s := l.r, l.r.st.Summary()
	// These are read after the summary, so a session that is missing here makes raise.NextSession stale.
	sessions := l.r.st.SessionNames()
	v := attr.Versions{Cluster: attr.VersionFrom(uint32(s.Map.Version)), Possible: r.opts.newest}
	raise := &metapb.RaiseVersion{
		Version: uint32(r.opts.newest), MapEpoch: uint32(s.Map.Epoch), NextSession: s.Counters.NextSession, NextMember: s.Counters.NextMember,
	}
	if v.Cluster >= r.opts.newest {
		return v, raise // members that do not understand it were refused
	}
	add := func(p attr.Participant) {
		if p.Version < r.opts.newest {
			v.Possible = max(min(v.Possible, p.Version), v.Cluster)
			v.Behind = append(v.Behind, p)
		}
	}
	for _, m := range s.Members.Members {
		if m.ID == r.ID() {
			continue
		}
		said := r.group.Peer(m.ID).Version
		add(attr.Participant{Kind: "replica", Name: fmt.Sprintf("%d (%s)", m.ID, m.Addr.Address), Version: said, Down: said == 0})
	}
	for _, p := range l.peers.Versions() {
		add(p)
	}
	for i := range s.Map.Targets {
		t := &s.Map.Targets[i]
		name := t.Name
		if n := s.Map.Node(t.Node); n != nil {
			name = n.Name + "/" + t.Name
		}
		add(attr.Participant{Kind: "target", Name: name, Version: l.targetVersions.get(t.ID), Down: !s.Map.IsUp(t.ID)})
	}
	for _, id := range slices.Sorted(maps.Keys(sessions)) {
		add(attr.Participant{Kind: "client", Name: fmt.Sprintf("%s (session %d)", sessions[id], id), Version: l.clientVersions.get(id)})
	}
	l.targetVersions.retain(func(id rfs.TargetID) bool { return s.Map.Target(id) != nil })
	l.clientVersions.retain(func(id rfs.SessionID) bool { _, there := sessions[id]; return there })
	return v, raise
}

// upgrade raises the cluster's version to the newest one that all members understand.
func (l *lead) upgrade(ctx context.Context, force bool) *metapb.Response {
	v, raise := l.census()
	var rep *metapb.Response
	old, silent := split(v.Behind, force)
	to := l.r.opts.newest
	for _, p := range old {
		to = min(to, p.Version)
	}
	raise.Version = uint32(to)
	switch {
	case v.Cluster >= l.r.opts.newest:
		rep = &metapb.Response{}
	case to <= v.Cluster:
		rep = metapb.Refuse(wire.StatusUnsupported, "the cluster stays at version %d: %s", v.Cluster, list(old))
	case len(silent) > 0:
		rep = metapb.Refuse(wire.StatusWouldBlock, "the metadata leader waits to hear from all: %s", list(silent))
	default:
		rep = l.r.executeOwn(ctx, &metapb.Command{Op: &metapb.Command_RaiseVersion{RaiseVersion: raise}})
		if rep.GetStatus() == uint32(wire.StatusStaleEpoch) {
			rep = metapb.Refuse(wire.StatusWouldBlock, "%s", rep.GetDetail())
		}
		if rep.GetStatus() == 0 {
			v.Cluster, v.Possible = to, max(v.Possible, to)
			l.r.log.Info("the cluster's version is raised", "version", v.Cluster)
		}
	}
	rep = proto.CloneOf(rep)
	rep.Versions = attr.VersionsToPB(&v)
	return rep
}

// split separates the members that block the upgrade (old) from those that may just not have reported their version
// yet (silent).
func split(behind []attr.Participant, force bool) (old, silent []attr.Participant) {
	for _, p := range behind {
		switch {
		case p.Down && p.Kind == "target" && force:
		case p.Version == 0 && !p.Down:
			silent = append(silent, p)
		default:
			old = append(old, p)
		}
	}
	return old, silent
}

func list(ps []attr.Participant) string {
	const few = 5
	var names []string
	for _, p := range ps[:min(len(ps), few)] {
		names = append(names, p.String())
	}
	if more := len(ps) - few; more > 0 {
		names = append(names, fmt.Sprintf("and %d more", more))
	}
	return strings.Join(names, "; ")
}
