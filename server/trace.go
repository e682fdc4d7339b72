package server

import (
	"rfs/internal/observe/trace"
	"rfs/transport/wire"
)

// partOf returns the category in which `rfs trace` counts the time of an admitted request. Waits for memory, for the
// map and for the payload are counted separately.
func partOf(op wire.Op) trace.Part {
	switch op {
	case wire.OpAwait: // other clients drop their pages
		return trace.Recall
	case wire.OpResolve, wire.OpOrder, wire.OpGather: // the slot's leader waits for other members or writers
		return trace.Queue
	}
	return trace.Disk
}
