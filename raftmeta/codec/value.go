package codec

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"rfs"
)

// valueVersion is the first byte of each value.
const valueVersion = 1

// ErrValue is wrapped by the errors of values that do not decode.
var ErrValue = errors.New("malformed value")

// Encoder appends numbers and names to a value.
type Encoder []byte

func (e *Encoder) U8(v uint8)   { *e = append(*e, v) }
func (e *Encoder) U16(v uint16) { *e = binary.LittleEndian.AppendUint16(*e, v) }
func (e *Encoder) U32(v uint32) { *e = binary.LittleEndian.AppendUint32(*e, v) }
func (e *Encoder) U64(v uint64) { *e = binary.LittleEndian.AppendUint64(*e, v) }
func (e *Encoder) I64(v int64)  { e.U64(uint64(v)) }
func (e *Encoder) num(v uint64) { *e = binary.AppendUvarint(*e, v) }
func (e *Encoder) str(s string) { e.num(uint64(len(s))); *e = append(*e, s...) }
func (e *Encoder) Tag(t rfs.Tag) {
	*e = append(*e, make([]byte, rfs.TagSize)...)
	rfs.PutTag((*e)[len(*e)-rfs.TagSize:], t)
}

// Layout appends 16 bytes.
func (e *Encoder) Layout(l rfs.Layout) {
	e.U16(uint16(l.Pool))
	e.U8(l.K)
	e.U8(l.M)
	e.U32(uint32(l.Start))
	e.U32(l.Unit)
	e.U32(l.Cell)
}

// Decoder reads a value. After the first missing or malformed field it returns zeros, and End returns an error.
type Decoder struct {
	b   []byte
	bad bool
}

// NewEncoder starts a value with the version byte. size is a capacity hint.
func NewEncoder(size int) Encoder { return append(make(Encoder, 0, size), valueVersion) }

// NewDecoder begins to read a value, and checks its version.
func NewDecoder(b []byte) *Decoder {
	d := &Decoder{b: b}
	d.Check(d.U8() == valueVersion)
	return d
}

// BareDecoder reads a value that has no version of its own.
func BareDecoder(b []byte) *Decoder { return &Decoder{b: b} }

func (d *Decoder) next(n int) []byte {
	if d.bad || len(d.b) < n {
		d.bad = true
		return make([]byte, n)
	}
	b := d.b[:n]
	d.b = d.b[n:]
	return b
}

func (d *Decoder) U8() uint8    { return d.next(1)[0] }
func (d *Decoder) U16() uint16  { return binary.LittleEndian.Uint16(d.next(2)) }
func (d *Decoder) U32() uint32  { return binary.LittleEndian.Uint32(d.next(4)) }
func (d *Decoder) U64() uint64  { return binary.LittleEndian.Uint64(d.next(8)) }
func (d *Decoder) I64() int64   { return int64(d.U64()) }
func (d *Decoder) Tag() rfs.Tag { return rfs.GetTag(d.next(rfs.TagSize)) }

// num reads a number that must be below limit. It returns 0 if the value is bad.
func (d *Decoder) num(limit uint64) uint64 {
	v, n := binary.Uvarint(d.b)
	if d.bad = d.bad || n <= 0 || v >= limit; d.bad {
		return 0
	}
	d.b = d.b[n:]
	return v
}

// count reads the number of elements that follow, each of at least size bytes.
func (d *Decoder) count(size int) int { return int(d.num(uint64(len(d.b)/size) + 1)) }
func (d *Decoder) str() string        { return string(d.next(d.count(1))) }
func (d *Decoder) uuid() rfs.UUID     { return rfs.UUID(d.next(len(rfs.UUID{}))) }
func (d *Decoder) epoch() rfs.Epoch   { return rfs.Epoch(d.num(1 << 32)) }

// Rest returns all bytes that are left.
func (d *Decoder) Rest() []byte {
	b := d.b
	d.b = nil
	return b
}

// Layout reads what Encoder.Layout appended.
func (d *Decoder) Layout() (l rfs.Layout) {
	l.Pool, l.K, l.M = rfs.PoolID(d.U16()), d.U8(), d.U8()
	l.Start, l.Unit, l.Cell = rfs.SlotID(d.U32()), d.U32(), d.U32()
	return l
}

// OK reports whether everything so far could be read.
func (d *Decoder) OK() bool { return !d.bad }

// Check marks the value as malformed unless ok is true.
func (d *Decoder) Check(ok bool) { d.bad = d.bad || !ok }

// More reports whether any bytes are left.
func (d *Decoder) More() bool { return len(d.b) > 0 }

// End returns an error that names the value, if it was malformed or has bytes left over.
func (d *Decoder) End(what string) error {
	if d.bad || len(d.b) > 0 {
		return fmt.Errorf("%w: %s (written by a newer version of rfs, or damaged)", ErrValue, what)
	}
	return nil
}

// Bit returns 1 for true.
func Bit(b bool) uint8 {
	if b {
		return 1
	}
	return 0
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC32C that protects log entries, chunks and the map.
func Checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }
