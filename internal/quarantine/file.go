package quarantine

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"rfs"
	"rfs/transport/wire"
)

const (
	magic      = "rfsQ"
	prefixSize = 12
	nameFormat = "%016x-%x-%x-%x-%x-%x-%x-%x-%x-%x-%x"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// A Stripe names a stripe and its slot.
type Stripe struct {
	Pool   rfs.PoolID
	Slot   rfs.SlotID
	Inode  rfs.InodeID
	Stripe uint32
}

// StripeOf returns the stripe of a request.
func StripeOf(c *wire.Common) Stripe { return Stripe{c.Pool, c.Slot, c.Key.Inode, c.Key.Stripe} }

// A Part names one shard of a version.
type Part struct {
	Tag   rfs.Tag
	Shard uint8
	Flags uint8 // wire.FlagPartial, wire.FlagComplete and wire.FlagFold
}

// Kind returns the kind of the part's version.
func (p Part) Kind() wire.Kind { return wire.Kind(p.Flags & wire.FlagPartial) }

// A Version is the content of a file.
type Version struct {
	wire.Prepare
	Segments []wire.Segment
	CRCs     []uint32
	Payload  []byte
}

func (v *Version) part() Part { return Part{v.Tag, v.Key.Shard, v.Flags} }

func (v *Version) encode() []byte {
	b := wire.AppendPrepare(make([]byte, prefixSize), &v.Prepare, v.Segments, v.CRCs)
	copy(b, magic)
	binary.LittleEndian.PutUint32(b[8:], uint32(len(b)-prefixSize))
	b = slices.Concat(b, v.Payload)
	binary.LittleEndian.PutUint32(b[4:], crc32.Checksum(b[8:], castagnoli))
	return b
}

// decode returns nil if b is not an intact file.
func decode(b []byte) *Version {
	le := binary.LittleEndian
	if len(b) < prefixSize || string(b[:4]) != magic || le.Uint32(b[4:]) != crc32.Checksum(b[8:], castagnoli) {
		return nil
	}
	end := min(prefixSize+int(le.Uint32(b[8:])), len(b))
	p, segs, crcs, err := wire.DecodePrepare(b[prefixSize:end])
	if err != nil || int(p.Length) != len(b)-end {
		return nil
	}
	v := &Version{Prepare: p, CRCs: crcs.Append(nil), Payload: b[end:]}
	for i := range segs.Len() {
		v.Segments = append(v.Segments, segs.At(i))
	}
	return v
}

// A file has what the name of a file says.
type file struct {
	arrival uint64
	of      Stripe
	Part
	size uint32
}

// space returns the bytes that the file takes on a disk.
func (f file) space() int64 { return int64(rfs.Blocks(0, f.size)) * rfs.BlockSize }

func (f file) name() string {
	return fmt.Sprintf(nameFormat, f.arrival, uint64(f.of.Pool), uint64(f.of.Slot), uint64(f.of.Inode), f.of.Stripe,
		f.Shard, f.Tag.HLC, uint64(f.Tag.Session), f.Tag.Seq, f.Flags, f.size)
}

func parseName(name string) (f file, ok bool) {
	_, err := fmt.Sscanf(name, nameFormat, &f.arrival, &f.of.Pool, &f.of.Slot, &f.of.Inode, &f.of.Stripe,
		&f.Shard, &f.Tag.HLC, &f.Tag.Session, &f.Tag.Seq, &f.Flags, &f.size)
	return f, err == nil && f.name() == name
}
