package replica

import (
	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// Each open file and each delegation takes memory on all replicas. Options.MaxGrants bounds both kinds, each by
// itself. The first half goes to whoever asks. The second half is shared equally, so that one job cannot shut the
// others out:
//
//	                                     open files    delegations
//	a session has more than its share    refused       each new one recalls two old ones
//	the bound is reached                 refused       refused
//
// The leader only marks a command, and the state machine refuses it. The command may repeat one that has been applied,
// and must then get the first answer.

const (
	defaultMaxGrants = 1 << 23
	// leastGrants is how many grants of each kind a session may hold in any case.
	leastGrants = 64
)

func hasShare(n state.GrantCount, bound int) bool {
	return n.All >= bound/2 && n.Own >= max(leastGrants, bound/2/max(n.Sessions, 1)) || isAtBound(n, bound)
}

func isAtBound(n state.GrantCount, bound int) bool { return n.All >= bound && n.Own >= leastGrants }

// limitGrants is called before a client's command is proposed, and limits what that command may be granted.
func (l *lead) limitGrants(cmd *metapb.Command) {
	id := rfs.SessionID(cmd.GetSession())
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Reserve:
		if l.bars.isRecalling(attr.SpareBytes(rfs.InodeID(op.Reserve.GetAccount()))) {
			op.Reserve.Spare = 0 // or else the recall might never end
		}
	case *metapb.Command_Open, *metapb.Command_Create:
		files, _ := l.r.st.GrantCounts(id)
		cmd.NoGrants = hasShare(files, l.r.opts.MaxGrants) && l.r.st.Version() >= withGrantBounds
	case *metapb.Command_Delegate:
		l.limitDelegations(id, cmd)
	case *metapb.Command_Batch: // its opens have happened already
		var asks []*metapb.Command
		for _, c := range op.Batch.GetCommands() {
			if c.GetDelegate() != nil {
				asks = append(asks, c)
			}
		}
		if len(asks) > 0 {
			l.limitDelegations(id, asks...)
		}
	}
}

// limitDelegations is limitGrants for Delegate commands. A session that may open no more files gets no inode numbers
// either, with which it would make and open files by itself.
func (l *lead) limitDelegations(id rfs.SessionID, asks ...*metapb.Command) {
	files, dirs := l.r.st.GrantCounts(id)
	bound, wanted := l.r.opts.MaxGrants, 0
	for _, cmd := range asks {
		refuse := hasShare(files, bound)
		if cmd.GetDelegate().GetInode() != 0 {
			refuse = refuse || isAtBound(state.GrantCount{Own: dirs.Own + wanted, All: dirs.All + wanted}, bound)
			wanted++
		}
		cmd.NoGrants = refuse && l.r.st.Version() >= withGrantBounds
	}
	if wanted == 0 || !hasShare(dirs, bound) {
		return
	}
	old, at := l.r.st.OldDelegations(id, 2*wanted)
	for dir, held := range old {
		l.grants.recall(grant.Scope{Kind: grant.Names}, dir, []state.Grant{held}, at)
	}
}
