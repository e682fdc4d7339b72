// Package handover owns what the process of a mount passes to its successor, on a pair of Unix sockets.
//
//	predecessor                                        successor
//	starts the new program          -- Offer ---->     connects to the cluster, and opens a session
//	                                <-- Answer ---
//	holds new requests, and flushes -- State ---->     opens and locks the same files
//	                                <-- Answer ---
//	stops reading /dev/fuse         -- Requests ->
//	                                <-- Answer ---     up to here, the predecessor can go on instead
//	ends its session                -- Answer --->     answers these requests, and all later ones
//	exits                           <-- Answer ---
//
// A message has this form. Numbers are big-endian.
//
//	"rfsH" | format u32 | descriptors u32 | length u64 | a zero byte for each 200 descriptors | body
//
// Each zero byte carries its descriptors as SCM_RIGHTS. The body is one value of encoding/gob, which goes by the names
// of fields. A field whose absence does no harm may be added. Any other change needs a new format. A successor must
// read all earlier formats, and answer in that of the Offer. An Upgrade goes from the newer program to the older one,
// and so stays in format 1. Golden bytes are in testdata.
package handover
