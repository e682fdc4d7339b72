package trace

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/random"
)

// An Op is what a mount knows of an operation, besides its Report. It travels as JSON, which replicas do not read.
type Op struct {
	Name  string      `json:"name"`
	Inode rfs.InodeID `json:"inode"`
	UID   uint32      `json:"uid"`
	PID   uint32      `json:"pid"`
	Bytes int         `json:"bytes,omitempty"`
	Error string      `json:"error,omitempty"` // the error that the mount has logged
	Steps []Step      `json:"steps,omitempty"`
}

// A Report is an operation as replicas know it.
type Report struct {
	ID     uint64
	Began  time.Duration // on the clock (Now) of the process that holds the report
	Took   time.Duration
	Failed bool
	Op     []byte // an Op, of MaxOp bytes at most
}

const (
	// MaxOp bounds an encoded Op in bytes.
	MaxOp = 5 << 10
	// MaxReports bounds the operations of one heartbeat.
	MaxReports = 8
	maxError   = 200 // bytes
)

// A Client traces the background work of one client, and holds its slow operations until they are reported. It is
// safe for concurrent use.
type Client struct {
	// WriteBack traces the calls that flush buffered writes, for all files. Names traces the calls that report
	// namespace changes.
	WriteBack, Names Work

	mu    sync.Mutex
	fresh []ended // not yet sent, sorted with byRank
	sent  []ended // in a heartbeat that is not answered
}

type ended struct {
	Report
	op Op
}

// byRank puts failed operations first, since the log names their ids, and then the slowest.
func byRank(a, b ended) int {
	if a.Failed == b.Failed {
		return cmp.Compare(b.Took, a.Took)
	}
	if a.Failed {
		return -1
	}
	return 1
}

// NewClient returns a client. All its background work has one trace id.
func NewClient() *Client {
	id := random.Uint64() | 1
	return &Client{WriteBack: Work{ID: id, background: true}, Names: Work{ID: id, background: true}}
}

// Ended notes an operation that has just ended, if it was slow or has an Error.
func (c *Client) Ended(w *Work, took time.Duration, op Op) {
	if took < SlowOp && op.Error == "" {
		return
	}
	x := ended{Report{ID: w.ID, Began: Now() - took, Took: took, Failed: op.Error != ""}, op}
	c.mu.Lock()
	defer c.mu.Unlock()
	at, _ := slices.BinarySearchFunc(c.fresh, x, byRank)
	if at == MaxReports {
		return
	}
	x.op.Error = strings.ToValidUTF8(op.Error[:min(len(op.Error), maxError)], "")
	x.op.Steps = w.between(x.Began, x.Began+took, nil)
	for i := range x.op.Steps {
		x.op.Steps[i].From -= x.Began
		x.op.Steps[i].To -= x.Began
	}
	c.fresh = slices.Insert(c.fresh[:min(len(c.fresh), MaxReports-1)], at, x)
}

// Reports returns the operations for the next heartbeat, up to budget bytes, and drops those that do not fit. It
// keeps returning the same ones until Answered is called.
func (c *Client) Reports(budget int) (out []Report) {
	const overhead = 48 // the other fields of a report
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent, c.fresh = append(c.sent, c.fresh...), c.fresh[:0]
	slices.SortFunc(c.sent, byRank)
	c.sent = c.sent[:min(len(c.sent), MaxReports)]
	for _, x := range c.sent {
		x.Op, _ = json.Marshal(x.op) // cannot fail for these types
		if len(x.Op) <= min(budget-overhead, MaxOp) {
			out, budget = append(out, x.Report), budget-overhead-len(x.Op)
		}
	}
	return out
}

// Answered notes that a replica has received the last reports.
func (c *Client) Answered() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sent = nil
}
