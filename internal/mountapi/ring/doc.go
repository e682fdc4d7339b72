// Package ring defines the shared memory through which a program's reads and writes bypass FUSE. It owns the protocol,
// and the program's end of it in Go. Package mount/internal/hub is the mount's end, and librfs is the program's end in
// C.
//
// # The problem
//
// A read through FUSE costs system calls and context switches in both the program and the mount, and the kernel copies
// the bytes between them. So the two share memory instead, in the manner of io_uring. A ring is a queue of requests
// with a queue of completions. A region is a buffer for the bytes. A session is the connection of one process, and
// owns its rings and regions. A binding gives an open file a number within a session.
//
//	program                                              mount
//	ioctl(fd, HELLO) ------------ through FUSE --------> names its socket
//	connect ------------------- SOCK_SEQPACKET --------> a session: answers with its token
//	new ring, new region ------------------------------> sealed memfds, and an eventfd for each ring
//	ioctl(fd, BIND, token) ------ through FUSE --------> a number for the open file, good in this session
//	requests into the ring; eventfd -------------------> copies each, checks it, reads or writes the region
//	                           <------------------------ completions; futex
//
// # Invariants
//
//   - The kernel opens all files, and so checks names and permissions. A request names a binding, never an inode, and
//     the mode of the open decides whether it may read or write.
//   - The program is not trusted, and can change the shared memory at any time. The mount copies each request once,
//     and checks the copy.
//   - Each close(2) of a descriptor of the open file, in any process, ends the file's bindings and waits for their
//     requests. So no write lands after the close.
//   - The mount sends a request back if the kernel must handle it, as for a file that a mapping may have changed. The
//     program then makes the system call.
//
// # Example
//
// A program reads 4 KiB through a new ring. It has bound the file as number 3, and has region 2.
//
//  1. It fills entry 0 with {tag 7, read, file 3, offset 0, length 4096, region 2, at 0}, and sets submitted to 1.
//  2. It finds asleep set, clears it, and signals the eventfd. A mount that is awake needs no system call.
//  3. The mount reads the bytes into region 2, writes the completion {tag 7, result 4096}, and sets completed to 1.
//  4. If the program has set waiting in the meantime, the mount wakes it through the futex.
//
// # Bytes
//
// All numbers are in the machine's byte order. A program may talk to a mount of another release, so fields must keep
// their meaning, and unused bytes must be zero.
//
//	HELLO    _IOR(0xf7, 'h', 64 bytes): version u32, name_len u32, name [56]
//	         The name is that of an abstract socket, without the leading NUL
//	BIND     _IOW(0xf7, 'b', 16 bytes): the token. The result is the file's number
//	         The caller must be a thread of the process that connected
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
//	         128 requests     48 bytes each: tag u64, offset u64, at u64, length u32, file u32, region u32,
//	                          op u8 (1 read, 2 write), flags u8, 10 unused
//	         ... completions  16 bytes each: tag u64, result i64
//
// A request is outstanding until the program has read its completion. If there are more outstanding requests than the
// ring has entries, the mount ends the session. Requests complete in any order. A result is a byte count, a negative
// errno, or a value below -4095 that says why the request was sent back.
//
// Flag 1 on the last request promises that the program adds no request before all have completed, which saves the
// mount a goroutine. Flag 2 says that the request is one of many short ones, for each of which the program spins. The
// mount then spins for the next one, and sends the request back if the page cache would be faster. A mount answers an
// unknown flag with EOPNOTSUPP.
//
// A mount that crashes cannot set ended. So a waiting program checks four times a second whether the socket has hung
// up.
package ring
