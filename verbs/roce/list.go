package roce

import (
	"net/netip"

	"rfs/verbs"
)

// Listed is a Carrier that describes a device without opening it, and carries no packets. It works even while another
// process uses the address.
type Listed struct {
	addr       netip.Addr
	index, mtu int
	closed     chan struct{}
}

// NewListed returns a carrier with an address, on the interface of that index (0: none), for IP packets of mtu bytes.
func NewListed(addr netip.Addr, index, mtu int) *Listed {
	return &Listed{addr, index, mtu, make(chan struct{})}
}

func (l *Listed) Addr() netip.Addr                 { return l.addr }
func (l *Listed) Interface() int                   { return l.index }
func (l *Listed) MTU() int                         { return l.mtu }
func (l *Listed) Loops() bool                      { return false }
func (l *Listed) Window() int                      { return 0 }
func (l *Listed) Send(netip.Addr, uint8, []Packet) {}

// Receive implements Carrier.
func (l *Listed) Receive(func([]Datagram)) error {
	<-l.closed
	return verbs.ErrClosed
}

// Close implements Carrier.
func (l *Listed) Close() error {
	close(l.closed)
	return nil
}
