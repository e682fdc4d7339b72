package server

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"rfs"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/transport/wire"
)

// A session belongs to the client that opened it. Each request proves that to a target as it does to a replica: by the client's nonce.
// A server asks the metadata service for the nonce of a session when it first meets it, and remembers it until the session ends.
// Members may act on all sessions. Clients send no nonce before version 3 of the cluster.

// ownerMeta is the part of the metadata service that knows the nonces. It is no part of Meta, which programs may implement:
// a server whose Meta lacks it does not check sessions.
type ownerMeta interface {
	SessionOwners(ctx context.Context, first rfs.SessionID) ([]uint64, error)
}

// owners are the nonces of live sessions.
type owners struct {
	meta   ownerMeta
	asking chan struct{} // has a token while the service is asked

	mu     sync.RWMutex
	nonces map[rfs.SessionID]uint64
}

func (o *owners) init(meta Meta) {
	o.meta, _ = meta.(ownerMeta)
	o.asking, o.nonces = make(chan struct{}, 1), map[rfs.SessionID]uint64{}
}

// ownsSession reports whether the peer may use the session that the request names. Else it refuses the request.
// A session that has ended belongs to nobody.
func (q *request) ownsSession(ctx context.Context) bool {
	s, id, nonce := q.s, q.c.Session, wire.Nonce(q.Header())
	if id == 0 || q.Peer().Role.IsMember() || s.owners.meta == nil || !s.cmap.Load().Has(placement.Version3) || s.owners.has(id, nonce) {
		return true
	}
	if s.ended.has(id) {
		return q.answerUnmet(liveSession, slot{}, wire.StatusOK)
	}
	switch owner, begun, err := s.owners.ask(ctx, id, nonce); {
	case err != nil:
		q.fail(wire.StatusUnavailable, err)
	case !begun:
		q.fail(wire.StatusSessionLost, fmt.Errorf("there is no session %d", id))
	case owner == 0: // a heartbeat would tell that too late for this request
		s.endSessions([]rfs.SessionID{id})
		return q.answerUnmet(liveSession, slot{}, wire.StatusOK)
	case owner != nonce:
		q.fail(wire.StatusPermission, fmt.Errorf("session %d belongs to another client than %s", id, q.Peer().Node))
	default:
		return true
	}
	return false
}

func (o *owners) has(id rfs.SessionID, nonce uint64) bool {
	o.mu.RLock()
	defer o.mu.RUnlock()
	return nonce != 0 && o.nonces[id] == nonce
}

// ask returns the nonce of a session, or 0 if it has ended, and whether it has begun at all. It asks the service unless the answer to another request
// has brought the expected nonce meanwhile. A nonce that differs may be old: a state that is restored from a backup can use a number again.
func (o *owners) ask(ctx context.Context, id rfs.SessionID, expected uint64) (nonce uint64, begun bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, chore.CallTimeout)
	defer cancel()
	select {
	case o.asking <- struct{}{}:
		defer func() { <-o.asking }()
	case <-ctx.Done():
		return 0, false, ctx.Err()
	}
	if o.has(id, expected) {
		return expected, true, nil
	}
	nonces, err := o.meta.SessionOwners(ctx, id)
	if err != nil || len(nonces) == 0 {
		return 0, false, err
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for i, nonce := range nonces {
		if nonce != 0 {
			o.nonces[id+rfs.SessionID(i)] = nonce
		}
	}
	return nonces[0], true, nil
}

func (o *owners) forget(ended func(rfs.SessionID) bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	maps.DeleteFunc(o.nonces, func(id rfs.SessionID, _ uint64) bool { return ended(id) })
}
