// Package ring defines the memory that a program shares with its mount, through which reads and writes go past FUSE. It owns the
// protocol, and the program's end of it in Go. Package hub is the mount's end, and librfs the program's end in C.
//
//	program                                              mount
//	ioctl(fd, HELLO) ------------ through FUSE --------> names its socket
//	connect ------------------- SOCK_SEQPACKET --------> a session: answers with its token
//	new ring, new region ------------------------------> sealed memfds, and an eventfd for each ring
//	ioctl(fd, BIND, token) ------ through FUSE --------> a number for the open file, good in this session
//	requests into the ring; eventfd -------------------> copies each, checks it, reads or writes the region
//	                           <------------------------ completions; futex
//
// The kernel opens files, and so checks names and permissions. The mode of the open decides what the ring may do with a file. A request names no inode.
// Each close(2) of a descriptor of the open file, in any process, ends its bindings, and returns after their requests.
//
// # Bytes
//
// All numbers have the machine's byte order. Programs and mounts of different releases meet, so fields keep their meaning, and unused bytes are zero.
//
//	HELLO    _IOR(0xf7, 'h', 64 bytes): version u32, name_len u32, name [56]. The name is that of an abstract socket, without the leading NUL
//	BIND     _IOW(0xf7, 'b', 16 bytes): the token. The result is the file's number. The caller must be a thread of the process that connected
//	order    16 bytes to the socket: kind u32, id u32, size u64
//	           1 new ring     size: entries, a power of two up to 1024. The answer carries the memfd and the eventfd
//	           2 new region   size: bytes, a multiple of the page size. The answer carries the memfd
//	           3 free         id: of a ring or region. A region's pages are discarded when its last request has ended
//	answer   24 bytes from the socket, one after connect and one for each order: errno u32, id u32, token [16]
//
//	ring     0   submitted u32   the program's count of requests. Request n is in entry n % entries
//	         4   wake_at   u32   with waiting: the value of completed from which the program wants to be woken
//	         8   waiting   u32   1 from the program before it sleeps; the mount swaps it to 0, and wakes the futex
//	         64  completed u32   the mount's count of completions, and the futex
//	         68  asleep    u32   1 from the mount before it sleeps; the program swaps it to 0, and adds 1 to the eventfd
//	         72  ended     u32   1: the mount has left the ring, and its requests will touch no region any more
//	         128 requests     48 bytes each: tag u64, offset u64, at u64, length u32, file u32, region u32, op u8 (1 read, 2 write), flags u8, 10 unused
//	         ... completions  16 bytes each: tag u64, result i64
//
// A program may have as many requests as the ring has entries whose completions it has not read. More end its session.
// Requests complete in any order. A result is the count of bytes, a negative errno, or one of the reasons below -4095 for which the program has to use the system call.
// Flag 1 on the last request says that the program adds none before all have completed, which saves the mount a goroutine.
// Flag 2 says that the request is one of many short ones, for each of which the program spins. The mount then spins for the next one, and
// sends the request back if the page cache would be faster. A mount answers a flag that it does not know with EOPNOTSUPP.
// A mount that dies cannot say so: a program that waits looks whether the socket has hung up, four times a second.
package ring
