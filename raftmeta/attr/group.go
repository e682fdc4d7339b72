package attr

import (
	"rfs"
	"rfs/transport"
)

// Group is one Raft group of the metadata service. Group 0 has the cluster map, the sessions and the root directory.
type Group struct {
	Number   uint32           `json:"group"`
	State    GroupState       `json:"state"`
	Replicas []transport.Addr `json:"replicas"` // in a further group, the one that should lead comes first
	// Inodes are the numbers that a further group may use. The first group has all others.
	Inodes []rfs.InodeRange `json:"-"`
}

// GroupState is the stage of a group's life.
type GroupState string

// The states of a group, in their order.
const (
	GroupNew      GroupState = "new" // it has not run yet
	GroupActive   GroupState = "active"
	GroupDraining GroupState = "draining" // it takes no new directories
	GroupClosed   GroupState = "closed"   // it is empty, and can be removed
)
