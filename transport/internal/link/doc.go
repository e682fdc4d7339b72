// Package link implements the transport: it carries calls between processes over
// TCP, over Unix sockets and over RDMA. It owns the links and the sessions on them.
// Packages outside transport use it through package tcp.
//
//	client                                              server
//	Conn: calls, each on a channel                      session: a request, or its reply, for each channel
//	  |                                                   |
//	link ============ TCP stream ====================== link    between hosts
//	link ============ Unix socket ===================== link    on one host: a third of TCP's CPU
//	     <----------- memory to memory ---------------->        long payload is copied, not sent (copy.go)
//	link ------------ TCP stream: set-up, farewell ---- link    where both ends have an RDMA device
//	     ============ queue pair: all else ============         (fabric.go; package rdma makes them)
//
// A Conn has several links to its peer and outlives them: when one breaks, it is
// dialled again. The Conn's nonce names it to the server, whose session keeps for
// each channel the request under way or its reply. A request that is sent again
// over another link is found there and is not applied twice. Only a request whose
// pushed payload was lost is executed again.
//
// Where things are:
//
//	client          conn.go call.go window.go dial.go: calls, credits, dialling
//	server          server.go session.go request.go pull.go reply.go: handlers, payload in and out; credits.go
//	many clients    rounds.go lull.go: handlers start in rounds, by fair shares
//	idle clients    spread.go: over RDMA they keep one link; rest.go: their links send no pings
//	rails           rails.go finds them, and lanes.go avoids a slow one
//	slow calls      trace.go: the client's part of `rfs trace`; a handler's context has the server's
//	one link        link.go frame.go reader.go writer.go: frames in and out, keepalive
//	authentication  handshake.go keys.go tls.go; gate.go bounds the peers without it
//	direct memory   fabric.go qpair.go (RDMA), copy.go process.go (memory of a process on this host)
//
// These rules keep both ends live:
//
//   - A reader never writes. It queues frames, and the writer goroutine, or a
//     caller that is writing, sends them. So both ends always drain their sockets.
//   - A caller writes its own request if nobody else is writing and the socket
//     is not full. It never blocks there, so a stopped peer cannot delay it beyond its
//     deadline.
//   - Payload is read from the socket straight into its Buf, and written from it.
//
// Locks are taken in this order: Transport.mu, then Conn.mu or session.mu, then
// call.mu or request.mu, then link.mu or lanes.mu. None is held while a frame's owner is told
// that the frame was written.
package link
