// Package counts owns the event counters of one client. Each has a counterpart in the metrics of the process:
//
//	Count.Add -> client.Stats
//	          -> rfs_client_events_total or rfs_retries_total
package counts

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"rfs/internal/observe/flow"
	"rfs/internal/observe/metrics"
)

// A Count counts one kind of event.
type Count struct {
	n       atomic.Int64
	process prometheus.Counter
}

// Add counts n events.
func (c *Count) Add(n int64) {
	c.n.Add(n)
	c.process.Add(float64(n))
}

func (c *Count) Inc()        { c.Add(1) }
func (c *Count) Load() int64 { return c.n.Load() }

// Counts are the counters that client.Stats describes.
type Counts struct {
	Written, Read, Copied, Full, Partial, Gathered, Lost, Retags, Orders, Retries, Degraded,
	Hedged, Around, CRCFailures, Repairs, Resolves, Hits, Recalls, Ranges Count

	Flows *flow.Meter // by account; may be nil
}

// clientEvents counts what the client library did.
var clientEvents = promauto.With(metrics.Registry).NewCounterVec(prometheus.CounterOpts{
	Name: "rfs_client_events_total",
	Help: "What the client library did: bytes written and read, versions by kind, read-ahead hits, recalls, lost writes.",
}, []string{"event"})

// New returns counters at zero.
func New() *Counts {
	s := new(Counts)
	for name, c := range map[string]*Count{
		"bytes_written": &s.Written, "bytes_read": &s.Read, "full_write": &s.Full, "partial_write": &s.Partial, "gathered_write": &s.Gathered,
		"lost_write": &s.Lost, "crc_failure": &s.CRCFailures, "repair": &s.Repairs,
		"read_ahead_hit": &s.Hits, "recall": &s.Recalls, "range_lease": &s.Ranges, "read_around": &s.Around, "bytes_copied": &s.Copied,
	} {
		c.process = clientEvents.WithLabelValues(name)
	}
	for reason, c := range map[string]*Count{
		"stale_tag": &s.Retags, "order": &s.Orders, "write": &s.Retries, "degraded": &s.Degraded,
		"slow": &s.Hedged, "unresolved": &s.Resolves,
	} {
		c.process = metrics.Retries.WithLabelValues(reason)
	}
	return s
}
