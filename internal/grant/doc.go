// Package grant owns the rules by which a session works without asking the metadata service. File leases, range leases, delegations
// of directories and link groups, and local locks are all a Grant: an object, a scope, a mode and a number.
//
//	session A                     leader                          session B
//	  asks (Backoff) ---------->  grants, with a number
//	  works in its memory           |                 <---------- uses the scope
//	                              Kind.Conflicts                    |
//	  Recall <---- Poll --------  Leader.Recall                     | waits; after 1 s it is told to ask again
//	  reports what only it knows    |                               |
//	  answers ----------------->  Leader.Applied or Answer -------> goes on
//	  asks less readily (Backoff)
//
// A session keeps a Holder for the leases of each open file. For names and locks it keeps a back-off and a Transit.
//
// The table kinds in grant.go says what conflicts with what, and where each kind is kept. docs/internals/grants.md adds what each allows, and
// what the death of a holder costs. Nothing here reads a clock, sends a message or starts a goroutine, so the tests are
// transcripts (testdata). Replica and session translate a Recall to and from the messages of package metapb.
//
// A new kind needs a constant with its row in kinds, a Rule for its back-off, and a case in each of the two translations. Trees and
// joint directories need none: they are Names, and the state machine says when they are in the way.
package grant
