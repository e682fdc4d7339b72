// Package dpdk carries RoCE v2 over ports of DPDK, without the kernel.
//
//	qpairs --Send--> headers, ICRC, payload -> mbufs --burst--> port ~~~ the network
//	qpairs <--------- poller: parse, drop strangers <--burst--- port
//	                     |
//	                     +--> ARP, neighbour discovery, echo requests: answered at once
//
// Each port has one thread that polls it, and one address. A port that is bound to a driver of user space has no
// network interface. So the kernel knows nothing of the address, and the port itself answers for it.
package dpdk
