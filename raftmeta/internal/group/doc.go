// Package group owns one Raft group as one of its replicas sees it: the loop, the log and its store, snapshots and
// backups, the members and the connections to them. It knows no file. The meaning of a command is the business of a
// [Machine].
//
//	Propose ------> proposals --+
//	ConfirmRead --> reads ------+   loop: one goroutine
//	ServeRaft ----> inbox ------+     raft.RawNode
//	                            v     1 send appends
//	OpRaft, <------ peers <-- Ready   2 write and sync the log
//	OpSnapshot                  |     3 send the messages that promise durability
//	   |                        |     4 committed entries --> prepare --> applier --> writer (apply.go)
//	   v                        v
//	the other replicas        Pebble: log | state A | state B
//
// The log and the state share one Pebble store and so one write-ahead log:
//
//	l index 8     entry: CRC32C 4 | raftpb.Entry; its data is a Command, or 0 | version n | Command if it needs a
//	              version above 1
//	h             hard state: CRC32C 4 | raftpb.HardState
//	b             what the log begins after: index 8 | term 8
//	H             which half is the state: 1
//	I             who this replica is: cluster 16 | id 8
//	V             version of all this, in decimal digits; absent: 1
//	A or B        in the half that is not the state, how much of a snapshot it has: transfer 8 | chunks 8 | keys 8
//	A.. B..       the two halves: package state
//
// Writes of a store survive a crash as a prefix of their order. The replica syncs the log before it promises anything.
// It does not sync the state: each batch has the applied index in it, and follows the entries that it came from. So a
// crash leaves some earlier state with its index, and a log that goes on from there. The replica receives a snapshot
// into the half that is not the state, as sorted tables; one synced batch then makes that half the state.
//
// The file "witness" beside the store has this record at the offsets 0 and 4096, little-endian (witness.go):
//
//	CRC32C 4 | cluster 16 | id 8 | term 8 | vote 8 | last entry: term 8, index 8 | manifest: number 8, size 8 |
//	owed entry: term 8, index 8 | aside 1 | empty 1 | unsure 1 | damaged 1 | alone 1 | outvoted 1
//
// A damaged store is found at the start (inspect.go), by a read, or by the scrub (scrub.go). heal.go replaces it.
package group
