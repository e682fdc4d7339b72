package server

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"rfs"
	"rfs/server/internal/chore"
	"rfs/transport/wire"
)

// Only the client that opened a session may use it. Each request proves ownership with the client's nonce. A server
// fetches a session's nonce from the metadata service on first use, and caches it until the session ends. Peers with
// a member key may use any session. Clients send no nonce before cluster version 3.

// ownerMeta is the call of the metadata service that returns nonces. It is separate from Meta because outside
// programs may implement Meta. If a server's Meta lacks this method, the server does not check who owns a session.
type ownerMeta interface {
	SessionOwners(ctx context.Context, first rfs.SessionID) ([]uint64, error)
}

// owners caches the nonces of live sessions.
type owners struct {
	meta   ownerMeta
	asking chan struct{} // a semaphore that allows one call to the service at a time

	mu     sync.RWMutex
	nonces map[rfs.SessionID]uint64
}

func (o *owners) init(meta Meta) {
	o.meta, _ = meta.(ownerMeta)
	o.asking, o.nonces = make(chan struct{}, 1), map[rfs.SessionID]uint64{}
}

// ownsSession reports whether the peer may use the session that the request names. If not, it also sends the refusal.
// Nobody owns a session that has ended.
func (q *request) ownsSession(ctx context.Context) bool {
	s, id, nonce := q.s, q.c.Session, wire.Nonce(q.Header())
	if id == 0 || q.Peer().Role.IsMember() || s.owners.meta == nil || !s.cmap.Load().Has(withSessionOwners) || s.owners.has(id, nonce) {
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
	case owner == 0: // the session has ended, and no heartbeat has reported that yet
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

// ask returns the nonce of a session, which is 0 if the session has ended, and whether the session ever existed. It
// skips the call to the service if a concurrent request has just cached the expected nonce. It does not trust a
// cached nonce that differs, because session numbers can be reused after the metadata is restored from a backup.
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
