package attr

import (
	"fmt"

	"rfs"
	"rfs/transport"
)

// MaxGroups is the most Raft groups that a cluster can have, with the first one.
const MaxGroups = 64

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

// Borders are the directories of one group that have their names in another.
type Borders struct {
	Count int
	Named []Border // the first few
}

// Border is the name of a directory that lies in another group than its parent.
type Border struct {
	Dir  rfs.InodeID
	Name string
}

// GroupFlag returns what follows a command like `rfs meta add` to name a group: nothing for the first one.
func GroupFlag(number uint32) string {
	if number == 0 {
		return ""
	}
	return fmt.Sprint(" --group ", number)
}
