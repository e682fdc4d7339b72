package wire

import "fmt"

// Sizes of the sub-headers in bytes.
const (
	ReqHeaderSize  = 32
	RespHeaderSize = 16
	RangeSize      = 16
	GrantSize      = 24
	LentSize       = 32
)

// ReqHeader opens the body of a REQ. The operation's header and inline payload follow.
type ReqHeader struct {
	Op        Op
	Attempt   uint16 // counts up each time that the request is sent again
	HeaderLen uint32
	SrcLen    uint32 // length of the memory that the server may pull
	DstLen    uint32 // length of the memory that the server may push into
	Trace     uint64
	InlineLen uint32 // 0, or SrcLen
	LentLen   uint32 // 0, or LentSize
}

// Put writes h into the first ReqHeaderSize bytes of b.
func (h *ReqHeader) Put(b []byte) {
	_ = b[ReqHeaderSize-1]
	le.PutUint16(b, uint16(h.Op))
	le.PutUint16(b[2:], h.Attempt)
	le.PutUint32(b[4:], h.HeaderLen)
	le.PutUint32(b[8:], h.SrcLen)
	le.PutUint32(b[12:], h.DstLen)
	le.PutUint64(b[16:], h.Trace)
	le.PutUint32(b[24:], h.InlineLen)
	le.PutUint32(b[28:], h.LentLen)
}

// Parse reads the whole body of a REQ and checks that its lengths agree.
func (h *ReqHeader) Parse(body []byte) error {
	if len(body) < ReqHeaderSize {
		return fmt.Errorf("%w: REQ of %d bytes", ErrFrame, len(body))
	}
	*h = ReqHeader{
		Op:        Op(le.Uint16(body)),
		Attempt:   le.Uint16(body[2:]),
		HeaderLen: le.Uint32(body[4:]),
		SrcLen:    le.Uint32(body[8:]),
		DstLen:    le.Uint32(body[12:]),
		Trace:     le.Uint64(body[16:]),
		InlineLen: le.Uint32(body[24:]),
		LentLen:   le.Uint32(body[28:]),
	}
	switch {
	case uint64(h.HeaderLen)+uint64(h.InlineLen)+uint64(h.LentLen) != uint64(len(body)-ReqHeaderSize),
		h.LentLen != 0 && h.LentLen != LentSize,
		h.InlineLen != 0 && h.InlineLen != h.SrcLen,
		h.SrcLen > maxPayload, h.DstLen > maxPayload:
		return fmt.Errorf("%w: REQ of %d bytes with header %d, src %d, dst %d, inline %d, lent %d",
			ErrFrame, len(body), h.HeaderLen, h.SrcLen, h.DstLen, h.InlineLen, h.LentLen)
	}
	return nil
}

const maxPayload = 4 << 20

// Remote is the address of memory in a peer's process, and the key by which a device reaches it.
type Remote struct {
	Addr uint64
	Key  uint32
}

// Lent describes the memory that a client lends. It ends the body of a REQ on a queue pair, and on
// a Unix socket.
type Lent struct {
	Src, Dst Remote
	SrcCRC   uint32 // CRC32C of src
	Checked  bool   // SrcCRC is set, because the operation has no checksums of its own
	Takes    bool   // the client can copy pushed payload from the server's memory
}

// Put writes l into the first LentSize bytes of b.
func (l *Lent) Put(b []byte) {
	_ = b[LentSize-1]
	le.PutUint64(b, l.Src.Addr)
	le.PutUint64(b[8:], l.Dst.Addr)
	le.PutUint32(b[16:], l.Src.Key)
	le.PutUint32(b[20:], l.Dst.Key)
	le.PutUint32(b[24:], l.SrcCRC)
	le.PutUint32(b[28:], uint32(flagIf(l.Checked)|flagIf(l.Takes)<<1))
}

// Parse reads the first LentSize bytes of b.
func (l *Lent) Parse(b []byte) error {
	if len(b) < LentSize {
		return fmt.Errorf("%w: lent memory in %d bytes", ErrFrame, len(b))
	}
	*l = Lent{Src: Remote{le.Uint64(b), le.Uint32(b[16:])}, Dst: Remote{le.Uint64(b[8:]), le.Uint32(b[20:])}, SrcCRC: le.Uint32(b[24:]), Checked: b[28]&1 != 0, Takes: b[28]&2 != 0}
	return nil
}

