package dircache

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"rfs/internal/observe/metrics"
)

// events counts how often each mechanism for avoiding metadata requests was used.
var events = promauto.With(metrics.Registry).NewCounterVec(prometheus.CounterOpts{
	Name: "rfs_session_events_total",
	Help: "What a client did to save metadata requests: delegations and their recalls, changes told later, packed files, answers that the kernel keeps.",
}, []string{"event"})

var (
	delegatedForChanges = events.WithLabelValues("delegation_for_changes")
	delegatedForReading = events.WithLabelValues("delegation_for_reading")
	delegatedGroups     = events.WithLabelValues("delegation_of_link_group")
	delegatedJointly    = events.WithLabelValues("delegation_joint")
	delegatedTrees      = events.WithLabelValues("delegation_of_tree")
	delegatedAhead      = events.WithLabelValues("delegation_ahead")
	claimedAhead        = events.WithLabelValues("claimed_ahead")
	coveredByTree       = events.WithLabelValues("covered_by_tree")
	listedInTree        = events.WithLabelValues("listed_in_tree")
	delegationsRecalled = events.WithLabelValues("delegation_recalled")
	toldLater           = events.WithLabelValues("told_later")
	packedFiles         = events.WithLabelValues("packed")
	overwrittenFiles    = events.WithLabelValues("overwritten")
	unpackedFiles       = events.WithLabelValues("unpacked")
	keptByKernel        = events.WithLabelValues("kept_by_kernel")
)

func countDelegation(d *localDir) {
	switch {
	case d.isGroup():
		delegatedGroups.Inc()
	case d.joint != nil:
		delegatedJointly.Inc()
	case d.tree != 0:
		coveredByTree.Inc()
	case d.shared:
		delegatedForReading.Inc()
	default:
		delegatedForChanges.Inc()
	}
}
