// Package roce speaks RoCE v2 in software: queue pairs of the reliable connected service
// (InfiniBand Architecture Specification 1, chapter 9; annex A17 for UDP). Adapters and
// soft-RoCE understand it, and rfs uses it as one more provider of verbs.
//
//	PostSend -> send half ~~~ SEND, WRITE, READ requests ~~~> receive half -> memory, receives
//	 CQ <-------- of a <~~~~~ ACK, NAK, READ responses ~~~~~~ of b
//	                 |                                        |
//	              Carrier: UDP datagrams                   Carrier
//
// A Carrier carries packets: package udp has one over ordinary sockets. A packet is
//
//	+--------+--------------------------------+---------+---------+--------+
//	| BTH 12 | RETH 16, AETH 4, immediate 4:  | payload | 0 to 3  | ICRC 4 |
//	|        | as the opcode says             |         | padding |        |
//	+--------+--------------------------------+---------+---------+--------+
//
// A lost packet is noticed by a gap in the sequence numbers (PSNs) or by a timeout, and is sent
// again with all that follow it. The number of packets under way is bounded by a window, which a
// loss or a mark of a congested switch makes smaller. A READ is sent as several requests, which the
// window bounds too: so the end that receives the data says how much of it is under way. Adapters ask
// for all at once, so the data has a window at its sender, too (answer.go).
package roce
