package server

import (
	"time"

	"rfs"
	"rfs/transport/wire"
)

// Condition is what a target knows of its own state.
type Condition struct {
	// Refuses is when the target began to refuse requests, because the metadata service did not acknowledge its
	// daemon for half a lease. It is zero if the target serves, has failed, or is not registered yet.
	Refuses time.Time
	Scrub   wire.ScrubReply // the progress of the scrub; its field Stored is not set
}

// Conditions returns the state of each target. It reads no disk.
func (s *Server) Conditions() map[rfs.TargetID]Condition {
	out := make(map[rfs.TargetID]Condition, len(s.targets))
	now := time.Now()
	for id, t := range s.targets {
		c := Condition{Scrub: t.scrub.Condition()}
		if until := t.serveUntil.Load(); until != 0 && t.failed.Load() == nil && t.started.Add(time.Duration(until)).Before(now) {
			c.Refuses = t.started.Add(time.Duration(until))
		}
		out[id] = c
	}
	return out
}
