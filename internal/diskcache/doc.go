// Package diskcache keeps pieces of files on a local disk. A piece has up to 1 MiB, and a key that stands for the
// same bytes for ever. So the store knows no files, versions or leases, and never has to be told that something has
// changed.
//
//	Store.Read --- has it ---------> a goroutine reads the disk and checks the blocks; the caller waits 2 s at most (read.go)
//	           \-- lacks it -> space? (admit.go) -> the caller fetches it -> queue -> one goroutine appends it (write.go)
//
// Pieces are appended to segments, and a segment is removed as a whole. Each is two files in a private directory
// (dir.go):
//
//	NUMBER.data    for each piece: the checksums of its blocks, then its bytes. The bytes of a piece of 64 KiB or more begin on a page
//	NUMBER.index   for each piece a record of 32 bytes
//
//	checksum       CRC32C of: key 16 | block 4 | the block's bytes, up to 4096
//	record         key 16 | offset of the bytes 4 | size 4 | format 1 | reserved 3 | CRC32C of these 28 bytes 4
//
// NUMBER has 8 hexadecimal digits. Of two records with one key the later counts. A record with another format or a
// wrong checksum is passed over.
//
// The store syncs nothing. After a power cut a record may be there without its bytes: their checksums then fail, as
// after any other damage, and the piece is fetched again.
package diskcache
