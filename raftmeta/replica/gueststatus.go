package replica

import (
	"context"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
)

// GuestStatus returns the status of this host's replicas of further groups, by the numbers of these. Err is set for one
// whose store does not open.
func (r *Replica) GuestStatus(ctx context.Context) map[uint32]attr.ReplicaStatus {
	all := map[uint32]attr.ReplicaStatus{}
	for number, g := range *r.guests.all.Load() {
		var s attr.ReplicaStatus
		switch {
		case g.Replica == nil:
			s.Err, s.Error = g.err, g.err.Error()
		case g.group.Enter():
			s = attr.ReplicaFromPB(g.status(ctx))
			g.group.Leave()
		default:
			continue // it is being deleted
		}
		s.Addr = r.opts.Addr
		all[number] = s
	}
	return all
}

// groupsMark is Response.group in the answers that commands complete from the further groups. It is nil in a cluster
// with one group, so that they ask for no table there.
func (r *Replica) groupsMark() []byte {
	if version := groupstate.Of(r.st).TableVersion(); version != 0 {
		return grouppb.Encode(&grouppb.Table{Version: version})
	}
	return nil
}
