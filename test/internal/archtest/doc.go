// Package archtest keeps the shape of the tree: its tests parse all sources and
// fail when a package has no package doc, imports a package that is not below
// it, uses cgo outside cgo/, or names a path or host that has no place in the repository.
// They also look up the functions that the manual names, and refuse comments without a subject.
//
//	cmd/*                s3/cmd/*          flags and wiring only
//	s3/internal/gateway, objects, keys     the S3 gateway, a module of its own, from the top down
//	cmd/internal/staging, mountd, admin        the logic of the commands of rfs, from the top down
//	bench                ondemand          workloads and reports / a cluster on the nodes of a job
//	mount                transfer          kernel requests / copies -> client calls
//	node                                   roles wired into one process
//	client            server               files as stripes / targets
//	raftmeta          chunkstore           names, layouts, map / shards on disk
//	placement         erasure              pure functions
//	rdma                                   gives the links of transport/tcp queue pairs
//	transport/tcp                          the door to link
//	transport/internal/link                the implementation of transport
//	transport                              Conn, Handler, Buf, the arena, the shared suite
//	transport/wire                         the bytes
//	verbs                                  Go-shaped verbs; no C
//	cgo/*                                  the only import "C"
//	rfs, internal/*                        nouns and leaf helpers
//
// Test files may import from anywhere: a test of the client starts a cluster.
package archtest
