package dpdk

import (
	"encoding/binary"
	"net/netip"
	"time"
)

const (
	arpRequest = 1
	arpReply   = 2

	echoReply4, echoRequest4 = 0, 8
	echoRequest6, echoReply6 = 128, 129
	solicitation             = 135
	advertisement            = 136

	sourceOption, targetOption = 1, 2
	solicited, override        = 0x40, 0x20
)

// neighbours caches the hardware addresses of the hosts that this port sends to. Incoming packets never add an entry,
// so strangers cannot fill it.
type neighbours map[netip.Addr]*neighbour

type neighbour struct {
	mac   mac
	known bool
	heard time.Time // when the neighbour last answered
	asked time.Time
}

const (
	askAgain = 100 * time.Millisecond
	// After refresh, a neighbour is resolved again, because another host may have taken over its IP address. The
	// cached hardware address is used in the meantime.
	refresh = 30 * time.Second
)

// find returns the hardware address of a neighbour, and whether to ask for it.
func (n neighbours) find(a netip.Addr, now time.Time) (at mac, known, ask bool) {
	x := n[a]
	if x == nil {
		x = &neighbour{}
		n[a] = x
	}
	if (!x.known || now.Sub(x.heard) > refresh) && now.Sub(x.asked) > askAgain {
		x.asked, ask = now, true
	}
	return x.mac, x.known, ask
}

// learn records a neighbour's hardware address, but only if this port has asked for it.
func (n neighbours) learn(a netip.Addr, at mac, now time.Time) {
	if x := n[a]; x != nil {
		x.mac, x.known, x.heard = at, true, now
	}
}

// ask returns the frame that asks for the hardware address of a.
func (h *host) ask(b []byte, a netip.Addr) []byte {
	if a.Is4() {
		return h.arp(b, arpRequest, broadcast, a)
	}
	x := a.As16()
	group := netip.AddrFrom16([16]byte{0: 0xff, 1: 2, 11: 1, 12: 0xff, 13: x[13], 14: x[14], 15: x[15]})
	m := make([]byte, 0, 32)
	m = append(append(m, solicitation, 0, 0, 0, 0, 0, 0, 0), x[:]...)
	m = append(append(m, sourceOption, 1), h.mac[:]...)
	return h.icmp6(b, mac{0x33, 0x33, 0xff, x[13], x[14], x[15]}, group, m)
}

// arp appends to b an ARP message (RFC 826) with the target address a.
func (h *host) arp(b []byte, op uint16, to mac, a netip.Addr) []byte {
	b = h.ethernet(b, to, typeARP)
	b = append(b, 0, 1, typeIPv4>>8, 0, 6, 4, 0, byte(op))
	src, dst := h.addr.As4(), a.As4()
	b = append(append(b, h.mac[:]...), src[:]...)
	if op == arpRequest {
		to = mac{}
	}
	return append(append(b, to[:]...), dst[:]...)
}

// icmp6 appends to b a frame with the ICMPv6 message m, and sets the message's checksum. The hop limit of 255 shows
// the receiver that no router has forwarded it.
func (h *host) icmp6(b []byte, at mac, to netip.Addr, m []byte) []byte {
	m[2], m[3] = 0, 0
	binary.BigEndian.PutUint16(m[2:], ^sum(m, pseudo(h.addr, to, protocolICMPv6, len(m))))
	return append(h.ip(h.ethernet(b, at, typeIPv6), to, 0, protocolICMPv6, 255, len(m)), m...)
}

// answer handles a non-RoCE packet. If the packet needs a reply, answer appends the reply's frame to b.
func (h *host) answer(b []byte, p *packet, n neighbours, now time.Time) []byte {
	m := p.body
	switch {
	case p.kind == typeARP && h.addr.Is4():
		if len(m) < 28 || [7]byte(m) != [7]byte{0, 1, typeIPv4 >> 8, 0, 6, 4, 0} {
			return b
		}
		from, source := netip.AddrFrom4([4]byte(m[14:])), mac(m[8:])
		n.learn(from, source, now)
		if m[7] == arpRequest && netip.AddrFrom4([4]byte(m[24:])) == h.addr {
			return h.arp(b, arpReply, source, from)
		}
	case p.kind == typeIPv4 && p.protocol == protocolICMP && p.to == h.addr && len(m) >= 8 && m[0] == echoRequest4 && sum(m, 0) == 0xffff:
		b = h.ip(h.ethernet(b, p.source, typeIPv4), p.from, 0, protocolICMP, hopLimit, len(m))
		at := len(b)
		b = append(b, m...)
		b[at], b[at+2], b[at+3] = echoReply4, 0, 0
		binary.BigEndian.PutUint16(b[at+2:], ^sum(b[at:], 0))
	case p.kind == typeIPv6 && p.protocol == protocolICMPv6 && len(m) >= 8 && sum(m, pseudo(p.from, p.to, protocolICMPv6, len(m))) == 0xffff:
		return h.answer6(b, p, n, now)
	}
	return b
}

// answer6 handles a message of ICMPv6: an echo request, or neighbour discovery (RFC 4861).
func (h *host) answer6(b []byte, p *packet, n neighbours, now time.Time) []byte {
	m := p.body
	switch {
	case m[0] == echoRequest6 && p.to == h.addr:
		r := append([]byte(nil), m...)
		r[0] = echoReply6
		return h.icmp6(b, p.source, p.from, r)
	case p.hops != 255 || len(m) < 24:
	case m[0] == advertisement:
		if at, ok := option(m[24:], targetOption); ok {
			n.learn(netip.AddrFrom16([16]byte(m[8:])), at, now)
		}
	case m[0] == solicitation && netip.AddrFrom16([16]byte(m[8:])) == h.addr:
		to, flags := p.from, byte(solicited|override)
		if to.IsUnspecified() { // duplicate address detection
			to, flags = netip.IPv6LinkLocalAllNodes(), override
		}
		x := h.addr.As16()
		r := append([]byte{advertisement, 0, 0, 0, flags, 0, 0, 0}, x[:]...)
		return h.icmp6(b, p.source, to, append(append(r, targetOption, 1), h.mac[:]...))
	}
	return b
}

// option returns the hardware address in an option of neighbour discovery.
func option(b []byte, kind byte) (at mac, ok bool) {
	for len(b) >= 8 && b[1] != 0 && int(b[1])*8 <= len(b) {
		if b[0] == kind {
			return mac(b[2:8]), true
		}
		b = b[int(b[1])*8:]
	}
	return at, false
}
