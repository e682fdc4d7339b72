package control

import (
	"encoding/json"

	"rfs"
	"rfs/internal/base/ioc"
	"rfs/internal/diskcache"
)

const (
	// Command is the ioctl number, _IOWR(0xf7, 'r', char[BufferSize]). The buffer holds a NUL-terminated Message. The
	// mount overwrites it with the answer, and the call returns the answer's length. A failure returns only an errno.
	Command = ioc.Read | ioc.Write | BufferSize<<16 | 0xf7<<8 | 'r'

	// BufferSize bounds a message and an answer.
	BufferSize = ioc.SizeLimit - 8
)

// A Message is a request with its arguments. It is passed in the ioctl's buffer as JSON.
type Message struct {
	Request string
	Below   [][]byte // the names that lead from the open directory to what the request is about
	Args    json.RawMessage
}

// A Request is the name of an operation that takes arguments of type A and has an answer of type R.
type Request[A, R any] string

// The requests. Their names are part of the protocol.
const (
	ClusterRequest Request[struct{}, string]   = "cluster"
	LinksRequest   Request[struct{}, Links]    = "links"
	LayoutRequest  Request[LayoutArgs, Layout] = "layout"
	SumRequest     Request[SumArgs, SumPage]   = "sum"

	QuotaRequest  Request[rfs.InodeID, Quota]     = "quota"
	QuotasRequest Request[rfs.InodeID, QuotaPage] = "quotas"
	LimitsRequest Request[struct{}, []Quota]      = "limits"
	JobRequest    Request[JobArgs, []Job]         = "job"

	SpreadRequest Request[SpreadArgs, struct{}] = "spread"

	SubtreeQueryRequest   Request[[]byte, SubtreeAnswer] = "subtree-query"
	SubtreeCommandRequest Request[[]byte, SubtreeAnswer] = "subtree-command"

	HashLeavesRequest  Request[LeavesArgs, LeavesPage] = "hash-leaves"
	HashSealRequest    Request[struct{}, struct{}]     = "hash-seal"
	AwaitClosedRequest Request[[][]byte, struct{}]     = "await-closed"

	CacheStatusRequest Request[struct{}, *diskcache.Status] = "cache"
	CacheDropRequest   Request[struct{}, *diskcache.Status] = "cache drop"
	CacheWarmRequest   Request[WarmArgs, int64]             = "cache warm"

	BroadcastOpenRequest   Request[BroadcastArgs, BroadcastAnswer] = "broadcast open"
	BroadcastStartRequest  Request[BroadcastArgs, BroadcastAnswer] = "broadcast start"
	BroadcastAddRequest    Request[BroadcastArgs, BroadcastAnswer] = "broadcast add"
	BroadcastSealRequest   Request[BroadcastArgs, BroadcastAnswer] = "broadcast seal"
	BroadcastStatusRequest Request[BroadcastArgs, BroadcastAnswer] = "broadcast status"
	BroadcastEndRequest    Request[BroadcastArgs, BroadcastAnswer] = "broadcast end"
)
