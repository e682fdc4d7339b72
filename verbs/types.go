package verbs

import "rfs/cgo/ibverbs"

// The plain structs of the data path are aliases of those in package ibverbs.
type (
	// SGE is a piece of registered memory.
	SGE = ibverbs.SGE
	// SendWR is a request of the send queue. Its NumSGE elements follow those of the request before it.
	SendWR = ibverbs.SendWR
	// RecvWR is a request of the receive queue.
	RecvWR = ibverbs.RecvWR
	// WC is a completion; see WCError for one whose Status is not 0.
	WC = ibverbs.WC
	// GID is an address of a port: 16 bytes, an IPv6 address on RoCE v2.
	GID        = ibverbs.GID
	GIDEntry   = ibverbs.GIDEntry
	DeviceAttr = ibverbs.DeviceAttr
	PortAttr   = ibverbs.PortAttr
	QPCap      = ibverbs.QPCap
	QPAttr     = ibverbs.QPAttr
	ECE        = ibverbs.ECE
)

// Opcodes and flags of send requests.
const (
	OpWrite    = ibverbs.WRWrite
	OpWriteImm = ibverbs.WRWriteImm
	OpSend     = ibverbs.WRSend
	OpSendImm  = ibverbs.WRSendImm
	OpRead     = ibverbs.WRRead

	Signaled = ibverbs.SendSignaled
	Fence    = ibverbs.SendFence
	Inline   = ibverbs.SendInline
)

// Opcodes of completions. Every completion with an error has OpcodeNone, because the device leaves the opcode
// undefined in that case.
const (
	WCSend         = ibverbs.WCSend
	WCWrite        = ibverbs.WCWrite
	WCRead         = ibverbs.WCRead
	WCRecv         = ibverbs.WCRecv
	WCRecvWriteImm = ibverbs.WCRecvWriteImm
	OpcodeNone     = ^uint32(0)
)

// Access says what a region or a queue pair lets others do.
type Access uint32

const (
	LocalWrite  Access = ibverbs.AccessLocalWrite
	RemoteWrite Access = ibverbs.AccessRemoteWrite
	RemoteRead  Access = ibverbs.AccessRemoteRead
)
