package replica

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// census returns the versions that the leader knows of, and the command that raises the cluster's version if nothing has
// changed since.
func (l *lead) census() (attr.Versions, *metapb.RaiseVersion) {
	r, s := l.r, l.r.st.Summary()
	sessions := l.r.st.SessionNames() // a session that begins after the summary changes its counters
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

// split separates the members that keep the cluster from the newest version from those that the leader may only not have
// heard yet.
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

// list returns the first few participants as text.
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
