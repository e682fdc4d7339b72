// Package dircache owns what a session knows of the directories that are delegated to it: their names, the changes that the service has not
// heard of, and how long the kernel may keep each name. It reaches the service through Service only.
//
//	Cache.Lookup, Make, Rename, ...
//	    |  a name in a delegated directory          anything else
//	    v                                               |
//	Cache: carried out here, by the rules               |  after the session's earlier changes of the same inodes (order.go)
//	    |  of package attr                              |
//	    v                                               v
//	Backlog: reported in batches, 10 ms later ------> Service
//
// A directory that many clients only read is delegated to all of them: each answers look-ups, listings and opens for reading there by itself
// (lend.go). Files with several names are delegated by link groups (links.go). A file that is overwritten takes the way of a new one (overwrite.go).
// One delegation for reading may cover a whole tree (trees.go), and a program that walks one gets sibling directories together (walk.go).
// Clients that change different names of one directory have it jointly, and claim each name (joint.go).
//
//	Cache       delegated directories and their names; its lock also guards the next four
//	nameFilter  which names a large directory lacks
//	keptDir     what the kernel may keep of a directory, and for how long
//	localOpens  opens of which the service has not heard
//	numbers     inode numbers for new files
//	Backlog     unreported changes, and the names of files that wait for their pack; a lock of its own
//	allowances  what the session may add to accounts with quotas; a lock of its own
package dircache
