package attr

import (
	"rfs"
	"rfs/raftmeta/metapb"
)

// A pack holds the bytes of small files that one client closed within 50 ms, back to back in one stripe. So a target
// gets one request for all of them, and they are erasure-coded together. A pack has no inode, and its bytes never
// change. Its number on the targets is the number reserved for its last file, with packBit set. The state machine
// counts the files in a pack, and deletes the pack when none is left.
//
// A file leaves the pack when it is first modified: the client copies its bytes to the file's own stripes beforehand.

// packBit tells the number of a pack from that of an inode.
const packBit = 1 << 47

// A Place is where the bytes of a small file lie in a pack. All of the file is there, without holes.
type Place struct {
	Pack rfs.InodeID // 0: the file is in no pack
	// Start is the start slot of the pack's layout, which otherwise equals the file's layout.
	Start rfs.SlotID
	Off   int64
}

// PackOf returns the number of the pack whose last file is ino.
func PackOf(ino rfs.InodeID) rfs.InodeID { return ino | packBit }

// LastOf returns the last file of a pack. ok is false if the number does not identify a pack.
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
