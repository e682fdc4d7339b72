package link

import (
	"errors"
	"fmt"
	"slices"

	"rfs"
	"rfs/internal/base/nodekey"
	"rfs/transport/wire"
)

// A Key is a cluster key: a secret with which peers authenticate, and the role that it gives them.
type Key struct {
	Secret []byte // at least 16 random bytes
	Role   rfs.KeyRole
	Node   *nodekey.Info // nil unless it is a node key; all keys of a process then have the same label
}

// ownKey is a Key of this process, with the id by which a HELLO lists it.
type ownKey struct {
	Key
	id wire.KeyID
}

// keyring has the keys of a process, the preferred one first. If it is empty, TLS alone
// authenticates peers.
type keyring []ownKey

func newKeyring(keys []Key) (keyring, error) {
	var ring keyring
	for _, k := range keys {
		if len(k.Secret) < minKey {
			return nil, fmt.Errorf("tcp: cluster key of %d bytes: want at least %d random ones", len(k.Secret), minKey)
		}
		id := rfs.KeyID(k.Secret)
		if k.Node != nil {
			id = k.Node.Parent
		}
		ring = append(ring, ownKey{k, id})
	}
	if len(ring) > wire.MaxKeys {
		return nil, fmt.Errorf("tcp: %d cluster keys: at most %d", len(ring), wire.MaxKeys)
	}
	return ring, nil
}

// offered returns the keys that a HELLO lists: those with the same role as the preferred key. This ensures that a
// server that dials another server never accepts a proof made with a client key.
func (r keyring) offered() keyring {
	return slices.DeleteFunc(slices.Clone(r), func(k ownKey) bool { return k.Role != r[0].Role })
}

func (r keyring) find(id wire.KeyID) (ownKey, bool) {
	for _, k := range r {
		if k.id == id {
			return k, true
		}
	}
	return ownKey{}, false
}

// outdated reports whether there is a newer key of the same role. A node key counts as its parent.
func (r keyring) outdated(k ownKey) bool {
	k, _ = r.find(k.id)
	i := slices.IndexFunc(r, func(newer ownKey) bool { return newer.Role == k.Role })
	return i >= 0 && r[i].id != k.id
}

// common returns the first of the client's keys that the server also has. Clients of release 0.1 list no keys, and are
// assumed to have the server's oldest member key.
func (r keyring) common(h *wire.Hello) (ownKey, bool) {
	if len(r) == 0 {
		return ownKey{}, true
	}
	if h.Features&wire.FeatureKeys == 0 {
		for i := len(r) - 1; i >= 0; i-- {
			if r[i].Role.IsMember() {
				return r[i], true
			}
		}
		return ownKey{}, false
	}
	for _, id := range h.Keys {
		if k, ok := r.find(id); ok {
			return k, true
		}
	}
	return ownKey{}, false
}

// SetKeys replaces the keys while connections are up. A server closes links that were set
// up with a removed key, within Config.Keepalive, and their clients dial again with another.
func (t *Transport) SetKeys(keys []Key) error {
	ring, err := newKeyring(keys)
	if err == nil && len(ring) == 0 {
		err = errors.New("tcp: no cluster key")
	}
	if err == nil {
		t.keys.Store(&ring)
	}
	return err
}
