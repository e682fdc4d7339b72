// Package member passes the pieces of files among the caches of many nodes, as BitTorrent does. It owns what the nodes
// say to each other. Files, ports and keys belong to package broadcast, and the Judge that ends a broadcast to package
// swarm.
//
//	            the leader's tracker                 has the plan: the pieces of all files, in bundles of up to 4 MiB
//	          claim |    ^ seal
//	                v    |
//	targets ---->  Member  <-- have, table, bytes --  Member  <-- ...     each pulls from 8 others, and serves any
//	                  \                                 /
//	                   +---- Status --> Judge <--------+                  in the command
//
// A member with little to pull claims a bundle and seeds it: it reads the pieces from the targets, and has the tracker
// sign their table, which has the key, the size and the Merkle leaf of each. The table travels with the bundle. So the
// other members check all bytes, and ask the metadata service nothing.
//
// The tracker grants each bundle once. It grants one again when a member has waited for it in vain, and only until
// these grants add up to the size of the plan. So the targets send at most twice the size.
//
// A request is a wire.OpSwarm whose header begins with its kind. Numbers are little-endian:
//
//	kind      request                          reply
//	1 plan                                     bundles 4 | their cost in a cache 8 | the tracker's public key 32
//	2 claim   bundles that it lacks, 4 each    bundle 4 | for each piece: inode 8 | offset 8 | size 4
//	3 seal    bundle 4 | digest 32             Ed25519 signature 64 of the request
//	4 have    cursor 4 | wait 1                the member's bundles in order of arrival, from the cursor on, 4 each
//	5 table   bundle 4                         signature 64 | for each piece: key 16 | size 4 | leaf 32
//	6 bytes   bundle 4                         the pieces, pushed in the order of the table
//
// The digest is the SHA-256 of a table's entries. A table lacks the pieces that its seed could not read. WOULD_BLOCK
// says that the tracker is to be asked again, NOT_FOUND that there is no such bundle, or none to seed.
package member
