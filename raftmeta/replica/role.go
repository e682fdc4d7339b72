package replica

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// permitted refuses requests that the peer's key does not allow.
func permitted(p transport.Peer, m proto.Message) error {
	if err := attr.PermitMessage(p.Role, m); err != nil {
		return fmt.Errorf("request of %s: %w", p.Node, err)
	}
	return nil
}

// A session belongs to the client that opened it. The client proves ownership with the nonce in its commands. This
// random number is stored with the session in the replicated state, so every leader knows it, but no answer to a
// client reveals it. Members may act on all sessions.

// checkSessions refuses a request that names the session of another client.
func (r *Replica) checkSessions(ctx context.Context, p transport.Peer, m *metapb.Request) *metapb.Response {
	switch k := m.GetKind().(type) {
	case *metapb.Request_Command:
		for _, id := range k.Command.GetEndSession().GetSessions() {
			if no := r.checkOwner(ctx, p, id, k.Command.GetNonce()); no != nil {
				return no
			}
		}
		return r.checkOwner(ctx, p, k.Command.GetSession(), k.Command.GetNonce())
	case *metapb.Request_Query:
		return r.checkAsker(ctx, p, k.Query.GetSession(), k.Query.GetNonce())
	}
	return r.checkOwner(ctx, p, m.GetWait().GetSession(), m.GetWait().GetNonce())
}

// checkAsker is checkOwner for queries and polls, which have no nonce if the client is older than version 3.
func (r *Replica) checkAsker(ctx context.Context, p transport.Peer, id uint32, nonce uint64) *metapb.Response {
	if p.Role.IsMember() || nonce == 0 && r.st.Version() < withAskerNonces {
		return nil
	}
	return r.checkOwner(ctx, p, id, nonce)
}

// checkOwner refuses a request whose nonce does not match the session's. If the session has ended, the request's
// handler deals with it.
func (r *Replica) checkOwner(ctx context.Context, p transport.Peer, id uint32, nonce uint64) *metapb.Response {
	if p.Role.IsMember() || id == 0 {
		return nil
	}
	owner, begun := r.st.SessionOwner(rfs.SessionID(id))
	if !begun || owner == 0 && r.opts.number != 0 { // a newer leader may have opened it
		if no := r.group.ConfirmRead(ctx); no != nil {
			return no
		}
		owner, begun = r.st.SessionOwner(rfs.SessionID(id))
	}
	switch {
	case !begun || owner == 0 && r.opts.number != 0: // another client could get this ID, or join, before the command is applied
		return metapb.Refuse(wire.StatusSessionLost, "there is no session %d", id)
	case owner != 0 && owner != nonce:
		return metapb.Refuse(wire.StatusPermission, "session %d belongs to another client than %s: only a member's cluster key acts on the sessions of others", id, p.Node)
	}
	return nil
}
