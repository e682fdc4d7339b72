package replica

import (
	"fmt"
	"sync"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The leader raises the cluster's version by a command, once all members understand it:
//
//	replicas   tell their version with each batch of Raft's messages
//	targets    have daemons, which tell it with each heartbeat
//	clients    tell it with each poll for events
//
// This knowledge is volatile: a new leader waits until it has heard from all. The command names the state that the
// leader looked at, and has no effect on another, so that nobody joins unseen. Members that do not understand the
// cluster's version are refused.

// heardVersions has the versions that others understand; 0: not heard yet.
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

// retain drops the members for which there returns false.
func (h *heardVersions[K]) retain(there func(K) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for k := range h.of {
		if !there(k) {
			delete(h.of, k)
		}
	}
}

// entryOf returns the log entry of an encoded command. It refuses the command if replicas might ignore a part of it.
func (r *Replica) entryOf(cmd *metapb.Command, data []byte) ([]byte, *metapb.Response) {
	if raise := cmd.GetRaiseVersion(); raise != nil {
		if cmd.GetNonce() != r.nonce {
			return nil, metapb.Refuse(wire.StatusPermission, "only the metadata leader raises the cluster's version: `rfs cluster upgrade` asks it to")
		}
		return encodeEntry(data, placement.Version(raise.GetVersion())), nil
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
	return encodeEntry(data, needs), nil
}

// lacks returns a refusal if the cluster's version is lower than a request needs, else nil.
func (r *Replica) lacks(needs placement.Version) *metapb.Response {
	version := r.st.Version()
	if needs <= version {
		return nil
	}
	return metapb.Refuse(wire.StatusUnsupported, "this needs version %d of the cluster, which has version %d: `rfs status` lists what is to be upgraded, then `rfs cluster upgrade`", needs, version)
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

// checkClientVersion notes the version that the client of a session understands. If its release is too old, its lease is
// not renewed.
func (l *lead) checkClientVersion(m *metapb.EventsRequest) *metapb.Response {
	if l.r.st.Version() < l.r.opts.newest { // else no upgrade is possible, and nobody asks
		l.clientVersions.note(rfs.SessionID(m.GetSession()), m.GetVersion())
	}
	return l.r.group.RefuseOld(m.GetVersion(), fmt.Sprint("the client of session ", m.GetSession()), "rfs")
}
