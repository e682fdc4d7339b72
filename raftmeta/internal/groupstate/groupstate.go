// Package groupstate names what a replica's state knows of other Raft groups.
//
// Package state is public, so each of its methods is a promise, with all types that it mentions. The messages between
// groups must stay free to change. So state.Machine hands these methods out as one opaque value.
package groupstate

import (
	"context"

	"rfs"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
)

// A View reads a state. Any goroutine may call its methods, which package state documents on its type groupView.
type View interface {
	// The first group's table, and the reports of the others.
	Standing() Standing
	Table() *grouppb.Table
	TableVersion() uint64
	Report() *grouppb.Report
	IsNews(r *grouppb.Report) bool
	NewsFor(r *grouppb.Report, fenced uint32) *grouppb.News
	IsEmpty() bool
	Awaited() (groups []uint32, _ error)

	// Borders.
	Intents() []*grouppb.Intent
	Intent(id uint64) *grouppb.Intent
	Removing(dir rfs.InodeID) uint64
	IsSpread(dir rfs.InodeID) bool
	OwnerOf(dir rfs.InodeID) uint32
	SnapshotsOf(uid uint32) uint32
	Stubs() (all []rfs.InodeID, err error)
	Keeps(top *metapb.Attr) *metapb.Response
	Bequests(stubs []rfs.InodeID) (all []Bequest, ways []rfs.InodeID, _ error)
	BordersInto(groups []uint32) ([]*metapb.Borders, error)

	// Quotas.
	Lent(op *grouppb.Loans) *grouppb.Loans
	Borrowers(id rfs.InodeID) (groups []uint32, isHome bool)
	Branches(of rfs.InodeID) (all []*grouppb.Loan)

	// Backups.
	HasDuePacks(passed int64) (bool, error)

	// The readers of /jobs.
	JobsDir() (dir rfs.InodeID, change uint64)
	IsOnlyRead(dir rfs.InodeID) bool

	// The removal of pools.
	PoolUser(ctx context.Context, id rfs.PoolID) (string, error)
}

// Of returns the View of a state.Machine.
func Of(machine interface{ Groups() any }) View { return machine.Groups().(View) }

// Standing is what the leader of a group needs to know of its place among the others.
type Standing struct {
	Self *grouppb.Self // nil in the first group
	// Several says that the cluster has, or had, further groups.
	Several bool
	// NumbersLeft is how many inode numbers a further group can still hand out.
	NumbersLeft uint64
}

// A Bequest is what the top of a stub should inherit.
type Bequest struct {
	*grouppb.Inherited
	To uint32 // the top's group
}
