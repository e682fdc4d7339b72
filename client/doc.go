// Package client is the library through which a file system call becomes stripes on storage targets. It owns the open files of one process:
// their handles, sizes and leases. Its rooms under internal/ know none of these:
//
//	File.WriteAt, ReadAt     the lease, quotas, unfinished truncations; size and mtime go to the metadata service
//	  pack                   new files are written behind their close, and small ones share a stripe
//	  extent                 the bytes that a file shares with clones and snapshots; a write-back takes its own out of them
//	  cache                  bytes -> the stripe's buffer, cell by cell (the one copy). A write returns here if no other client uses the file.
//	                         The buffer is launched when it is full or old, or when memory, fsync or close ask
//	  stripeio               parity, checksums and a tagged PREPARE to each target of the write set; committed when all live members have it
//	File.Sync                SYNC to each target touched since the last
//
// # Cache and consistency
//
// A file open on one client is cached there, write-back, by exact byte extents.
// When the metadata service recalls the lease, the client writes the file's dirty bytes,
// reports its size and drops its read-ahead. From then on each
// write returns when it is committed on the targets, unless the client has a lease of the
// range (ranges.go), and each read asks them.
// Attributes come from the metadata service unless this client has the write
// lease of the file; the client keeps only the size and times of its open files.
//
// # Errors
//
// The client keeps bytes that the targets refuse (no space, a soft mount's timeout), and
// tries them again. Sync, Flush and Close report the refusal for as long as it lasts, and
// the file takes no more bytes. The bytes are lost when the last handle is closed, when
// the lease is recalled and the targets refuse them for some seconds more, and when other files need the memory. Each
// open handle reports a loss once. A write that waits for the targets reports their refusal itself.
// A lost session ends all open files: their unsynced bytes are gone, and
// every later call on them fails with rfs.ErrSessionLost. Package resume goes on with a new session.
package client
