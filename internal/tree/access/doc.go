// Package access reaches a tree of files in the same way through a mount and with a cluster key, so that the packages
// above it are written once for both.
//
//	                                          local path                  path in a Cluster
//	Location --> Volume: names and bytes      system calls                the process's own client
//	        \--> Anchor: hashes, scans, the   requests to the mount       requests to the metadata service;
//	             trash, snapshots, the stock  (package control)           the process hashes by itself
//
// A Volume works on any file system, and an Anchor only on rfs. On a local path the user's permissions apply. With a
// key the process is trusted like a mount, and nothing checks permissions.
package access
