package tenure

// The metadata service proves that it is current, too. Its replicas cannot tell that among themselves if a majority of
// them was put back to a snapshot, or has lost flushed writes. Such a service would hand out the numbers of existing
// objects again, and impose an old map. So each Verdict carries the service's Position, and each Proof the last one
// that the target has heard.

// A Position is a point in the history of the metadata service. Verdicts have one from cluster version 9 on.
type Position struct {
	Recoveries int    `json:"recoveries,omitzero"` // how often an admin has continued from an older state
	Leader     uint32 `json:"leader,omitzero"`     // drawn for each leadership, since an old store repeats Raft's terms
	Index      uint64 `json:"index,omitzero"`      // of the last applied command
}

// Lacks reports whether a leader at p has lost commands that were applied at heard. began is the index at which its
// leadership began.
func (p Position) Lacks(heard Position, began uint64) bool {
	switch {
	case heard.Recoveries != p.Recoveries:
		return heard.Recoveries > p.Recoveries
	case heard.Leader != p.Leader:
		return heard.Index > began
	}
	return heard.Index > p.Index
}
