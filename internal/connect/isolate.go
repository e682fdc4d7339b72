package connect

import (
	"errors"

	"rfs/rdma"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/tcp"
	"rfs/verbs/roce"
)

// Isolate returns a network for links between clients, with a separate arena. An RDMA key gives access to a whole
// arena chunk, and is valid on all queue pairs of a protection domain. The new network therefore also has separate
// protection domains, so that its peers cannot reach n's memory with any key. It must be closed before n. Isolate is
// meant for rfs's own mount.
func (n *Network) Isolate() (interface {
	Private(label string) (transport.Transport, *arena.Arena, error)
	Close() error
}, error) {
	a, err := arena.New(arena.Config{Bytes: n.Arena.Stats().Limit}) // it maps only what is used
	if err != nil {
		return nil, err
	}
	isolated := &Network{Arena: a, Transport: n.Transport}
	if n.fabric != nil {
		fc := *n.fabricConfig
		fc.Memory, fc.Busy, fc.Changed = a, false, nil // only n busy-polls and is notified of port changes
		if p, ok := fc.Provider.(*roce.Provider); ok {
			fc.Provider = p.Copying()
		}
		if isolated.fabric, err = rdma.Open(fc); err != nil {
			return nil, errors.Join(err, isolated.Close())
		}
	}
	return isolated, nil
}

// Private returns a transport for links between clients, and the arena of its payload (tcp.Transport.Derive).
// By RDMA its peers can reach all of that arena: see Isolate.
func (n *Network) Private(label string) (transport.Transport, *arena.Arena, error) {
	var fabric tcp.Fabric
	if n.fabric != nil { // a nil *Fabric in the interface would not be nil
		fabric = n.fabric
	}
	t, err := n.Transport.DeriveOver(label, fabric)
	if err != nil {
		return nil, nil, err
	}
	return t, n.Arena, nil
}
