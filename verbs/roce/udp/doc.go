// Package udp carries RoCE v2 over ordinary UDP sockets. It needs no privilege, no module and no cgo.
//
//	packets of equal length --one system call, UDP_SEGMENT--> the kernel or the NIC divides them
//	packets of a burst <--------one system call, UDP_GRO----- the kernel has joined them
//
// A socket has port 4791 of one address. So one process on a host can use an address: soft-RoCE, or
// one daemon or mount. The others do without, and the error of Open says so.
package udp
