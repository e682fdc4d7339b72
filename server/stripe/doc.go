// Package stripe makes the decisions about the versions of a stripe's shards: which
// versions a member accepts (Admit), which a leader completes and which it drops
// (Resolver), and when it folds overlays (FoldPolicy). The package has no clock, no
// network and no goroutine. Events go in and actions come out; the server and the
// tests carry them out.
//
// # Versions
//
// A shard's versions are ordered by tag. At one tag the overlay comes before the fold
// that includes it. The base is the highest complete Full version; it supersedes all
// versions below it.
//
//	tag    1      2       3       4        5
//	      Full  overlay  Full   overlay  overlay
//	       |      |      base      |       |
//	       superseded (*)          |       prepared: may become complete or nothing
//	                               complete: read over the base
//
// (*) Superseded versions are hidden, but each member keeps them until the base is durable on all members.
//
// # Invariants
//
//	I1  A version is made complete nowhere before every live member of its W has it.
//	I2  A member that promised a floor takes no tag up to it that it does not hold.
//	I3  A readable member holds every version of its W that is complete, or one that supersedes it.
//	I4  A member that promised a floor lets no client change the tag of a version up to it: a leader may be completing that.
//
// The client keeps I1 by waiting for all PREPAREs of W at one epoch of the slot. A
// leader keeps it by repairing all live members of W before it commits. So if one readable
// member of W lacks a version, and has promised not to take it later, the version is not
// complete and never will be: it may be dropped. Members that are not readable (they came
// back and may have missed or lost writes) prove nothing, unless the map knows that no
// write can have returned without them (Member.Whole).
package stripe
