// Package raftmeta is the door to the metadata service, which owns names, attributes, layouts, locks, sessions and the
// cluster map. The work is done in rooms; this package names what programs outside of rfs use of them.
//
//	session    the client ------------ messages (metapb) ------------> replica    requests, leases, events; Raft and the chores in internal
//	   |                                                                  |
//	   |                                                                state     the state machine: commands and queries
//	   |                                                                  |
//	   +---------------------------- codec, attr ------------------------+        values and the map in bytes; attributes and rules
//
// A client does not need Pebble or Raft: programs that only use files import raftmeta/session and raftmeta/attr.
//
// There is one trust domain: whoever authenticates with the cluster's key may ask anything (with a client's key, all but
// changes of the cluster), and the service believes the uid and gid that a client gives. The kernels of the clients check
// permissions (default_permissions).
package raftmeta
