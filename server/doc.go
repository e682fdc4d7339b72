// Package server serves the targets of a node: it answers data requests, and keeps the targets in the cluster.
//
// # The write protocol
//
// A stripe has k data shards and m parity shards, one on each member of its slot. A lost shard can be rebuilt only
// from shards of the same write. But clients send shards straight to the targets, several clients may write one
// stripe at once, and any machine may crash halfway. If targets overwrote shards in place, such a crash would leave
// a mix of old and new shards that decodes to garbage.
//
// So a target stores each write as a new version beside the old one, and a write has two phases. The client gives
// the write a tag, which orders it among all writes, and sends a PREPARE to its write set, W: the data members whose
// bytes it changes, and all parity members. Once every live member of W has stored the version, the write is
// committed and may return. A COMMIT follows later, and only tells the members that the version is complete.
//
// A write of a whole stripe makes a Full version, with parity. A smaller write makes a Partial version, or overlay:
// the parity members store a plain copy of the new bytes, so the client need not read the old ones. One member, the
// slot's leader, later folds the overlays into a new Full version.
//
// The leader also settles a version whose COMMIT is missing. It sends the members a QUERY with a tag, the floor. Each
// member lists its versions, and promises to accept no new ones up to the floor, so that a slow writer cannot change
// the answer. The leader then completes the version on all members if enough of it is there, or drops it on all.
//
// # Invariants
//
//   - No member marks a version complete before every live member of W has it. Package stripe derives the leader's
//     decisions from this rule.
//   - A target refuses a new write unless its tag is above the stored versions and the floor. The client then retries
//     with a higher tag. So a write that starts after another has returned always wins, whatever the clocks say.
//   - A target refuses a write with an old epoch of the slot, or from a session that has ended. It refuses everything
//     (it is fenced) when the metadata service has not acknowledged its heartbeats for half a lease.
//   - An overwritten version stays on disk until all live members have flushed its successor. So a power failure
//     leaves enough shards of at least one of the two.
//
// # Example
//
// In a 2+1 slot, a client overwrites version 5 of a stripe with version 8, and dies before it has sent the parity.
// Parentheses mark a version that is only prepared:
//
//	                                        data 0   data 1   parity (leader)
//	two of the three PREPAREs arrive        5 (8)    5 (8)    5
//	a reader sees (8), and sends RESOLVE
//	the leader sends QUERY with floor 8     5 (8)    5 (8)    5
//	it computes the missing shard           5 (8)    5 (8)    5 (8)
//	it sends COMMIT                         8        8        8
//
// Had only one PREPARE arrived, the leader would have dropped version 8, and the reader would get version 5. Both
// outcomes are correct, because the write never returned. docs/internals/write-protocol.md covers the client's side,
// failed targets and fsync.
//
// # The code
//
// A PREPARE takes these steps:
//
//	Server.ServeRPC        finds the target, and refuses the request if the target is fenced
//	Server.prepare         does the following:
//	  Server.admit         check the slot's epoch and the client's session
//	  target.admitTag      check the tag against the stored versions, the stripe's floor and its turn
//	  Server.receive       pull the payload into arena memory, and check its CRCs
//	  Server.store         check epoch and tag again under the locks, and put the version into the store
//
// The other files:
//
//	access.go            refuses what the peer's key does not allow
//	owners.go            refuses requests that name the session of another client
//	commit.go, read.go, query.go   the other requests
//	changes.go           lists and clears the stripes that have changed since a slot's members agreed
//	queue.go             bounds the requests that are at a disk
//	shares.go, depth.go  share a target's memory and disk among users and jobs
//	ranges.go            a READ of many short ranges
//	leader.go            the requests to a slot's leader
//	agent.go             registration, heartbeats, fencing
//	fail.go, space.go    a target whose disk fails or is full of other files leaves the cluster
//	release.go           frees overwritten versions
//	quarantine.go        lists and sends the versions that a target has given up, for fsck
//	background.go, throttle.go   background work waits for the target's clients
//	probe.go             measures the network and the disk for rfs-bench
//	trace.go             says where the time of a slow request went
//	pages.go             knows the pages in clients' page caches, for which writers wait
//	earlier.go           what only earlier cluster versions need
//
// The packages under internal own the work that involves other members. They see the server only as a chore.Host:
//
//	leader               settles versions that are not known complete, folds overlays, gathers stripes, repacks
//	heal                 copies or rebuilds shards, and syncs a target with the other members of its slots
//	reclaim              frees stored bytes, after it has checked the evidence
//	scrub                reads and checks all that is stored, and compares the members of a slot
//
// # When lost shards are rebuilt
//
// The leader of a stripe rebuilds a shard from k others, or copies it if another target has it:
//
//   - At once, when a read or the scrub finds a block that has a wrong checksum or cannot be read.
//   - When a target comes back that was down, or lost data in a crash: its heal.Resync compares
//     the changed stripes with the other members, and the leader repairs those that differ.
//   - When a slot gets a new target, because it has too few live members to be written,
//     because the operator drains the old target, or because the old target stays down.
//
// # Locks
//
// Locks are acquired in this order. None of them is held during a call to a peer.
//
//	Server.gate      shared: from the check of a slot's epoch until the change is stored;
//	                 exclusive: while a newer map replaces the old one, or sessions end. So after a
//	                 member has answered under an epoch, it stores no change of an older epoch; and
//	                 after it has refused a session, none of that session.
//	target.stripes   one of 1024 by stripe: promises (floors) and changes of a stripe exclude each other
//	target.mu        the floors and turns themselves; then the index of the quarantine
//
// This package is not meant for programs outside this repository: its released names keep working, but new programs
// should run rfsd.
package server
