package config

import (
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/nodekey"
)

// nodeEntry is the table "node" of a key file.
type nodeEntry struct {
	Name    string   `toml:"name"`
	Expires int64    `toml:"expires"`
	Peers   []string `toml:"peers"`
}

// NodeIdentity returns the identity of one node. It has a key for each member key of id, so that it works with all
// servers while their key is being changed.
func NodeIdentity(id Identity, label nodekey.Label, now time.Time) (Identity, error) {
	var peers [][]byte
	for _, k := range id.Keys {
		if k.Role != rfs.KeyScheduler {
			peers = append(peers, nodekey.PeerSecret(k.Secret))
		}
	}
	node := Identity{ID: id.ID}
	for _, k := range id.WithRole(rfs.KeyMember).Keys {
		node.Keys = append(node.Keys, Key{
			Role: rfs.KeyClient, Made: now.Format(time.DateOnly), Secret: nodekey.Secret(k.Secret, label),
			Node: &nodekey.Info{Label: label, Parent: rfs.KeyID(k.Secret), Peers: peers},
		})
	}
	if len(node.Keys) == 0 {
		return node, fmt.Errorf("%w: node keys are made from a member key: run this on a server", rfs.ErrPermission)
	}
	return node, nodekey.CheckName(label.Name)
}

// node returns nil unless id has node keys. These differ only in their parents and secrets.
func (id Identity) node() *nodekey.Info {
	if len(id.Keys) == 0 {
		return nil
	}
	return id.Keys[0].Node
}

// infoOf returns Key.Node for a key of the file.
func (n *nodeEntry) infoOf(k keyEntry) (*nodekey.Info, error) {
	info := &nodekey.Info{Label: nodekey.Label{Name: n.Name, Expires: n.Expires}}
	parent, err := hex.DecodeString(k.Parent)
	if err != nil || len(parent) != len(info.Parent) || k.Role != rfs.KeyClient {
		return nil, errors.New(`a node key needs the role "client", and a parent of 16 digits`)
	}
	copy(info.Parent[:], parent)
	for _, text := range n.Peers {
		secret, err := parseSecret(text)
		if err != nil {
			return nil, err
		}
		info.Peers = append(info.Peers, secret)
	}
	return info, nodekey.CheckName(n.Name)
}

// nodeText returns the content of a node's key file.
func (id Identity) nodeText() []byte {
	n := id.node()
	b := fmt.Appendf(nil, "# The key of one node of an rfs cluster, from `rfs client key`.\nversion = 3\nid = %q\n", id.ID)
	b = fmt.Appendf(b, "\n[node]\nname = %q\nexpires = %d\npeers = [\n", n.Label.Name, n.Label.Expires)
	for _, secret := range n.Peers {
		b = fmt.Appendf(b, "  \"%x\",\n", secret)
	}
	b = append(b, "]\n"...)
	for _, k := range id.Keys {
		b = fmt.Appendf(b, "%sparent = \"%x\"\n", k.text(), k.Node.Parent)
	}
	return b
}
