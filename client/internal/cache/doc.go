// Package cache owns the file bytes that a client holds in memory: dirty bytes, bytes that the targets refused,
// read-ahead, and the blocks of short reads. It divides the client's memory among them (memory.go). It knows neither
// sizes nor leases: the Owner of a file decides how a buffer is written, and whether it may be kept.
//
// The way of a stripe's Buffer:
//
//	            Put              Launch               Land
//	write(2) ------> dirty ---------------> in flight ------> ends
//	                 full, old, short of     |     ^
//	                 memory, or flushed      v     |  flush, the next write, write-behind
//	                                         refused --------> lost: close, recall, or another file needs the memory
//
// Each stripe has one buffer in flight at most. Bytes that arrive meanwhile go into a new buffer, which follows it.
//
// # Locks
//
// A File shares the lock of its owner. A write changes bytes and size in one step, and a recall must not come in
// between. A Stream has a lock of its own, which is taken after the file's. The three lists in Cache have locks that
// all files share. These are taken last, and only once for each buffer or stripe, never for each write or read.
package cache
