// Package stripeio moves stripes to and from the storage targets. It owns the client's side of the write and read protocol, and
// what a client knows of the targets. It knows no open file, size, lease or cache: an Object is only an id and a layout.
//
//	Targets            one for each client: the map, connections, tags, the send window, COMMIT hints, copies of recent writes
//	  Object           the stripes of one file or pack, and what the targets have taken of them since the last SYNC
//	    Write          encode.go: parity and a CRC32C per 4 KiB block; version.go: a tagged PREPARE to each target of the write set
//	    Read           fetch.go: a READ to each data target; around.go and rebuild.go replace slow, lost and corrupt shards
//	    Trim, Find     trim.go, seek.go
//	  Batch            batch.go: the first try of many short reads, with one READ for each target
//	  Sync             sync.go: a SYNC to each target that took bytes
//
// All methods may be called from any goroutine. The package calls nobody while it holds a lock, so callers may hold theirs in methods that take no context.
package stripeio
