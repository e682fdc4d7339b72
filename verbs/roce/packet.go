package roce

import (
	"encoding/binary"
)

// opcode is the kind of a packet (table 35).
type opcode uint8

const (
	sendFirst opcode = iota
	sendMiddle
	sendLast
	sendLastImm
	sendOnly
	sendOnlyImm
	writeFirst
	writeMiddle
	writeLast
	writeLastImm
	writeOnly
	writeOnlyImm
	readRequest
	readFirst
	readMiddle
	readLast
	readOnly
	acknowledge

	congestion opcode = 0x81 // annex A17.9
)

// traits say what follows the BTH of a packet, and which part of a message it carries.
type traits uint8

const (
	hasRETH  traits = 1 << iota // remote address, key and length
	hasAETH                     // acknowledgement
	hasImm                      // immediate data
	begins                      // first packet of a message
	ends                        // last packet of a message
	isWrite                     // part of a WRITE, as opposed to a SEND
	response                    // part of a READ response
)

var traitsOf = [...]traits{
	sendFirst: begins, sendMiddle: 0, sendLast: ends, sendLastImm: ends | hasImm,
	sendOnly: begins | ends, sendOnlyImm: begins | ends | hasImm,
	writeFirst: isWrite | begins | hasRETH, writeMiddle: isWrite, writeLast: isWrite | ends,
	writeLastImm: isWrite | ends | hasImm, writeOnly: isWrite | begins | ends | hasRETH,
	writeOnlyImm: isWrite | begins | ends | hasRETH | hasImm,
	readRequest:  hasRETH,
	readFirst:    response | hasAETH, readMiddle: response, readLast: response | hasAETH, readOnly: response | hasAETH,
	acknowledge: hasAETH,
}

// Syndromes of an AETH: the upper three bits are the kind (table 45), the lower five its value.
const (
	syndromeACK  = 0x1f // carries no credit count
	syndromeRNR  = 0x20 // receiver not ready; with the code of its timer
	syndromeNAK  = 0x60
	syndromeKind = 0xe0

	nakSequence  = syndromeNAK
	nakInvalid   = syndromeNAK | 1
	nakAccess    = syndromeNAK | 2
	nakOperation = syndromeNAK | 3
)

const (
	bthSize    = 12
	icrcSize   = 4
	maxHeader  = bthSize + 16 + 4 // the longest is that of a WRITE with immediate data
	defaultKey = 0xffff           // RoCE always uses the default P_Key

	ackRequested = 0x80 // in the byte before the PSN
	migrated     = 0x40 // set by queue pairs without an alternate path
	becn         = 0x40 // in the byte before the queue pair's number
)

// header holds the RoCE headers that precede a packet's payload.
type header struct {
	op       opcode
	traits   traits
	ack      bool // the sender asks for an acknowledgement
	qpn, psn uint32
	// RETH
	addr   uint64
	key    uint32
	length uint32
	// AETH
	syndrome uint8
	msn      uint32
	imm      uint32
}

// encode writes the header of a packet with n bytes of payload, and returns its length.
func (h *header) encode(b *[maxHeader]byte, n int) int {
	var t traits
	if h.op != congestion {
		t = traitsOf[h.op]
	}
	b[0] = byte(h.op)
	b[1] = migrated | byte(-n&3)<<4
	binary.BigEndian.PutUint16(b[2:], defaultKey)
	binary.BigEndian.PutUint32(b[4:], h.qpn)
	binary.BigEndian.PutUint32(b[8:], h.psn)
	if h.ack {
		b[8] = ackRequested
	}
	if h.op == congestion {
		b[4] = becn
	}
	at := bthSize
	if t&hasRETH != 0 {
		binary.BigEndian.PutUint64(b[at:], h.addr)
		binary.BigEndian.PutUint32(b[at+8:], h.key)
		binary.BigEndian.PutUint32(b[at+12:], h.length)
		at += 16
	}
	if t&hasAETH != 0 {
		binary.BigEndian.PutUint32(b[at:], uint32(h.syndrome)<<24|h.msn&psnMask)
		at += 4
	}
	if t&hasImm != 0 {
		binary.BigEndian.PutUint32(b[at:], h.imm)
		at += 4
	}
	return at
}

// parse reads a packet from its BTH to its ICRC, and returns its payload. It reports false if b is not a valid packet
// of a reliable connection.
func (h *header) parse(b []byte) (payload []byte, ok bool) {
	if len(b) < bthSize+icrcSize || len(b)&3 != 0 || b[1]&0xf != 0 {
		return nil, false
	}
	op := opcode(b[0])
	if op == congestion { // the rest of it is reserved
		*h = header{op: op, qpn: binary.BigEndian.Uint32(b[4:]) & psnMask}
		return nil, true
	}
	if int(op) >= len(traitsOf) {
		return nil, false
	}
	qpn, psn := binary.BigEndian.Uint32(b[4:]), binary.BigEndian.Uint32(b[8:])
	// Assign field by field: a composite literal would be built on the stack and copied, which stalls the processor.
	*h = header{}
	h.op, h.traits, h.ack, h.qpn, h.psn = op, traitsOf[op], psn>>24&ackRequested != 0, qpn&psnMask, psn&psnMask
	pad := int(b[1] >> 4 & 3)
	b = b[bthSize : len(b)-icrcSize]
	need := pad
	if h.traits&hasRETH != 0 {
		need += 16
	}
	if h.traits&hasAETH != 0 {
		need += 4
	}
	if h.traits&hasImm != 0 {
		need += 4
	}
	if len(b) < need {
		return nil, false
	}
	if h.traits&hasRETH != 0 {
		h.addr, h.key, h.length = binary.BigEndian.Uint64(b), binary.BigEndian.Uint32(b[8:]), binary.BigEndian.Uint32(b[12:])
		b = b[16:]
	}
	if h.traits&hasAETH != 0 {
		a := binary.BigEndian.Uint32(b)
		h.syndrome, h.msn = uint8(a>>24), a&psnMask
		b = b[4:]
	}
	if h.traits&hasImm != 0 {
		h.imm = binary.BigEndian.Uint32(b)
		b = b[4:]
	}
	return b[:len(b)-pad], true
}

// Packet numbers (PSNs) have 24 bits and wrap around.
const psnMask = 1<<24 - 1

// ahead returns by how much PSN a is ahead of b; it is negative if a is behind.
func ahead(a, b uint32) int { return int(int32((a-b)<<8) >> 8) }
