package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// The bytes that only an account's snapshots hold have a bound. objects.go counts them, and the leader removes
// snapshots when they exceed it (keeper/snapshots.go).
//
// One large removal of files can exceed the bound, and that is just when a user needs a snapshot. So the snapshot that
// is the newest at that moment is spared for the policy's grace time. The state marks it, because later snapshots lack
// the removed files.

// evictionBytes limits SnapshotSet.evictions to about 60 entries, so that they fit into one page of a request through
// a mount.
const evictionBytes = 3 << 10

// tighter returns the lower of two bounds, where 0 means unbounded.
func tighter(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// ceiling returns the bound that the owner of an account cannot raise.
func (ss *snapshots) ceiling(account rfs.InodeID) int64 {
	usual := tighter(ss.policies.stored.Of(account).GetHeld(), ss.accounts.limitOf(account).Bytes)
	return cmp.Or(ss.catalog.sets[account].GetRule().GetMost(), usual)
}

func (ss *snapshots) bound(account rfs.InodeID) int64 {
	return tighter(ss.ceiling(account), ss.catalog.sets[account].GetOwnersMost())
}

func (ss *snapshots) isOverBound(account rfs.InodeID) bool {
	bound := ss.bound(account)
	return bound > 0 && ss.catalog.sets[account].GetHeld() > bound
}

// spare marks the newest snapshot as spared when an account exceeds its bound, unless a snapshot is already marked. It
// clears the mark when the account is within its bound.
func (ss *snapshots) spare(t *Tx, account rfs.InodeID) {
	var newest, spared *metapb.Snapshot
	for _, s := range ss.catalog.sets[account].GetAll() {
		if isReadable(s) {
			if newest = s; s.GetSpared() != 0 {
				spared = s
			}
		}
	}
	switch over := ss.isOverBound(account); {
	case over && spared == nil && newest != nil && ss.cluster.has(placement.Version7):
		newest.Spared = t.served
	case !over && spared != nil:
		spared.Spared = 0
	default:
		return
	}
	ss.catalog.touch(t, account)
}

// noteEviction tells the owner of an account that the leader has removed a snapshot, and why.
func (ss *snapshots) noteEviction(t *Tx, account rfs.InodeID, op *metapb.RemoveSnapshot) {
	set := ss.catalog.setOf(t, account)
	set.Evictions = append(set.Evictions, &metapb.Eviction{
		Name: op.GetName(), Time: t.served, Reason: op.GetReason(), Held: set.GetHeld(), Bound: ss.bound(account),
	})
	for proto.Size(&metapb.SnapshotSet{Evictions: set.Evictions}) > evictionBytes {
		set.Evictions = slices.Delete(set.Evictions, 0, 1)
	}
}
