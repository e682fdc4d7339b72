package session

import (
	"context"
	"sync"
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
func (c *Client) CountBy(f func() []attr.OpCount) {
	c.counted.mu.Lock()
	defer c.counted.mu.Unlock()
	c.counted.sums = f
}

// Flows returns the meter whose counts are included in the reports. It is meant for rfs's own client.
func (c *Client) Flows() *flow.Meter { return &c.counted.meter }

// maxCounts bounds the counts and flows in a report, which must fit a header. The rest goes into the next report.
const maxCounts = 100

// counted builds the reports. Each report covers the activity since the previous report. It is resent unchanged until
// a leader answers, so that the leader can recognize a duplicate by its number.
type counted struct {
	meter flow.Meter

	mu     sync.Mutex
	sums   func() []attr.OpCount // nil: nothing is counted
	told   map[countKey]attr.OpCount
	report []*metapb.OpCount // the report that awaits an answer
	flows  []*metapb.Flow    // of the report
	number uint64            // of the report
}

type countKey struct {
	uid          uint32
	op, way, job string
}

// next returns the report that is to be sent, and its number.
func (n *counted) next() ([]*metapb.OpCount, []*metapb.Flow, uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if len(n.report)+len(n.flows) > 0 {
		return n.report, n.flows, n.number
	}
	for account, x := range n.meter.Take(maxCounts / 2) {
		n.flows = append(n.flows, &metapb.Flow{
			Account: uint64(account), Reads: x[flow.Reads], Read: x[flow.Read], Fetched: x[flow.Fetched],
			Writes: x[flow.Writes], Written: x[flow.Written], Stored: x[flow.Stored],
		})
	}
	var sums []attr.OpCount
	if n.sums != nil {
		sums = n.sums()
	}
	n.forget(sums)
	for _, x := range sums {
		k := keyOf(x)
		old := n.told[k]
		if x.Calls == old.Calls && x.Bytes == old.Bytes { // a gateway counts bytes before their call has ended
			continue
		}
		n.told[k] = x
		n.report = append(n.report, &metapb.OpCount{Uid: x.UID, Op: x.Op, Way: x.Way, Job: x.For, Calls: x.Calls - old.Calls, Bytes: x.Bytes - old.Bytes, Time: int64(x.Time - old.Time)})
		if len(n.report)+len(n.flows) == maxCounts {
			break
		}
	}
	if len(n.report)+len(n.flows) > 0 {
		n.number++
	}
	return n.report, n.flows, n.number
}

// forget removes the entries of told that are no longer in sums. A gateway, for example, drops the sums of jobs that
// have ended. mu is held.
func (n *counted) forget(sums []attr.OpCount) {
	kept := make(map[countKey]attr.OpCount, len(sums))
	for _, x := range sums {
		kept[keyOf(x)] = n.told[keyOf(x)]
	}
	n.told = kept
}

func keyOf(x attr.OpCount) countKey { return countKey{x.UID, x.Op, x.Way, x.For} }

// answered notes that a leader has counted a report.
func (n *counted) answered(number uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if number == n.number {
		n.report, n.flows = nil, nil
	}
}

// addCounts adds the next report to a poll. Cluster version 1 has no such reports.
func (c *Client) addCounts(req *metapb.EventsRequest) {
	if c.service.Has(placement.Version2) {
		req.Counts, req.Flows, req.Report = c.counted.next()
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
		c.counted.answered(req.GetReport())
		c.trace.Answered()
	}
}
