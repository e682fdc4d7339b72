package link

import (
	"errors"

	"rfs"
	"rfs/internal/base/nodekey"
	"rfs/transport/wire"
)

// AcceptNodeKeys makes a server accept the node keys of its member keys, for as long as check returns nil. Call it
// before Serve. The server calls check from any goroutine: for each set-up and request, and now and then for idle links.
func (t *Transport) AcceptNodeKeys(check func(nodekey.Label) error) { t.checkNode = check }

func labelOf(h *wire.Hello) nodekey.Label {
	return nodekey.Label{Name: h.KeyName, Expires: h.KeyExpires}
}

// nodeKey returns the key that a client with a node key has to prove. It keeps the parent's id, so that the link ends
// when the parent is retired.
func (t *Transport) nodeKey(h *wire.Hello) (ownKey, error) {
	if err := nodekey.CheckName(h.KeyName); err != nil {
		return ownKey{}, refuse(wire.ReasonProtocol, "%v", err)
	}
	if t.checkNode == nil {
		return ownKey{}, refuse(wire.ReasonAuth, "only rfsd accepts node keys: use the same cluster key at both ends")
	}
	parent, ok := t.keys.Load().common(h)
	if !ok || parent.Role != rfs.KeyMember {
		return ownKey{}, refuse(wire.ReasonAuth, "the key %q stems from a member key that this server does not have: "+
			"make it again with `rfs client key`", h.KeyName)
	}
	if err := t.checkNode(labelOf(h)); errors.Is(err, nodekey.ErrUnsure) {
		return ownKey{}, refuse(wire.ReasonBusy, "%v", err)
	} else if err != nil {
		return ownKey{}, refuse(wire.ReasonAuth, "%v", err)
	}
	return ownKey{Key{Secret: nodekey.Secret(parent.Secret, labelOf(h)), Role: rfs.KeyClient}, parent.id}, nil
}

// bars reports whether a link that was set up with this label must end.
func (t *Transport) bars(l nodekey.Label) bool { return l.Name != "" && t.checkNode(l) != nil }

// turnAway ends a request whose node key is no longer valid, and its link. The client learns the reason when it dials
// again. If it has a new key by then, it gets the reply, and repeats the request.
func (r *request) turnAway() {
	r.mu.Lock()
	l := r.link
	r.mu.Unlock()
	if l != nil {
		l.fail(errOutdated)
	}
	_ = r.Reply(wire.StatusUnavailable, nil, nil, 0)
}

// peerSecrets returns the secrets from which links between clients derive their keys. The cluster keys themselves come
// first, because earlier releases know no others.
func (r keyring) peerSecrets() [][]byte {
	var own, shared [][]byte
	for _, k := range r {
		if k.Node != nil {
			shared = k.Node.Peers
		} else if k.Role != rfs.KeyScheduler {
			own, shared = append(own, k.Secret), append(shared, nodekey.PeerSecret(k.Secret))
		}
	}
	own = append(own, shared...)
	return own[:min(len(own), wire.MaxKeys)]
}
