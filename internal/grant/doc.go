// Package grant has the rules by which a session may work without asking the metadata service.
//
// # The problem
//
// Each client must see what the others have done, but a request to the service for every read, write, name and lock
// would be slow. Most files and directories are used by one client at a time, or only read. So the service gives a
// session a Grant: permission to use a part of a file or directory from its own memory. Before another session may do
// something that conflicts with the grant, the service recalls it.
//
// Leases of files, ranges and pages, delegations of directories (package dircache) and local locks are all grants. Each
// has an object, a scope, a mode and a number.
//
// # An example
//
// Session A opens a file for writing. It is the only user, so it gets the grant File with the mode Write, and caches
// its writes. Then session B opens the file to read it. The leader makes that open wait, and queues a recall, which A
// receives with its next poll. A writes its cached bytes to the targets, reports the size, and answers. Now B's open
// returns, and B reads all that A has written.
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
// # Invariants
//
//   - A request that conflicts with a grant is answered only after the holder has answered the recall, or its session
//     has ended.
//   - A holder reports everything that only it knows before it answers a recall.
//   - No grant outlasts its session. A client that cannot renew its session's lease stops using its grants before the
//     service ends the session.
//   - A recall may overtake the grant that it recalls, and must still take effect. For files and ranges, the numbers
//     tell which is newer. For names and locks, the recall waits until the grant has arrived.
//   - A new leader knows the grants of the replicated kinds. It does not know the range leases, so it recalls them
//     from all users of a file before the file's next use. Their answers say who has page leases.
//
// # The parts
//
// The metadata leader keeps a Leader. A session keeps a Holder for the leases of each open file. For names and locks
// it keeps a back-off and a Transit.
//
// The table kinds in grant.go says what conflicts with what, and where each kind is kept. docs/internals/grants.md
// adds what each allows, and what the death of a holder costs. Nothing here reads a clock, sends a message or starts a
// goroutine, so the tests are transcripts (testdata). Replica and session translate a Recall to and from the messages
// of package metapb.
//
// A new kind needs a constant with a row in kinds, a Rule for its back-off, and a case in each of the two
// translations. Trees and joint directories are not separate kinds. They use Names, and the state machine decides when
// they conflict.
package grant
