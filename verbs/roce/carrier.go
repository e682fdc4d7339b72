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
	// Loops reports whether packets sent to the carrier's own address are delivered. A network card loses them.
	Loops() bool
	// MTU is the longest IP packet in bytes.
	MTU() int
	// Window is how many bytes may be in flight to this end without overflowing its buffers.
	Window() int
	// Send sends packets to one address, in order, and may lose them. class is the IP traffic class (DSCP and ECN).
	// The packets' memory may be reused when Send returns. Any goroutine may call it.
	//
	// Without packets, Send only resolves the peer's hardware address. That keeps the first real packet from being
	// lost, which matters if it is a NAK that is never repeated.
	Send(to netip.Addr, class uint8, packets []Packet)
	// Receive calls f with each batch of incoming packets, until Close. The packets' memory is valid only until f
	// returns.
	Receive(f func([]Datagram)) error
	Close() error
}

// Lender is a Carrier that can send payload without copying it. Lend registers memory from which payload will come.
// That memory must not be remapped until the port is closed, because the device may keep referring to its pages.
type Lender interface {
	Lend(mem []byte)
}

// Counter is a Carrier that keeps its own statistics.
type Counter interface {
	Count() Counts
}

// Counts holds the statistics of a DPDK port.
type Counts struct {
	Unsent int64 // packets dropped because the port was full or did not know the neighbour
	Missed int64 // incoming packets dropped because the port was full
	Lent   int64 // bytes of payload sent without a copy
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
