package state

import (
	"encoding/binary"
	"fmt"
	"math"

	"rfs"
	"rfs/internal/base/invariants"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// extents owns the extents of files (attr.Shared). The key of an extent has its end offset, so one seek finds the
// extent that covers an offset. The methods change the inode that they are given, and the caller stores it.
type extents struct {
	cluster *cluster
	queue   *queue
	grants  *grants
	objects *objects
	packs   *packs
}

func (r reader) extentKey(ino rfs.InodeID, end int64) key {
	return keyOf(r.half, kExtent).ino(ino).u64(uint64(end))
}

func encodeExtent(x attr.Extent) []byte {
	e := codec.NewEncoder(29)
	e.I64(x.Len)
	e.U64(uint64(x.Object))
	e.U32(uint32(x.Start))
	e.I64(x.At)
	e.U8(codec.Bit(x.Whole))
	return e
}

// decodeExtent takes the key without half and kind.
func decodeExtent(k, v []byte) (attr.Extent, error) {
	d := codec.NewDecoder(v)
	x := attr.Extent{Len: d.I64(), Object: rfs.InodeID(d.U64()), Start: rfs.SlotID(d.U32()), At: d.I64(), Whole: d.U8() != 0}
	x.Off = int64(binary.BigEndian.Uint64(k[8:])) - x.Len
	return x, d.End("extent")
}

// extentsIn returns the extents of a file that overlap the range from..to, but no more than most. The result is
// complete up to the offset upTo.
func (r reader) extentsIn(n *Inode, from, to int64, most int) (all []attr.Extent, upTo int64, err error) {
	if upTo = to; n.Shared.Bytes == 0 || from >= to {
		return nil, upTo, nil
	}
	err = r.scan(keyOf(r.half, kExtent).ino(n.Inode), r.extentKey(n.Inode, from+1), func(k, v []byte) (bool, error) {
		x, err := decodeExtent(k, v)
		if x.Off >= to || len(all) == most {
			upTo = min(to, x.Off)
			return false, err
		}
		all = append(all, x)
		return true, err
	})
	return all, upTo, err
}

// ownsBytes reports whether the file's own object may contain any of its bytes. The result is exact while the file has
// no writer.
func (n *Inode) ownsBytes() bool { return n.IsRegular() && n.reach != 1 && n.Place.Pack == 0 }

// content describes all bytes in a range of a file without writers as extents. It clips the result of extentsIn to the
// range, and fills the gaps with extents for the file's pack or own object.
func (r reader) content(n *Inode, from, to int64, most int) (all []attr.Extent, upTo int64, err error) {
	stored, upTo, err := r.extentsIn(n, from, to, most)
	for _, x := range stored {
		all = append(n.appendOwn(all, from, x.Off), x.Clip(from, to))
		from = x.End()
	}
	return n.appendOwn(all, from, upTo), upTo, err
}

// appendOwn appends the bytes from off to end, which lie in no extent. It leaves out those that an unfinished
// truncation has cut off.
func (n *Inode) appendOwn(all []attr.Extent, off, end int64) []attr.Extent {
	end = min(end, n.Size)
	for _, cut := range n.Trims {
		end = min(end, cut.Size)
	}
	var parts [2]attr.Extent
	switch sure := n.Filled.Sure(); {
	case n.Place.Pack != 0:
		parts[0] = attr.Extent{Len: n.Size, Object: n.Place.Pack, Start: n.Place.Start, At: n.Place.Off, Whole: true}
	case n.ownsBytes():
		own := attr.Extent{Len: n.Size, Object: n.Object(), Start: n.Layout.Start}
		parts[0], parts[1] = own.Clip(0, sure), own.Clip(sure, end)
		parts[0].Whole = true
	}
	for _, x := range parts {
		if x = x.Clip(off, end); x.Len > 0 {
			all = append(all, x)
		}
	}
	return all
}

// extentsPage is how many stored extents an answer has.
const extentsPage = 256

// getExtents answers GetExtents. For a file in a snapshot, the bytes in its own object are returned as extents, too,
// since the live file may still have that object.
func getExtents(r reader, op *metapb.GetExtents) (*metapb.Response, error) {
	n, err := r.node(rfs.InodeID(op.GetInode()))
	if n == nil || op.GetFrom() < 0 || err != nil {
		return metapb.Refused(wire.StatusStale), err
	}
	list := r.extentsIn
	if r.moment != nil {
		list = r.content
	}
	all, upTo, err := list(n, op.GetFrom(), math.MaxInt64, extentsPage)
	rep := &metapb.Extents{Shared: attr.SharedToPB(n.Shared), To: upTo}
	for _, x := range all {
		rep.All = append(rep.All, attr.ExtentToPB(x))
	}
	return &metapb.Response{Extents: rep}, err
}

// seal makes sure that the own object of a file without writers has a record, so that others can refer to it. The file
// itself is the first reference.
func (xs *extents) seal(t *Tx, n *Inode) {
	if n.ownsBytes() && xs.objects.read(t, n.Object()) == nil {
		size := n.Size - n.Shared.Bytes
		xs.objects.create(t, n.Object(), &object{refs: 1, size: size, stored: min(size, n.Size-n.Holes), live: size, layout: n.Layout, stripes: n.purge().Stripes})
	}
}

// refer adds a reference to a sealed object or a pack, or removes a reference if sign is -1. Removing the last
// reference queues the object for deletion.
func (xs *extents) refer(t *Tx, r reference, sign int) {
	x := xs.objects.read(t, r.object)
	var p *pack
	if _, isPack := attr.LastOf(r.object); isPack {
		p = t.readPack(r.object)
	}
	first := x == nil && p != nil && sign > 0
	if first {
		x = &object{size: p.size, stored: p.size, live: p.live, layout: p.layout}
		xs.objects.create(t, r.object, x)
	} else if x == nil { // fsck reports the missing record
		if invariants.Enabled {
			panic(fmt.Sprintf("object %v has no record", r.object))
		}
		return
	}
	if xs.objects.refer(t, x, r, sign); p == nil && xs.cluster.has(placement.Version7) {
		t.listReference(x, r, sign)
	}
	switch {
	case p != nil && (first || x.refs == 0):
		xs.packs.putPack(t, r.object, p, t.now)
	case x.refs == 0:
		xs.queue.add(t, &Purge{Inode: r.object, Layout: x.layout, Stripes: x.stripes})
	}
}

// add gives a file an extent in a range that has none. It merges with the preceding extent if the two are contiguous
// in the same object.
func (xs *extents) add(t *Tx, n *Inode, x attr.Extent) {
	k := t.extentKey(n.Inode, x.Off)
	if v := t.read(k); v != nil {
		last, err := decodeExtent(k[2:], v)
		if t.fail(err); last.Object == x.Object && last.At+last.Len == x.At && last.Whole == x.Whole {
			x.Off, x.At, x.Len = last.Off, last.At, last.Len+x.Len
			defer xs.remove(t, n, last)
		}
	}
	xs.put(t, n, x)
}

func (xs *extents) put(t *Tx, n *Inode, x attr.Extent) {
	t.set(t.extentKey(n.Inode, x.End()), encodeExtent(x))
	xs.refer(t, referenceTo(x), 1)
	n.Shared.Bytes += x.Len
}

func (xs *extents) remove(t *Tx, n *Inode, x attr.Extent) {
	t.del(t.extentKey(n.Inode, x.End()))
	xs.forget(t, n, x)
}

// forget is like remove, for an extent whose key has been overwritten by another extent.
func (xs *extents) forget(t *Tx, n *Inode, x attr.Extent) {
	xs.refer(t, referenceTo(x), -1)
	n.Shared.Bytes -= x.Len
}

// cut takes the bytes from off to end out of a file's extents.
func (xs *extents) cut(t *Tx, n *Inode, off, end int64) {
	all, _, err := t.extentsIn(n, off, end, math.MaxInt)
	t.fail(err)
	for _, x := range all {
		if before := x.Clip(0, off); before.Len > 0 {
			xs.put(t, n, before)
		}
		if after := x.Clip(end, x.End()); after.Len > 0 {
			xs.put(t, n, after)
			xs.forget(t, n, x)
		} else {
			xs.remove(t, n, x)
		}
	}
	if len(all) > 0 {
		n.Shared.Version++
	}
}

// thaw prepares a file that has had no writer for a change of its bytes. If a snapshot or clone refers to the file's
// object, the file gets a new one. thaw reports whether it has changed n.
func (xs *extents) thaw(t *Tx, n *Inode) bool {
	changed := t.saveVersion(n)
	if n.Shared.Bytes > 0 && xs.grants.tallies[n.Inode].writers == 0 {
		changed = xs.makeBytewise(n) || changed
	}
	switch x := xs.objects.read(t, n.Object()); {
	case x == nil:
		return changed
	case x.refs == 1:
		xs.objects.drop(t, n.Object())
		return changed
	}
	xs.renew(t, n)
	return true
}

// renew gives a file a new object, and turns its bytes in the old one into extents. Unfinished truncations of the old
// object are dropped, since no extent covers the bytes that they cut off.
func (xs *extents) renew(t *Tx, n *Inode) {
	if xs.seal(t, n); n.ownsBytes() {
		all, _, err := t.content(n, 0, n.Size, math.MaxInt)
		t.fail(err)
		for _, x := range all {
			if x.Object == n.Object() {
				xs.put(t, n, x)
			}
		}
	}
	xs.leave(t, n)
	t.dropTrims(n)
	n.Shared.Object, n.written, n.reach, n.Trims = rfs.InodeID(xs.cluster.newInodes(1)), false, 1, nil
	n.Shared.Version++
	xs.makeBytewise(n)
}

// leavePlace turns the bytes of a packed file into an extent, so that a truncation need not copy them out of the pack.
// The file gets a new object, because the old one may hold a part of an earlier copy.
func (xs *extents) leavePlace(t *Tx, n *Inode) {
	if n.Place.Pack == 0 || !xs.cluster.has(placement.Version7) {
		return
	}
	all := n.appendOwn(nil, 0, n.Size)
	xs.renew(t, n)
	for _, x := range all {
		xs.put(t, n, x)
	}
	n.Place = attr.Place{}
	xs.packs.count(t, n)
}

// makeBytewise sets attr.Shared.Bytewise if the cluster's version allows it, and reports whether that has changed n.
func (xs *extents) makeBytewise(n *Inode) bool {
	if n.Shared.Bytewise() || !xs.cluster.has(placement.Version7) {
		return false
	}
	n.Shared.Version |= attr.VersionBytewise
	return true
}

// leave ends a file's use of its own object.
func (xs *extents) leave(t *Tx, n *Inode) {
	if x := xs.objects.read(t, n.Object()); x != nil {
		xs.refer(t, n.referenceToOwn(x.size), -1)
	} else if n.IsRegular() && n.written {
		xs.queue.add(t, n.purge())
	}
}

// purge returns the entry for the deletion queue that deletes the file's own object.
func (n *Inode) purge() *Purge {
	p := &Purge{Inode: n.Object(), Layout: n.Layout}
	if n.reach > 0 {
		p.Stripes = max(n.reach-1, 1)
	}
	return p
}