// RespHeader opens the body of a RESP. The reply's header and the pushed payload follow.
type RespHeader struct {
	HeaderLen uint32
	PushedLen uint32 // payload in this message
	PlacedLen uint32 // payload that the server's device has written to the client's dst
	PlacedCRC uint32 // checksum of that payload; not set with FlagOwnCRC
}

// Put writes h into the first RespHeaderSize bytes of b.
func (h *RespHeader) Put(b []byte) {
	_ = b[RespHeaderSize-1]
	le.PutUint32(b, h.HeaderLen)
	le.PutUint32(b[4:], h.PushedLen)
	le.PutUint32(b[8:], h.PlacedLen)
	le.PutUint32(b[12:], h.PlacedCRC)
}

// Parse reads the start of a RESP's body, whose whole length is n.
func (h *RespHeader) Parse(b []byte, n int) error {
	if n < RespHeaderSize || len(b) < RespHeaderSize {
		return fmt.Errorf("%w: RESP of %d bytes", ErrFrame, n)
	}
	*h = RespHeader{HeaderLen: le.Uint32(b), PushedLen: le.Uint32(b[4:]), PlacedLen: le.Uint32(b[8:]), PlacedCRC: le.Uint32(b[12:])}
	if h.HeaderLen > 8<<10 || h.PlacedLen > maxPayload || h.PlacedLen > 0 && h.PushedLen > 0 || uint64(h.HeaderLen)+uint64(h.PushedLen) != uint64(n-RespHeaderSize) {
		return fmt.Errorf("%w: RESP of %d bytes with header %d, pushed %d, placed %d", ErrFrame, n, h.HeaderLen, h.PushedLen, h.PlacedLen)
	}
	return nil
}

// Range is a range of the client's src. It is the whole body of a PULL, and the start of the body of a DATA.
type Range struct {
	Off, Len uint32
	Pull     uint32 // tells the pulls of one request apart
}

// Put writes r into the first RangeSize bytes of b.
func (r *Range) Put(b []byte) {
	_ = b[RangeSize-1]
	le.PutUint32(b, r.Off)
	le.PutUint32(b[4:], r.Len)
	le.PutUint32(b[8:], r.Pull)
	le.PutUint32(b[12:], 0)
}

// Parse reads the first RangeSize bytes of b.
func (r *Range) Parse(b []byte) error {
	if len(b) < RangeSize {
		return fmt.Errorf("%w: range of %d bytes", ErrFrame, len(b))
	}
	*r = Range{Off: le.Uint32(b), Len: le.Uint32(b[4:]), Pull: le.Uint32(b[8:])}
	if uint64(r.Off)+uint64(r.Len) > maxPayload {
		return fmt.Errorf("%w: range of %d bytes from %d", ErrFrame, r.Len, r.Off)
	}
	return nil
}

// Grant is the body of a CREDIT. It bounds the requests, and the bytes of src and dst, that the
// client may have under way. It replaces grants with a lower serial.
type Grant struct {
	Messages uint32
	Serial   uint32
	Bytes    uint64
	Cookie   uint64 // identifies this client's session on the server; if it changes, cached replies were lost
}

// Put writes g into the first GrantSize bytes of b.
func (g *Grant) Put(b []byte) {
	_ = b[GrantSize-1]
	le.PutUint32(b, g.Messages)
	le.PutUint32(b[4:], g.Serial)
	le.PutUint64(b[8:], g.Bytes)
	le.PutUint64(b[16:], g.Cookie)
}

// Parse reads the first GrantSize bytes of b.
func (g *Grant) Parse(b []byte) error {
	if len(b) < GrantSize {
		return fmt.Errorf("%w: CREDIT of %d bytes", ErrFrame, len(b))
	}
	*g = Grant{Messages: le.Uint32(b), Serial: le.Uint32(b[4:]), Bytes: le.Uint64(b[8:]), Cookie: le.Uint64(b[16:])}
	if g.Messages == 0 || g.Bytes == 0 {
		return fmt.Errorf("%w: CREDIT of %d messages, %d bytes", ErrFrame, g.Messages, g.Bytes)
	}
	return nil
}
