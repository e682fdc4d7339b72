// Package raftmeta is the public entry to the metadata service, which owns names, attributes, layouts, locks, sessions
// and the cluster map. Its sub-packages do the work. This package re-exports the parts that programs outside rfs use.
//
//	session: the client --- messages (metapb) ---> replica: requests, leases, events, Raft and the leader's chores
//	   |                                              |
//	   |                                           state: the state machine, with its commands and queries
//	   |                                              |
//	   +---------------- codec, attr -----------------+   encodings; attributes and their rules
//
// A client does not need Pebble or Raft: programs that only use files import raftmeta/session and raftmeta/attr.
//
// There is one trust domain. A peer that authenticates with the cluster's key may send any request, and a peer with a
// client's key may do everything except change the cluster. The service trusts the uid and gid that a client sends.
// The clients' kernels check permissions (default_permissions).
package raftmeta
