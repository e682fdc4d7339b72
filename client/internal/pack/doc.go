// Package pack owns packs: stripes with the bytes of many small files that programs closed within 50 ms (attr.Place). The way of such a file:
//
//	Writer.Add       close(2) leaves the bytes in their buffer, and the client keeps the file's name from the metadata service
//	Writer.Write     before the client reports names, it copies the bytes of all these files into packs. Each is a Full version
//	                 of one stripe: one PREPARE to each target carries all its files
//	  Writer.End     the files are closed, and the service hears of each name with its size and place
//	Reader.Read      reads a file from its pack, and fetches the whole pack for programs that read its neighbours, too
//	Reader.CopyOut   the first change copies the bytes to where the file's own layout says
//
// A new file that is too large for a pack, but shorter than a stripe, waits in the Writer, too, while its own shards are
// on their way.
//
// A file that is opened again or synced before it is in a pack is written like all others. Packs do not change: what a client has read of one stays
// valid as long as the file's attributes name it.
//
// close(2) returns before the targets have the bytes, so these must not be refused (stripeio.Object.Owed). Add accepts files only while all targets have
// plenty of space, and the targets take such bytes from their reserves. Bytes that they refuse all the same are tried again for as long as the client lives.
package pack
