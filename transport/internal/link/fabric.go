package link

import (
	"net"
	"time"

	"rfs/internal/base/zerocopy"
	"rfs/transport/wire"
)

// If both ends have a Fabric, a link gets an RDMA queue pair in addition to its stream. The queue pair carries all
// frames, and the device moves payload directly between the client's and the server's memory:
//
//	client                                              server
//	REQ, with the addresses of src and dst  -- SEND -->
//	                                   src  <-- READ --   Pull
//	                                   dst  <-- WRITE -   Reply
//	RESP, with the length of the payload    <-- SEND --
//
// The stream carries only the set-up and GOAWAY. Its closing shows that the peer's process has exited. The set-up has
// these additional steps between READY and CREDIT:
//
//	QPAIR with the client's offer   ---->  the server makes and connects its queue pair
//	the client connects its own     <----  QPAIR with the server's offer; or with the reason
//	                                       why it has none: then the stream carries all
//	QPAIR without an offer          ---->
//	PING of full size               <----  CREDIT, over the queue pair
//	the link is ready               <----  PONG of full size

// A Fabric makes queue pairs. Package rdma implements it.
type Fabric interface {
	// Rails returns the number of networks that are used in parallel. By default a busy Conn has two links on each.
	Rails() int
	// Open creates one end of a link's queue pair. Only the client's end allows remote access to its memory.
	Open(local, remote net.Addr, stream int, client bool) (QPair, error)
	// Added returns a channel that is closed when a new device, address or route appears. An Open that failed before
	// may then succeed.
	Added() <-chan struct{}
}

// An accepter is a Fabric that wants to see the client's offer first. A server calls its Accept instead of Open.
type accepter interface {
	Accept(local, remote net.Addr, stream int, offer []byte) (QPair, error)
}

// A QPair is one end of a queue pair. Its methods may be called from any goroutine.
//
// It may also have a method Narrow() error, which the client calls if short messages get through but long ones do not.
// Narrow makes later queue pairs to that peer use a smaller MTU for a while. With a method Rail() string, which names the
// ports of both ends, the client avoids slow rails.
type QPair interface {
	// Offer describes this end, for the peer's Connect.
	Offer() []byte
	// Connect returns when this end can receive and send.
	Connect(offer []byte) error
	// Lend returns the address and the key by which the peer reaches b, or an error if b is
	// not memory that can be lent.
	Lend(b []byte) (wire.Remote, error)
	// Post queues w behind all earlier Work. It does not wait for the peer. It reports
	// false if the queue pair has failed; then w still belongs to the caller.
	Post(w *Work) bool
	// Run calls received with each message until received or the queue pair fails, and
	// returns the reason. It still delivers messages that arrived before the failure.
	Run(received func(msg []byte) error) error
	// Fail makes Run return soon.
	Fail()
	// Drain waits until all posted Work is done, but for no longer than limit.
	Drain(limit time.Duration)
	// Close destroys the queue pair, after Run has returned or if Run was never called.
	// From then on neither the device nor the peer touches memory. Close then calls Done
	// for all Work that is left.
	Close() error
}

// Work is one task for a queue pair. Without a Message it reads Payload from the peer's memory. With a Message it
// first writes Payload, if any, to the peer's memory, and then sends the message.
type Work struct {
	Next    *Work     // for the queue pair's use
	Message [3][]byte // at most transport.MaxMessage bytes in all; empty for a READ
	Payload []byte    // owned by the device until Done
	Remote  wire.Remote
	Stride  zerocopy.Stride // where a written Payload lies from Remote on; zero unless the queue pair has offered strides
	Owner   WorkOwner
}

// A WorkOwner is notified exactly once for each Work that Post accepted, and may then reuse its memory. Work that
// reports an error may still have been carried out.
type WorkOwner interface{ Done(w *Work, err error) }
