package health

import (
	"fmt"
	"strings"

	"rfs/raftmeta/attr"
)

// A Group is a Raft group of the metadata service, with the answers of its replicas.
type Group struct {
	Number   uint32               `json:"group"`
	State    attr.GroupState      `json:"state"`
	Replicas []attr.ReplicaStatus `json:"replicas"`
	// Directories are the paths of the first directories that were born in the group, and MoreDirectories counts the
	// others. They are looked up only while it drains or has no leader, and only in the groups that answer.
	Directories     []string `json:"directories,omitempty"`
	MoreDirectories int      `json:"more_directories,omitempty"`
}

// Leader returns the status of the group's leader, or nil if none has answered.
func (g *Group) Leader() (leader *attr.ReplicaStatus) {
	for i := range g.Replicas {
		if r := &g.Replicas[i]; r.Role == "leader" && (leader == nil || r.Term > leader.Term) {
			leader = r
		}
	}
	return leader
}

// NameDirectories joins Group.Directories and Group.MoreDirectories for a sentence.
func NameDirectories(paths []string, more int) string {
	switch {
	case more == 0:
		return strings.Join(paths, ", ")
	case len(paths) > 0:
		return fmt.Sprintf("%s and %d more", strings.Join(paths, ", "), more)
	case more == 1:
		return "1 directory"
	}
	return fmt.Sprint(more, " directories")
}
