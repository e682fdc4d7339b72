// Package control is the commands' end of a mount's control channel, and defines its protocol. Package
// mount/internal/controlserver is the mount's end.
//
// Users have no cluster key, yet commands such as `rfs du` and `rfs snapshot` need the cluster. So they send their
// requests to a mount, which has a key. The channel is an ioctl on an open directory, because the kernel then tells
// the mount which thread asks, and about which inode.
//
//	rfs du DIR                        kernel                        mount
//	Client.Open(DIR) ---- open(2) --> resolves the path, and
//	                                  checks the right to read
//	Handle.Sum ---------- ioctl(2) -> names the inode and --------> Server.Answer reads the thread's ids,
//	                                  the thread that waits         checks its permissions, and fills one page
//	               <----------------- at most 16 KiB of JSON ------
//
// # Invariants
//
// The kernel resolves paths, so symbolic links, bind mounts and mount namespaces mean what they mean to the caller. A
// request reaches only what is at or below the open directory. An answer about the surrounding account contains no
// name that the caller could not find by itself.
//
// The mount keeps no state between two requests, except for a running broadcast and an announced mkdir. A long answer
// comes in pages, and the caller holds the cursor. So a caller that is killed or stops reading costs nothing.
//
// A command that has a key computes the same answers by itself, with LayoutOf and SumOf. The mount uses the same
// code, which is why it is in this package.
//
// # Adding a request
//
// Declare it in protocol.go, send it from a method of Handle, and register its handler in the server's handlers.go.
// The handler must check the caller's permissions, trust no argument, and do a bounded amount of work. A command may
// talk to a mount of another release, so the names of requests and fields must keep their meaning. File names are
// []byte, because JSON alters strings that are not UTF-8.
package control
