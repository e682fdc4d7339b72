package attr

import (
	"cmp"
	"iter"

	"rfs"
	"rfs/raftmeta/metapb"
)

// An object is the set of stripes that targets store under one number. A file writes to its own object, which at first
// has the number of its inode. A snapshot or a clone seals that object: its bytes never change again, and it is
// deleted with its last reference. The file's next writer gets a new object, and extents say which bytes are still in
// sealed objects:
//
//	file         |   extent    |    own     |  extent   |  own  |
//	sealed 17    |-------------|############|-----------|
//	own 52                     |------------|           |-------|
//
// An extent hides whatever the file's own object has at the same offsets. A client that changes such bytes writes them
// to the own object, makes them durable, and then asks the service to drop that part of the extent (Unshare). So a
// file never gains extents while its object stays the same.

// Shared is the part of a file's attributes that says where its bytes are stored. It is zero for a file that has only
// ever used the object with its inode number.
type Shared struct {
	Object  rfs.InodeID // the file's own object
	Bytes   int64       // total length of the extents
	Version uint64      // counts the changes of the object and the extents
}

// VersionBytewise is the bit of Shared.Version that Bytewise reports. It is never cleared.
const VersionBytewise = 1 << 62

// Bytewise reports whether a stripe may mix extents with the file's own bytes. Otherwise writers copy a whole stripe
// before they change it, as before cluster version 7. All writers must agree on this, so the bit changes only while
// the file has no writer.
func (s Shared) Bytewise() bool { return s.Version&VersionBytewise != 0 }

// Object returns the number under which targets keep the file's own stripes.
func (a *Attr) Object() rfs.InodeID { return cmp.Or(a.Shared.Object, a.Inode) }

// An Extent is a range of a file that is stored in a sealed object or in a pack.
type Extent struct {
	Off, Len int64 // in the file
	Object   rfs.InodeID
	Start    rfs.SlotID // start slot of the object's layout, which otherwise equals the file's
	At       int64      // the offset in the object
	Whole    bool       // the bytes have no holes, so that the targets must have them (Filled)
}

// End returns the offset in the file after the extent.
func (x Extent) End() int64 { return x.Off + x.Len }

// Clip returns the part of x within [off, end). If there is no overlap, the result's Len is zero or negative.
func (x Extent) Clip(off, end int64) Extent {
	off, end = max(off, x.Off), min(end, x.End())
	x.Off, x.Len, x.At = off, end-off, x.At+off-x.Off
	return x
}

// Stripes cuts x at the stripes of its object, and yields each part with its stripe's number.
func (x Extent) Stripes(l rfs.Layout) iter.Seq2[uint32, Extent] {
	return func(yield func(uint32, Extent) bool) {
		for rest := x; rest.Len > 0; {
			stripe, in := l.Stripe(rest.At)
			end := rest.Off + min(l.StripeSize()-in, rest.Len)
			if !yield(stripe, rest.Clip(rest.Off, end)) {
				return
			}
			rest = rest.Clip(end, rest.End())
		}
	}
}

// Layout returns the layout of the object, for a file with the layout l.
func (x Extent) Layout(l rfs.Layout) rfs.Layout {
	l.Start = x.Start
	return l
}

// SharedToPB, SharedFromPB, ExtentToPB and ExtentFromPB convert to and from messages.
func SharedToPB(s Shared) *metapb.Shared {
	return &metapb.Shared{Object: uint64(s.Object), Bytes: s.Bytes, Version: s.Version}
}

func SharedFromPB(p *metapb.Shared) Shared {
	return Shared{rfs.InodeID(p.GetObject()), p.GetBytes(), p.GetVersion()}
}

func ExtentToPB(x Extent) *metapb.Extent {
	return &metapb.Extent{Offset: x.Off, Length: x.Len, Object: uint64(x.Object), Start: uint32(x.Start), At: x.At, Whole: x.Whole}
}

func ExtentFromPB(p *metapb.Extent) Extent {
	return Extent{p.GetOffset(), p.GetLength(), rfs.InodeID(p.GetObject()), rfs.SlotID(p.GetStart()), p.GetAt(), p.GetWhole()}
}
