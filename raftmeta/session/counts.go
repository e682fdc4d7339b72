package session

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/observe/flow"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// CountBy makes the client report a mount's activity with each poll for events. f returns the mount's totals by user
// and operation.
func (c *Client) CountBy(f func() []attr.OpCount) { c.counted.CountBy(f) }

// Flows returns the meter whose counts are included in the reports. It is meant for rfs's own client.
func (c *Client) Flows() *flow.Meter { return c.counted.Meter() }

// addCounts adds the next report to a poll. Cluster version 1 has no such reports.
func (c *Client) addCounts(req *metapb.EventsRequest) {
	if c.service.Has(withCounts) {
		req.Counts, req.Flows, req.Report = c.counted.Next()
	}
}

const (
	// lastCountsTime bounds the last reports of a session. It is long enough for a busy machine, or for an election.
	lastCountsTime = 5 * time.Second
	// maxLastReports bounds their number, since the counts may go on growing.
	maxLastReports = 8
)

// lastCounts reports the session's activity since its last poll. That may take several reports, because the one of the
// interrupted poll has no answer, and is sent again first. It is best effort.
func (c *Client) lastCounts(ctx context.Context, id rfs.SessionID) {
	ctx, cancel := context.WithTimeout(ctx, lastCountsTime)
	defer cancel()
	for range maxLastReports {
		req := &metapb.EventsRequest{Cluster: c.clusterBytes(), Session: uint32(id), Version: uint32(placement.Newest)}
		c.addCounts(req)
		if c.addSlowOps(req); len(req.GetCounts())+len(req.GetFlows())+len(req.GetSlowOps()) == 0 {
			return
		}
		if c.service.Do(ctx, wire.OpEvents, req, new(metapb.Response), 0) != nil {
			return
		}
		c.counted.Answered(req.GetReport())
		c.trace.Answered()
	}
}
