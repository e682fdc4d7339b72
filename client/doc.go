// Package client is the library through which a file system call becomes
// stripes on storage targets: it owns the open files of one process, their
// unwritten bytes, and the client's side of the write and read protocol.
//
//	File.WriteAt      bytes -> the stripe's buffer, cell by cell (the one copy). It
//	                  returns here, if no other client uses the file
//	  writeStripe     begins when the stripe is full, or when memory, fsync or close ask
//	    encode        parity and a CRC32C per 4 KiB block, at most 64 KiB at a time
//	    placement     slot of the stripe -> k+m targets and an epoch
//	    Conn.Call     a tagged PREPARE to each of the write set; data shards first
//	  committed       when all live members have it; COMMIT follows as a hint
//	File.Sync         SYNC to each target touched since the last; then size and
//	                  mtime to the metadata service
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
