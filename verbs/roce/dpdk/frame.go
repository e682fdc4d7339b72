package dpdk

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"net/netip"

	"rfs/verbs/roce"
)

// mac is a hardware address.
type mac [6]byte

var broadcast = mac{0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

const (
	ethernetSize = 14
	tagSize      = 4
	ipv4Size     = 20
	ipv6Size     = 40
	udpSize      = 8
	maxHeaders   = ethernetSize + tagSize + ipv6Size + udpSize

	typeIPv4 = 0x0800
	typeARP  = 0x0806
	typeVLAN = 0x8100
	typeIPv6 = 0x86dd

	protocolICMP   = 1
	protocolUDP    = 17
	protocolICMPv6 = 58

	congested = 3 // in the traffic class: a switch has marked the packet
	hopLimit  = 64
)

// host holds the addresses of a port.
type host struct {
	mac  mac
	addr netip.Addr
	vlan uint16 // 0: packets have no tag
}

// ethernet appends the header of a frame.
func (h *host) ethernet(b []byte, to mac, kind uint16) []byte {
	b = append(append(b, to[:]...), h.mac[:]...)
	if h.vlan != 0 {
		b = binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, typeVLAN), h.vlan)
	}
	return binary.BigEndian.AppendUint16(b, kind)
}

// ip appends the header of an IP packet with n bytes of payload. class is its traffic class.
func (h *host) ip(b []byte, to netip.Addr, class, protocol, hops uint8, n int) []byte {
	if to.Is4() {
		at := len(b)
		b = append(b, 0x45, class)
		b = binary.BigEndian.AppendUint16(b, uint16(ipv4Size+n))
		b = append(b, 0, 0, 0x40, 0, hops, protocol, 0, 0) // identification 0, not to be fragmented
		src, dst := h.addr.As4(), to.As4()
		b = append(append(b, src[:]...), dst[:]...)
		binary.BigEndian.PutUint16(b[at+10:], ^sum(b[at:], 0))
		return b
	}
	b = append(b, 0x60|class>>4, class<<4, 0, 0)
	b = binary.BigEndian.AppendUint16(b, uint16(n))
	b = append(b, protocol, hops)
	src, dst := h.addr.As16(), to.As16()
	return append(append(b, src[:]...), dst[:]...)
}

// udp appends the Ethernet, IP and UDP headers for a RoCE packet of n bytes.
func (h *host) udp(b []byte, to netip.Addr, class uint8, at mac, from uint16, n int) []byte {
	kind := uint16(typeIPv6)
	if to.Is4() {
		kind = typeIPv4
	}
	b = h.ip(h.ethernet(b, at, kind), to, class, protocolUDP, hopLimit, udpSize+n)
	b = binary.BigEndian.AppendUint16(b, from)
	b = binary.BigEndian.AppendUint16(b, roce.Port)
	b = binary.BigEndian.AppendUint16(b, uint16(udpSize+n))
	return append(b, 0, 0) // over IPv4 the checksum is optional, and the ICRC is a better one
}

// sum adds b to an Internet checksum (RFC 1071). It does not take the final complement.
func sum(b []byte, start uint64) uint16 {
	s, carry := start, uint64(0)
	for len(b) >= 8 {
		s, carry = bits.Add64(s, binary.BigEndian.Uint64(b), carry)
		b = b[8:]
	}
	var rest [8]byte
	copy(rest[:], b)
	s, carry = bits.Add64(s, binary.BigEndian.Uint64(rest[:]), carry)
	s, carry = bits.Add64(s, 0, carry)
	s += carry
	s = s>>32 + s&0xffffffff
	s = s>>32 + s&0xffffffff
	s = s>>16 + s&0xffff
	s = s>>16 + s&0xffff
	return uint16(s)
}

// pseudo returns the checksum of the IPv6 pseudo-header of a UDP or ICMPv6 packet.
func pseudo(from, to netip.Addr, protocol uint8, n int) uint64 {
	src, dst := from.As16(), to.As16()
	return uint64(sum(src[:], uint64(sum(dst[:], uint64(n)+uint64(protocol)))))
}

