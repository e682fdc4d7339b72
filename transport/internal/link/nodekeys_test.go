package link

import (
	"errors"
	"net"
	"strings"
	"testing"

	"rfs"
	"rfs/internal/base/nodekey"
	"rfs/transport"
	"rfs/transport/wire"
)

func childOf(parent Key, name string, peers ...Key) Key {
	info := &nodekey.Info{Label: nodekey.Label{Name: name, Expires: 7}, Parent: rfs.KeyID(parent.Secret)}
	for _, k := range peers {
		info.Peers = append(info.Peers, nodekey.PeerSecret(k.Secret))
	}
	return Key{nodekey.Secret(parent.Secret, info.Label), rfs.KeyClient, info}
}

func TestNodeKeyIsAClientsAndCannotBeEdited(t *testing.T) {
	member, client := secret(1, rfs.KeyMember), secret(2, rfs.KeyClient)
	srv := newTransport(t, withKeys(member, client))
	srv.AcceptNodeKeys(func(nodekey.Label) error { return nil })
	l, addr := listen(t, "tcp")
	serve(t, srv, l, roleHandler)
	if role := askRole(t, dial(t, newTransport(t, withKeys(childOf(member, "a"))), addr)); role != "client" {
		t.Errorf("the role is %q", role)
	}
	for name, edit := range map[string]func(*Key){
		"another name":      func(k *Key) { k.Node.Label.Name = "b" },
		"no expiry":         func(k *Key) { k.Node.Label.Expires = 0 },
		"no label":          func(k *Key) { k.Node = nil },
		"no name":           func(k *Key) { *k = childOf(member, "") },
		"a client's child":  func(k *Key) { *k = childOf(client, "a") },
		"the peers' secret": func(k *Key) { k.Secret, k.Node = k.Node.Peers[0], nil },
	} {
		k := childOf(member, "a", member)
		edit(&k)
		if c, err := newTransport(t, withKeys(k)).Dial(t.Context(), addr); err == nil {
			c.Close()
			t.Errorf("%s is accepted", name)
		}
	}
}

func TestNodeKeysMeetOtherClients(t *testing.T) {
	member, client := secret(1, rfs.KeyMember), secret(2, rfs.KeyClient)
	own := childOf(member, "a", member, client)
	for _, other := range []Key{childOf(member, "b", member), member, client} {
		for _, ends := range [][2]Key{{own, other}, {other, own}} {
			l, addr := listen(t, "tcp")
			serve(t, derive(t, "x", withKeys(ends[0])), l, roleHandler)
			askRole(t, dial(t, derive(t, "x", withKeys(ends[1])), addr))
		}
	}
}

func TestNodeKeyAtAReleasedServer(t *testing.T) {
	tr := newTransport(t, withKeys(childOf(secret(1, rfs.KeyMember), "a")))
	near, far := net.Pipe()
	defer near.Close()
	go func() {
		defer far.Close()
		tr.readFrame(far)
		tr.writeFrame(far, wire.TypeAck, (&wire.Ack{Major: wire.Major, Cluster: testCluster}).Append(nil))
	}()
	_, _, err := tr.handshakeClient(near, rfs.NewUUID(), 0, 0)
	if !errors.Is(err, transport.ErrRefused) || !strings.Contains(err.Error(), "upgrade rfsd") {
		t.Errorf("got %v", err)
	}
}
