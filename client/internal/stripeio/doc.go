// Package stripeio moves stripes to and from the storage targets. It owns the client's side of the write and read
// protocols. It knows nothing of open files, sizes, leases or caches: an Object is only an id and a layout.
//
// # The write protocol
//
// A stripe consists of k data shards and m parity shards on different targets. Parity is of use only if it matches the
// data. But clients write concurrently and without locks, and any machine can fail when only some targets have a
// write.
//
// So a write never changes a shard in place. It adds a version, which has a tag that orders it. The client sends the
// version as a PREPARE to its write set W: all parity targets, and the data targets whose shards it changes. A Full
// version replaces the stripe, with parity that the client has computed. A Partial version changes some bytes. Each
// parity target stores a plain copy of these, and the slot's leader later folds them into a new Full version. The
// client therefore never reads in order to write.
//
// The client maintains these invariants:
//
//   - Write succeeds only when the version is committed: all live members of W have it under the same tag, or the
//     slot's leader has completed it. The COMMIT that follows is only a hint. Without it, a reader asks the leader.
//   - A write that starts after another has returned ends up with a higher tag, whatever the clocks say. A target that
//     has a higher tag refuses the PREPARE and names that tag, and the client raises its own.
//   - A write keeps the Session and Seq of its tag through all retries. Targets recognize a completed write by these,
//     so a retry does not apply it a second time, on top of a later write.
//   - Each PREPARE names the epoch of its slot. Targets refuse an old epoch, so no write misses a new member.
//   - A committed version may still be in the targets' memory only. The Object remembers its slot until a Sync has made
//     it durable, or has reported its loss.
//
// For example, a client changes 4 KiB in shard 1 of a 4+2 stripe. W is the data target D1 and the parity targets P0
// and P1. Another client's write, with the tag 12, has just reached P1:
//
//	PREPARE, tag 10   -> D1, P0, P1   D1 and P0 store the version; P1 refuses it, and names the tag 12
//	RETAG 10 to 13    -> D1, P0       they have the bytes already
//	PREPARE, tag 13   -> P1           all of W have the version now, and Write returns
//	COMMIT, tag 13    -> D1, P0, P1   some 5 ms later, in a batch with others
//	SYNC              -> D1, P0, P1   when the program calls fsync
//
// If the client dies halfway, the slot's leader either completes the version on all members, or drops it on all.
// docs/internals/write-protocol.md describes that side, and failures of targets and of power.
//
// # Where things are
//
//	Targets         one for each client: the map, connections, tags, the send window, copies of recent writes
//	  Object        the stripes of one file or pack, and its writes since the last SYNC
//	    Write       encode.go computes parity and checksums, writecore.go decides each step, version.go sends
//	    Read        fetch.go asks each data target; around.go and rebuild.go replace slow, lost and corrupt shards
//	    Trim, Find  trim.go, seek.go
//	  Batch         batch.go tries many short reads with one READ for each target
//	  Sync          sync.go sends a SYNC to each target that has unsynced writes
//
// What only earlier cluster versions need is in earlier.go.
//
// All methods may be called from any goroutine. The package calls nobody while it holds a lock, so callers may hold
// their own locks when they call a method that takes no context.
package stripeio