// packet is a parsed Ethernet frame.
type packet struct {
	source   mac
	kind     uint16 // EtherType
	from, to netip.Addr
	protocol uint8
	marked   bool // has a congestion mark (ECN)
	hops     uint8
	body     []byte // the IP payload, or the Ethernet payload if the frame is not IP
}

// parse reads a frame. It reports false for one that is damaged, or not for this port.
func (p *packet) parse(h *host, b []byte) bool {
	if len(b) < ethernetSize || b[0]&1 == 0 && mac(b) != h.mac {
		return false
	}
	*p = packet{source: mac(b[6:]), kind: binary.BigEndian.Uint16(b[12:])}
	vlan := uint16(0)
	b = b[ethernetSize:]
	if p.kind == typeVLAN {
		if len(b) < tagSize {
			return false
		}
		vlan, p.kind = binary.BigEndian.Uint16(b)&0xfff, binary.BigEndian.Uint16(b[2:])
		b = b[tagSize:]
	}
	p.body = b
	if vlan != h.vlan {
		return false
	}
	switch p.kind {
	case typeIPv4:
		if len(b) < ipv4Size || b[0] != 0x45 || sum(b[:ipv4Size], 0) != 0xffff {
			return false
		}
		n := int(binary.BigEndian.Uint16(b[2:]))
		if n < ipv4Size || n > len(b) || binary.BigEndian.Uint16(b[6:])&0x3fff != 0 { // a fragment
			return false
		}
		p.marked, p.hops, p.protocol = b[1]&3 == congested, b[8], b[9]
		p.from, p.to = netip.AddrFrom4([4]byte(b[12:])), netip.AddrFrom4([4]byte(b[16:]))
		p.body = b[ipv4Size:n]
	case typeIPv6:
		if len(b) < ipv6Size || b[0]>>4 != 6 {
			return false
		}
		n := int(binary.BigEndian.Uint16(b[4:]))
		if n > len(b)-ipv6Size {
			return false
		}
		p.marked, p.protocol, p.hops = b[1]>>4&3 == congested, b[6], b[7]
		p.from, p.to = netip.AddrFrom16([16]byte(b[8:])), netip.AddrFrom16([16]byte(b[24:]))
		p.body = b[ipv6Size : ipv6Size+n]
	}
	return true
}

// datagram returns the RoCE packet in p, if there is one. It keeps no state about the sender.
func (p *packet) datagram(h *host) (d roce.Datagram, ok bool) {
	b := p.body
	if p.protocol != protocolUDP || p.to != h.addr || len(b) < udpSize || binary.BigEndian.Uint16(b[2:]) != roce.Port {
		return d, false
	}
	n := int(binary.BigEndian.Uint16(b[4:]))
	if n < udpSize || n > len(b) {
		return d, false
	}
	return roce.Datagram{From: netip.AddrPortFrom(p.from, binary.BigEndian.Uint16(b)), Bytes: b[udpSize:n], Congested: p.marked}, true
}

// last caches the headers of the most recently received RoCE packet. Most packets have the same headers as the
// previous one, and need not be parsed.
type last struct {
	from      netip.AddrPort
	congested bool
	frame     int // length of the frame
	packet    int // length of the RoCE packet in it
	headers   []byte
	backing   [maxHeaders]byte
}

// datagram returns the RoCE packet in frame b if the frame's headers match the cached ones. It ignores their last two
// bytes, the UDP checksum.
func (l *last) datagram(b []byte) (d roce.Datagram, ok bool) {
	n := len(l.headers)
	if n == 0 || len(b) != l.frame || !bytes.Equal(b[:n-2], l.headers[:n-2]) {
		return d, false
	}
	return roce.Datagram{From: l.from, Bytes: b[n:][:l.packet], Congested: l.congested}, true
}

// note caches the headers of frame b, which contains the packet d.
func (l *last) note(b []byte, d *roce.Datagram) {
	l.from, l.congested, l.frame, l.packet = d.From, d.Congested, len(b), len(d.Bytes)
	l.headers = append(l.backing[:0], b[:cap(b)-cap(d.Bytes)]...)
}
