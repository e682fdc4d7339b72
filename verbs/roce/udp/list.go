package udp

import "rfs/verbs/roce"

// Listing describes the devices of Carriers without binding their sockets (see roce.Listed).
type Listing struct{ Carriers }

// Open implements roce.Carriers.
func (Listing) Open(name string) (roce.Carrier, error) {
	s, err := newSocket(name)
	if err != nil {
		return nil, err
	}
	return roce.NewListed(s.addr, s.index, s.mtu), nil
}
