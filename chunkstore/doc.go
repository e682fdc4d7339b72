// Package chunkstore keeps the shards of one target in a directory. A write stores a new version of a shard out of
// place, so that the old one stays until the new one is known complete. A read merges the versions, and checks every
// block.
//
// The newest complete Full version of a shard is its base. Versions above the base, which have higher tags, are
// applied on top of it. The base and these versions are live; versions below the base are superseded.
//
//	DIR/
//	  rfs-target             cluster and target that the directory belongs to: JSON, written once (Identity)
//	  LOCK                   locked (flock) by the process that has the store open
//	  boot                   boot id of the machine at the last open
//	  clean                  exists only after a clean close, until the next open: the boot id, and in the next line
//	                         the synced seq, which shows whether the index has lost its end
//	                         (release 0.1 wrote no second line)
//	  scrub                  how far the scrub is, and what it found: JSON (ScrubState); it may be missing
//	  selftest.data          exists for a moment after a failed read (media.go)
//	  segments/00000000.data extents; 1 GiB (less on a small target), preallocated
//	  segments/00000000.head the extents' headers, sparse
//	  index/                 Pebble
//
// # Extents
//
// An extent is a range of a data file, 4 KiB << order long (order 0 to 10) and aligned
// to its size. It has the payload of one version. A buddy allocator splits and joins
// extents (alloc.go). The free ones are not on disk: Open derives them from the index.
// Payload in aligned memory is written with O_DIRECT, if it has 64 KiB or more of whole
// blocks. Small and large extents are in different segments while there are enough of
// them, because small writes would wait for large ones to the same file.
//
// Extent headers are kept in a separate head file, because an inline header would push a 1 MiB shard into a 2 MiB
// extent. The head file has a slot of 256 bytes for each 4 KiB block of the data file. An extent of n blocks thus has
// n slots for its header, and usually fills only a few:
//
//	data   | block 0 | block 1 | block 2 | block 3 | block 4 ...
//	       [ extent of order 1 ][ order 0 ][ ...
//	head   | slot 0  | slot 1  | slot 2  | slot 3  | slot 4  ...
//	       [header...          ][header   ][ ...
//
// A full 1 MiB shard costs one 4 KiB page of the head file, 0.4%. The header has
// everything that the index has of the version, so that Rebuild can make a new index
// from the headers. Little-endian:
//
//	 0  magic "rfsX"              4      zero: the extent is free
//	 4  mark                      4      "DONE": the version is complete; anything else: prepared
//	 8  CRC32C of [12, end)       4
//	12  length of the record      4
//	16  inode                     8
//	24  stripe                    4
//	28  shard                     1 + 3 zero
//	32  target id                16
//	48  record
//
// The record is also the value of the version's key in the index:
//
//	 0  format: 1, with masks 2   1
//	 1  kind: 1 full, 2 partial   1
//	 2  state: 1 prepared, 2 complete  1      in a header always 1: the mark tells
//	 3  flags: 1 fold (no new content)  1
//	 4  length of a full shard    4
//	 8  tag                      16
//	24  seq                       8      orders all changes of the store; the upper half counts opens
//	32  W: the write set         32
//	64  slot 4 | pool 2 | order of the extent 1 | zero 1
//	72  segment 4 | block 4              where the extent is
//	80  payload length            4
//	84  number of segments        2 + 2 zero
//	88  segments, each: off 4 | len 4 | shard 1 | zero-flag 1 | mask-flag 1 | 1 zero
//	..  CRC32C of each block of a full version, or of the segments without zero-flag, 4 each
//	    (package internal/base/crc)
//
// # Index
//
// Keys, big-endian so that they sort, and values:
//
//	'v' inode 8 stripe 4 shard 1 tag 16 kind 1  -> record
//	's' pool 2 slot 4 inode 8 stripe 4 shard 1  -> nothing      lists a slot's shards
//	'f' inode 8 stripe 4                        -> tag 16       floor of a Trim
//	'c' hash 2                                  -> tag 16       last complete write with this hash of (session, Seq)
//	"msynced"                                   -> seq 8        the data of versions up to this seq is durable
//
// A cache in memory has the records of the shards that were read last (recordcache.go).
//
// # What is durable when
//
//	Put     write payload; write header; change index          nothing is durable
//	Commit  mark header; change index                          nothing is durable
//	Sync    fdatasync files -> sync index -> free dropped extents
//
// So nothing is lost that an acknowledged Sync covers. Three rules cover a crash at any other time:
//
//   - A version whose seq is above the synced one may lack its data, unless the last
//     user closed the store. Open reads all such versions from the disk, and drops
//     those with a wrong checksum. Each shard is then old or new, never mixed.
//   - A complete Full version may be such a version. So the versions that it supersedes
//     are invisible at once, but stay in the index ("condemned") until a Sync has made it
//     durable; and with Options.Hold until it is durable on the other targets too (hold.go).
//   - An extent is used again only after the index has durably forgotten its version,
//     and after its header was voided.
//
// A failed fdatasync or index write puts the store out of service until it is
// opened again, because the kernel may have dropped the bytes that it could not write (verify.go).
package chunkstore
