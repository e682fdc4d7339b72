// Package hub is a mount's end of the rings (package ring). It owns the socket, the sessions with their memory, and
// the limits of each user. It knows no file system.
//
//	Hub ---- session (a process) ---- queue (a ring): a goroutine reads requests, and tasks pass them to Files
//	                             \--- Region: memory
//	                              \-- binding: the number of an open file ---- Bindings, a part of that file
//
// The program is not trusted. The hub copies each request once and checks the copy. It keeps private copies of a
// ring's counters, and never reads back what it wrote to shared memory. Seals keep the memory from shrinking. The hub
// never reads or writes the eventfd, which the program could make block. A region stays mapped, and a file open, until
// the last request that uses it has ended.
package hub
