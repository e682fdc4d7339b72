package dpdk

import "unsafe"

// Mbuf is a buffer that holds one segment of a packet. It mirrors the fields of struct rte_mbuf that rfs uses, and
// lib.c checks their offsets.
type Mbuf struct {
	bufAddr unsafe.Pointer
	bufIOVA uint64
	dataOff uint16
	_       uint16
	segs    uint16
	_       uint16
	flags   uint64
	_       uint32
	pktLen  uint32
	dataLen uint16
	_       [12]byte
	bufLen  uint16
	_       uint64
	next    *Mbuf
	_       uint64
	shinfo  unsafe.Pointer
}

const (
	// headroom is what DPDK leaves free before the bytes of a packet (RTE_PKTMBUF_HEADROOM).
	headroom  = 128
	cacheLine = 64
)

// external marks an mbuf with an attached external buffer (RTE_MBUF_F_EXTERNAL).
const external = 1 << 61

// Data returns the bytes of this piece. They are valid until the mbuf is freed or sent.
func (m *Mbuf) Data() []byte {
	return unsafe.Slice((*byte)(unsafe.Add(m.bufAddr, m.dataOff)), m.dataLen)
}

// Room returns the memory for the bytes of a new packet.
func (m *Mbuf) Room() []byte {
	return unsafe.Slice((*byte)(unsafe.Add(m.bufAddr, m.dataOff)), m.bufLen-m.dataOff)
}

// Align moves the start of Room so that byte n of the packet starts a cache line, because whole lines are copied
// faster.
func (m *Mbuf) Align(n int) { m.dataOff = uint16(headroom - cacheLine + -n&(cacheLine-1)) }

// Len returns the length of the whole packet.
func (m *Mbuf) Len() int { return int(m.pktLen) }

// Next returns the next piece of the packet, or nil.
func (m *Mbuf) Next() *Mbuf { return m.next }

// SetLen sets the length of a single-segment packet, which then consists of the first n bytes of Room.
func (m *Mbuf) SetLen(n int) { m.dataLen, m.pktLen = uint16(n), uint32(n) }

// Append chains piece to the packet whose first segment is m and whose last segment is last.
//
// Implements:
//
//	int rte_pktmbuf_chain(struct rte_mbuf *head, struct rte_mbuf *tail);
func (m *Mbuf) Append(last, piece *Mbuf) {
	last.next = piece
	m.segs++
	m.pktLen += piece.pktLen
}

// Lend attaches b as the mbuf's buffer. b must be registered with Port.Register, and stay registered until the mbuf is
// sent.
//
// Implements:
//
//	void rte_pktmbuf_attach_extbuf(struct rte_mbuf *m, void *buf_addr, rte_iova_t buf_iova, uint16_t buf_len,
//		struct rte_mbuf_ext_shared_info *shinfo);
func (m *Mbuf) Lend(b []byte) {
	m.bufAddr = unsafe.Pointer(unsafe.SliceData(b))
	m.bufIOVA = uint64(uintptr(m.bufAddr))
	m.bufLen, m.dataOff = uint16(len(b)), 0
	m.flags |= external
	m.shinfo = shinfo
	m.SetLen(len(b))
}
