// Package session owns the client of the metadata service: it finds the leader, holds the session's lease, and changes names
// without asking in directories that are delegated to it.
//
// A directory that many clients only read is delegated to all of them: each answers look-ups, listings and opens for reading there by itself. These
// delegations are replicated state, too (package state says why). Files with several names are delegated by link groups (links.go).
//
//	Client.Create, Unlink, ...
//	    |  a name in a delegated directory          anything else
//	    v                                               |
//	localNames: carried out here, by the rules          |  after what the session did before to the same inodes
//	    |       of package attr                         |
//	    v                                               v
//	later: told in batches, 10 ms afterwards ------>  the leader  <------ poll: asks for events, which renews the lease
//	                                                    |                  (recalls, a new map, "which size has this file?")
//	                                                    +---------------------> Events of the owner
//
// A command is sent again under its first (nonce, sequence) until it is answered, and so takes effect once. The package
// imports neither Pebble nor Raft.
package session
