package dpdk

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"rfs/cgo/dpdk"
	"rfs/verbs/roce"
)

// sendWait is how long a sender waits for room in a full transmit queue before it drops its packets.
const sendWait = time.Millisecond

func (p *port) Send(to netip.Addr, class uint8, packets []roce.Packet) {
	p.sending.Lock()
	defer p.sending.Unlock()
	at, ok := p.locate(to)
	if !ok {
		p.stats.unsent.Add(int64(len(packets)))
		return
	}
	if len(packets) > 0 {
		p.headers.follow(route{to, class, at, 0xc000 | binary.BigEndian.Uint16(packets[0].Head[6:])}, p.addr)
	}
	for some := range slices.Chunk(packets, burstSize) {
		lent := 0
		for i := range some {
			if p.lends(some[i].Payload) {
				lent++
			}
		}
		m, more := p.mbufs[:len(some)], p.mbufs[len(some):][:2*lent]
		if !p.tx.Get(p.mbufs[:len(m)+len(more)]) {
			p.stats.unsent.Add(int64(len(some)))
			continue
		}
		for i := range some {
			if !p.lends(some[i].Payload) {
				p.fill(m[i], &some[i], nil)
				continue
			}
			p.fill(m[i], &some[i], more[:2])
			more = more[2:]
		}
		if n := p.dev.Send(m, sendWait); n < len(m) {
			p.stats.unsent.Add(int64(len(m) - n))
			dpdk.Free(m[n:])
		}
	}
}

// route is where the packets of one queue pair go. Each queue pair has its own UDP source port, which switches use to
// spread traffic over their links.
type route struct {
	to    netip.Addr
	class uint8
	at    mac
	port  uint16
}

// headers caches the Ethernet, IP and UDP headers, which are usually the same for consecutive packets.
type headers struct {
	route
	flow    roce.Flow
	n       int // length of the RoCE packet for which bytes was built
	bytes   []byte
	backing [maxHeaders]byte
}

func (h *headers) follow(w route, from netip.Addr) {
	if h.route != w {
		*h = headers{route: w, flow: roce.Flow{From: netip.AddrPortFrom(from, w.port), To: netip.AddrPortFrom(w.to, roce.Port)}}
	}
}

// fill writes the packet x into m. If more has two further mbufs, the payload is attached without a copy.
func (p *port) fill(m *dpdk.Mbuf, x *roce.Packet, more []*dpdk.Mbuf) {
	h := &p.headers
	if n := x.Len(); n != h.n {
		h.n, h.bytes = n, p.udp(h.backing[:0], h.to, h.class, h.at, h.port, n)
	}
	if more == nil {
		m.Align(len(h.bytes) + len(x.Head))
	}
	b := append(m.Room()[:0], h.bytes...)
	if more == nil {
		p.stats.copied.Add(int64(len(x.Payload)))
		b = h.flow.Append(b, x, 0)
		p.checksum(b[len(h.bytes)-udpSize:], nil, nil)
		m.SetLen(len(b))
		return
	}
	tail := h.flow.Seal(x, 0)
	b = append(b, x.Head...)
	p.checksum(b[len(h.bytes)-udpSize:], x.Payload, tail)
	p.stats.lent.Add(int64(len(x.Payload)))
	payload, end := more[0], more[1]
	m.SetLen(len(b))
	payload.Lend(x.Payload)
	end.SetLen(copy(end.Room(), tail))
	m.Append(m, payload)
	m.Append(payload, end)
}

// checksum sets the UDP checksum of an IPv6 packet, because kernel sockets require one. The packet is given in up to
// three pieces.
func (p *port) checksum(udp, payload, tail []byte) {
	h := &p.headers
	if h.to.Is4() {
		return
	}
	c := sum(udp, pseudo(p.addr, h.to, protocolUDP, udpSize+h.n))
	odd := len(payload) & 1 // sum pads an odd payload with a zero, which stands for the first byte of tail
	if c = ^sum(tail[odd:], uint64(sum(payload, uint64(c)))); c == 0 {
		c = 0xffff
	}
	binary.BigEndian.PutUint16(udp[6:], c)
}

// locate returns the hardware address of the next hop to a peer, which is the peer itself or the gateway. If the
// address is unknown, locate sends a request for it and reports false. The caller then drops its packets, which are
// soon retransmitted. p.sending is held.
func (p *port) locate(to netip.Addr) (at mac, ok bool) {
	if !p.running {
		return at, false
	}
	if !p.cfg.Addr.Contains(to) {
		if to = p.cfg.Gateway; !to.IsValid() {
			return at, false
		}
	}
	at, ok, ask := p.neighbours.find(to, time.Now())
	if m := p.mbufs[:1]; ask && p.tx.Get(m) {
		m[0].SetLen(len(p.ask(m[0].Room()[:0], to)))
		if p.dev.Send(m, 0) == 0 {
			dpdk.Free(m)
		}
	}
	return at, ok
}
