package session

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/internal/grouppb"
	"rfs/transport/wire"
)

// Time returns the time on which the metadata replicas agree. The two bounds differ only while the replicas doubt
// their clocks: let a deadline count from latest, and expire by passed. If the leader's release does not tell the
// time, Time returns that of this host. It requires a member's key.
func (c *Client) Time(ctx context.Context) (passed, latest time.Time, _ error) {
	rep, err := c.service.Query(ctx, (&grouppb.Query{Op: &grouppb.Query_Time{Time: true}}).Wrap(), 0)
	if wire.Status(rep.GetStatus()) == wire.StatusUnknownOp {
		now := time.Now()
		return now, now, nil
	}
	t := new(grouppb.Time)
	if err == nil {
		err = proto.Unmarshal(rep.GetGroup(), t)
	}
	return time.Unix(0, t.GetPassed()), time.Unix(0, t.GetLatest()), failed(err, "ask for the cluster's time")
}
