// Package session owns the client of the metadata service: it finds the leader, holds the session's lease, and changes names
// without asking in directories that are delegated to it.
//
//	Client.Create, Lookup, ...      Client.Lock
//	    |                               |
//	    v                               v
//	dircache: names of delegated    homeLocks: locks of files that         poll: asks for events, which renews the lease
//	directories, and the backlog    this session alone uses                (recalls, a new map, "which size has this file?")
//	    |                               |                                      |            |
//	    v                               v                                      v            v
//	remote: the leader, the numbers of commands, the lease, the cluster map           Events of the owner
//
// A command is sent again under its first (nonce, sequence) until it is answered, and so takes effect once. The package
// imports neither Pebble nor Raft.
package session
