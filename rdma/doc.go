// Package rdma gives the links of transport/tcp RDMA queue pairs: it implements
// tcp.Fabric with verbs. Sessions, credits, retries and cancels are the same on all links
// and belong to transport/tcp. This package manages devices, memory regions and queue pairs.
//
//	Fabric -- device -- regions: each chunk of the arena, registered once; the buffers of programs that read
//	             |
//	             +----- qpair: one for each link, two for each rail
//	                      send:    Post -> queue -> work requests, all that there is room for in one call
//	                      receive: 64 buffers of 8 KiB, posted again 16 at a time
//
// Each message uses up one of the peer's receives. The immediate data of each message the
// other way says how many are free again; if there is no such message, an empty one says
// it. The last 4 receives are reserved for empty messages, so that two peers that have used
// up each other's receives can still announce free ones.
//
// Only the client's end of a queue pair lets its peer reach memory.
package rdma
