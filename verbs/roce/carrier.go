package roce

import (
	"net/netip"
)

// Port is the UDP port of RoCE v2.
const Port = 4791

// Carrier carries the packets of one address.
type Carrier interface {
	// Addr is the address, and the port's only GID. Interface is the index of its network interface, or 0.
	Addr() netip.Addr
	Interface() int
	// Loops reports whether packets to its own address come back. Those of a network card are lost.
	Loops() bool
	// MTU is the longest IP packet in bytes.
	MTU() int
	// Window is how many bytes may be under way to this end, because it has buffers for them.
	Window() int
	// Send sends packets to one address, in order. class is the traffic class of their IP headers: DSCP and ECN. Packets may
	// be lost. Their memory is free again when it returns. Any goroutine may call it. Without packets it only finds the way to the
	// address, so that the first packet, which may be the only refusal of a request, is not lost.
	Send(to netip.Addr, class uint8, packets []Packet)
	// Receive calls f with the packets that arrive, some at a time, until Close. Their memory is free again when f returns.
	Receive(f func([]Datagram)) error
	Close() error
}

// Lender is a Carrier that can send payload from where it is, without a copy. Lend gets the memory from which payload will come. It must
// not be mapped anew before the port is closed, because the device may know its pages until then.
type Lender interface {
	Lend(mem []byte)
}

// Counter is a Carrier that has counts of its own.
type Counter interface {
	Count() Counts
}

// Counts are those of a port of DPDK.
type Counts struct {
	Unsent int64 // packets lost here, because the port had no room or did not know its neighbour
	Missed int64 // packets that arrived when the port had no room
	Lent   int64 // bytes of payload that the device read from where they were
	Copied int64 // bytes of payload that were copied into packets
}

// Datagram is a packet that has arrived.
type Datagram struct {
	From netip.AddrPort
	// Bytes are the packet from its BTH to its ICRC.
	Bytes []byte
	// Congested says that a switch has marked the packet.
	Congested bool
}
