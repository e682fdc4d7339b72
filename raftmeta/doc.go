// Package raftmeta is the public entry to the metadata service, which owns names, attributes, layouts, locks, sessions
// and the cluster map. Its sub-packages do the work. This package names what programs outside of rfs use of them.
//
//	session: the client --- messages (metapb) ---> replica: requests, leases, events, Raft and the leader's chores
//	   |                                              |
//	   |                                           state: the state machine, with its commands and queries
//	   |                                              |
//	   +---------------- codec, attr -----------------+   encodings; attributes and their rules
//
// A client does not need Pebble or Raft: programs that only use files import raftmeta/session and raftmeta/attr.
//
// There is one trust domain: whoever authenticates with the cluster's key may ask anything (with a client's key, all
// but changes of the cluster), and the service believes the uid and gid that a client gives. The kernels of the
// clients check permissions (default_permissions).
package raftmeta
