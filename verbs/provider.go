package verbs

import (
	"context"
	"time"
)

// A Provider implements the verbs. The interfaces of this file are thin: the types of this
// package, not the providers, keep track of states and of the order of destruction. Errors
// are those of the system (syscall.Errno) where it has one.
type Provider interface {
	// Devices returns the names of the devices. It is no error if there are none.
	Devices() ([]string, error)
	Open(name string) (DeviceProvider, error)
}

// DeviceProvider is an open device.
type DeviceProvider interface {
	QueryDevice() (DeviceAttr, error)
	QueryPort(port int) (PortAttr, error)
	// QueryGIDs returns the GIDs of all ports, without the empty slots.
	QueryGIDs() ([]GIDEntry, error)
	AllocPD() (PDProvider, error)
	// CreateCQ makes a completion queue of at least depth entries, with a channel of its own.
	CreateCQ(depth int) (CQProvider, error)
	// NextEvent waits for an asynchronous event. It is called from one goroutine at a time.
	NextEvent(ctx context.Context) (EventProvided, error)
	Close() error
}

// Three extensions are optional. A DeviceProvider may have QueryPKey(port, index int) (uint16, error), which fails
// beyond the end of the port's P_Key table; without it the default key is used. A QPProvider may implement Enhancer,
// and a PDProvider Sharer.

// A Sharer is a protection domain that has shared receive queues, within DeviceAttr's MaxSRQ and MaxSRQWR.
type Sharer interface {
	// CreateSRQ makes a queue for at least depth receives of one element each.
	CreateSRQ(depth int) (SRQProvider, error)
}

// SRQProvider is a shared receive queue. PostRecv may be called from any goroutine.
type SRQProvider interface {
	// CreateQP is like that of the protection domain, for a queue pair that takes its receives from this queue.
	CreateQP(send, recv CQProvider, c *QPCap) (QPProvider, error)
	PostRecv(wr []RecvWR, sge []SGE) (int, error)
	Destroy() error
}

// An Enhancer is a queue pair that supports Enhanced Connection Establishment (ECE), by which both ends agree on
// vendor options such as selective repeat.
type Enhancer interface {
	// QueryECE returns the options that the queue pair offers or, after SetECE, has accepted.
	QueryECE() (ECE, error)
	// SetECE gives a queue pair in state INIT the options of its peer.
	SetECE(ECE) error
}

// EventProvided is an asynchronous event with the provider's objects.
type EventProvided struct {
	Type EventType
	Port int
	QPN  uint32
	CQ   CQProvider
}

// PDProvider is a protection domain.
type PDProvider interface {
	// RegMR registers mem, which is not on the Go heap.
	RegMR(mem []byte, access Access) (MRProvider, error)
	// CreateQP makes an RC queue pair, and sets c to the limits that it got.
	CreateQP(send, recv CQProvider, c *QPCap) (QPProvider, error)
	Dealloc() error
}

// MRProvider is a memory region.
type MRProvider interface {
	LKey() uint32
	RKey() uint32
	Dereg() error
}

// CQProvider is a completion queue and its channel.
type CQProvider interface {
	Depth() int
	Poll(wc []WC) (int, error)
	// Spin polls until there is a completion or d has passed.
	Spin(wc []WC, d time.Duration) (int, error)
	// Arm makes the next completion cause an event. Completions that are in the queue
	// already cause none.
	Arm(solicited bool) error
	// Wait calls ready, which arms the queue, and returns at once if ready reports true. Otherwise it sleeps until an
	// event, in Go's netpoller if there is a descriptor. An event after the arming always ends the sleep, and an
	// earlier one may. Only one goroutine at a time may call Wait. It fails with ErrClosed if another goroutine
	// destroys the queue.
	Wait(ctx context.Context, ready func() bool) error
	Destroy() error
}

// QPProvider is a queue pair. PostSend and PostRecv may be called from any goroutine.
type QPProvider interface {
	Num() uint32
	Modify(a *QPAttr, mask uint32) error
	State() (QPState, error)
	PostSend(wr []SendWR, sge []SGE) (int, error)
	PostRecv(wr []RecvWR, sge []SGE) (int, error)
	Destroy() error
}
