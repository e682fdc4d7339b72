package roce

import (
	"encoding/binary"
	"hash/crc32"
	"net/netip"
)

// Packet is an outgoing packet: its RoCE headers and its payload.
type Packet struct {
	Head, Payload []byte

	head [maxHeader]byte
	tail [3 + icrcSize]byte
}

// Len returns the length of the packet with its ICRC.
func (p *Packet) Len() int { return len(p.Head) + (len(p.Payload)+3)&^3 + icrcSize }

// Flow computes the ICRCs of packets between two addresses. It is for one goroutine at a time.
type Flow struct {
	From, To netip.AddrPort

	// Consecutive packets mostly have the same IP and UDP headers, so crc caches their part of the ICRC.
	n       int
	id      uint16
	crc     uint32
	covered [maxCovered]byte
}

// begin returns the ICRC over the IP and UDP headers of a packet of n bytes.
func (f *Flow) begin(n int, id uint16) uint32 {
	if n != f.n || id != f.id {
		f.n, f.id = n, id
		f.crc = crc32.ChecksumIEEE(cover(&f.covered, f.From, f.To, id, n))
	}
	return f.crc
}

// Seal returns the padding and the ICRC that follow the payload of a packet. id is the identification of the IPv4
// packet, which must not be fragmented.
func (f *Flow) Seal(p *Packet, id uint16) []byte {
	return p.end(update(updateHead(f.begin(p.Len(), id), p.Head), p.Payload))
}

// Append appends the whole packet to b, which must have the capacity. It reads the payload only once, unlike Seal
// followed by a copy.
func (f *Flow) Append(b []byte, p *Packet, id uint16) []byte {
	crc := updateHead(f.begin(p.Len(), id), p.Head)
	b = append(b, p.Head...)
	n := len(b)
	b = b[:n+len(p.Payload)]
	return append(b, p.end(updateCopy(crc, b[n:], p.Payload))...)
}

// end returns the padding and the ICRC that follow the payload. crc covers everything up to the end of the payload.
func (p *Packet) end(crc uint32) []byte {
	pad := -len(p.Payload) & 3
	if pad > 0 {
		clear(p.tail[:pad])
		crc = crc32.Update(crc, crc32.IEEETable, p.tail[:pad])
	}
	binary.LittleEndian.PutUint32(p.tail[pad:], crc)
	return p.tail[:pad+icrcSize]
}

const (
	udpSize    = 8
	ipv4Size   = 20
	ipv6Size   = 40
	maxCovered = 8 + ipv6Size + udpSize
)

// cover builds the pseudo-header that the ICRC covers before the BTH, for a packet of n bytes (annex A17.3.3). It
// consists of eight bytes of ones, the IP header and the UDP header. Fields that can change in transit are set to
// ones.
func cover(b *[maxCovered]byte, from, to netip.AddrPort, id uint16, n int) []byte {
	for i := range b {
		b[i] = 0xff
	}
	ip, size := b[8:], ipv6Size
	if to.Addr().Is4() {
		size = ipv4Size
		ip[0] = 0x45
		binary.BigEndian.PutUint16(ip[2:], uint16(ipv4Size+udpSize+n))
		binary.BigEndian.PutUint16(ip[4:], id)
		binary.BigEndian.PutUint16(ip[6:], 0x4000) // do not fragment
		ip[9] = protocolUDP
		src, dst := from.Addr().As4(), to.Addr().As4()
		copy(ip[12:], src[:])
		copy(ip[16:], dst[:])
	} else {
		ip[0] = 0x6f
		binary.BigEndian.PutUint16(ip[4:], uint16(udpSize+n))
		ip[6] = protocolUDP
		src, dst := from.Addr().As16(), to.Addr().As16()
		copy(ip[8:], src[:])
		copy(ip[24:], dst[:])
	}
	udp := ip[size:]
	binary.BigEndian.PutUint16(udp, from.Port())
	binary.BigEndian.PutUint16(udp[2:], to.Port())
	binary.BigEndian.PutUint16(udp[4:], uint16(udpSize+n))
	return b[:8+size+udpSize]
}

const protocolUDP = 17

// intact verifies the ICRC of a received packet. The ICRC covers the IPv4 identification field, which a UDP socket
// does not reveal. So the packet is accepted if any identification would make the ICRC match, which leaves 16 of its
// 32 bits as a check.
func (f *Flow) intact(d *Datagram) bool {
	if d.From != f.From {
		f.From, f.n = d.From, 0
	}
	b := d.Bytes[:len(d.Bytes)-icrcSize]
	got := binary.LittleEndian.Uint32(d.Bytes[len(b):])
	want := update(updateHead(f.begin(len(d.Bytes), 0), b[:bthSize]), b[bthSize:])
	if got == want || !f.To.Addr().Is4() {
		return got == want
	}
	// The distance from the identification field to the ICRC is the packet's length plus 20 bytes.
	words := (len(d.Bytes) + 20) / 4
	return words < len(divisors) && multiply(divisors[words], got^want) < 1<<16
}

// A CRC is a polynomial over GF(2), whose highest bit is the coefficient of x^0. Each further 32 bits of message
// multiply it by x^32. divisors[i] is x^(-32 i), which undoes i such steps.
var divisors = func() (d [(maxPacket + 20 + 3) / 4]uint32) {
	v := uint32(1) << 31
	for i := range d {
		d[i] = v
		for range 32 {
			if v&(1<<31) != 0 {
				v = (v^crc32.IEEE)<<1 | 1
			} else {
				v <<= 1
			}
		}
	}
	return d
}()

// maxPacket is the longest packet, with 4096 bytes of payload.
const maxPacket = maxHeader + 4096 + icrcSize

// multiply returns the product of two polynomials, modulo the CRC polynomial.
func multiply(a, b uint32) (product uint32) {
	for ; a != 0; a <<= 1 {
		if a&(1<<31) != 0 {
			product ^= b
		}
		b = b>>1 ^ crc32.IEEE&-(b&1)
	}
	return product
}
