package attr

import (
	"rfs"
	"rfs/raftmeta/metapb"
)

// A pack has the bytes of small files that one client closed within 50 ms, one after the other in one stripe. So a
// target gets one request for all of them, and they are erasure-coded together. A pack has no inode. On the targets it
// has the number that was reserved for the last of its files, with packBit, and its bytes never change. The state
// machine counts the files that have their bytes there; the last one that leaves ends the pack.
//
// A file leaves with its first change: the client first copies its bytes to where the file's own layout says.

// packBit tells the number of a pack from that of an inode.
const packBit = 1 << 47

// A Place is where the bytes of a small file lie in a pack. All of the file is there, without holes.
type Place struct {
	Pack rfs.InodeID // 0: the file is in no pack
	// Start is that of the pack's layout, which is like the file's in all else.
	Start rfs.SlotID
	Off   int64
}

// PackOf returns the number of the pack whose last file is ino.
func PackOf(ino rfs.InodeID) rfs.InodeID { return ino | packBit }

// LastOf returns the last file of a pack, and whether the number is one of a pack.
func LastOf(pack rfs.InodeID) (ino rfs.InodeID, ok bool) { return pack &^ packBit, pack&packBit != 0 }

// PacksOf returns the numbers of the packs whose last files are in a range.
func PacksOf(x InodeRange) InodeRange { return InodeRange{x.Next | packBit, x.End | packBit} }

// Layout returns the layout of the pack of a file with the layout l.
func (p *Place) Layout(l rfs.Layout) rfs.Layout {
	l.Start = p.Start
	return l
}

func placeToPB(p *Place) *metapb.Place {
	if p == nil {
		return nil
	}
	return &metapb.Place{Pack: uint64(p.Pack), Start: uint32(p.Start), Offset: p.Off}
}

func placeFromPB(p *metapb.Place) Place {
	return Place{Pack: rfs.InodeID(p.GetPack()), Start: rfs.SlotID(p.GetStart()), Off: p.GetOffset()}
}
