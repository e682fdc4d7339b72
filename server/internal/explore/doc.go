// Package explore has only tests. They visit every state that one stripe of one slot can reach with a few faults, and
// check that no synced write is lost and that healing ends.
//
// The search calls the real transitions and planners of package placement, the real peer.Slot.View and the real
// stripe.Resolver. It models only what carries their decisions out: the disks, and the writers.
//
//	free steps   write (also with a flush), fold, truncation, fsync, release of old versions, a reader's RESOLVE,
//	             a resync (whole or interrupted), the leader's report, planned moves, the start of a target,
//	             the admin's word that a dead disk is lost
//	faults       a target stops, crashes, drains or dies; the site loses power; a writer dies within a write;
//	             the COMMIT of a fold reaches only some members
//
// The map learns of a crash or a dead disk in a later step, and of a power cut one target at a time. A crash keeps all
// unflushed changes, none, or all but the COMMITs. States that differ only in their epochs, or by an exchange of like
// positions, count as one.
//
// A RESOLVE is one step here. The model of package stripe interleaves its messages with those of writers.
package explore
