package dircache

import (
	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// numbers holds the inode numbers that the service has reserved for the files that the session makes locally.
//
// Invariants: no range in free is empty, and all were reserved for the present session.
type numbers struct {
	free   []attr.InodeRange
	asking bool // the session has asked for more
}

// The session asks for more numbers when fewer than fewNumbers are left.
const fewNumbers = attr.MaxNumbers / 2

func (ns *numbers) reset() { *ns = numbers{} }

// next returns the next number, or 0 if there is none.
func (ns *numbers) next() uint64 {
	if len(ns.free) == 0 {
		return 0
	}
	return ns.free[0].Next
}

// use uses up the number that next returned.
func (ns *numbers) use() {
	if ns.free[0].Next++; ns.free[0].Next == ns.free[0].End {
		ns.free = ns.free[1:]
	}
}

// want returns how many numbers the session should ask for. The caller hands the answer to got.
func (ns *numbers) want() uint32 {
	left := uint64(0)
	for _, r := range ns.free {
		left += r.End - r.Next
	}
	if ns.asking || left >= fewNumbers {
		return 0
	}
	ns.asking = true
	return attr.MaxNumbers
}

// got stores the numbers in the answer to a Delegate, if the session that asked for them is the present one, id.
func (ns *numbers) got(id rfs.SessionID, cmd *metapb.Command, rep *metapb.Response) {
	count, first := uint64(cmd.GetDelegate().GetNumbers()), uint64(rep.GetOffset())
	if count > 0 {
		ns.asking = false
	}
	if count > 0 && first > 0 && rfs.SessionID(cmd.GetSession()) == id {
		ns.free = append(ns.free, attr.InodeRange{Next: first, End: first + count})
	}
}
