// Package pack stores many small files in one stripe, which is called a pack.
//
// With a stripe of its own, each small file would cost a request to several targets, and close(2) would wait for them.
// Instead, close leaves the bytes of a new file in memory. The session reports new names to the metadata service in
// batches, within 50 ms. Just before such a report, the client writes the bytes of all these files as packs. The
// attributes of each file then say where in which pack it lies (attr.Place).
//
// For example, tar extracts the files a, b and c, of 1000, 3000 and 500 bytes:
//
//	Writer.Add       each close queues its file, withholds its name from the service, and returns
//	Writer.Write     one Full version of 4500 bytes goes to the targets: a at 0, b at 1000, and c at 4000
//	Writer.End       the handles are closed, and the service gets the three names with their sizes and places
//	Reader.Read      a read of b fetches its part of the pack; after three files, a reader fetches the whole pack
//	Reader.CopyOut   a write to b first copies its 3000 bytes to b's own object; a and c stay in the pack
//
// # Invariants
//
//   - The service learns a file's place only after the targets have the pack. If the client crashes before, the file
//     is lost together with its name, and an overwritten file keeps its old content.
//   - A pack never changes. What a client has read from it is valid for as long as the file's attributes name it.
//   - A file that is opened again or changed before Writer.End gets no place. It is written to its own object.
//   - A file leaves its pack only when its copy is durable. A pack is deleted when its last file has left.
//
// # Full targets
//
// close(2) has already succeeded, so there is nobody to whom a refusal could be reported: the bytes are owed
// (stripeio.Object.Owed). Add therefore accepts files only while all targets have plenty of space, and targets store
// owed bytes in their reserves if they must. If they refuse them anyway, the client retries for as long as it lives.
//
// # Other users
//
// A new file that is too large for a pack, but shorter than a stripe, also waits in the Writer while its own shards
// are on their way. Convoys put files into packs at their fsync. A Publisher makes packs for gateways, which need the
// bytes durable before the names appear.
package pack
