// Package expiry decides when keys and uploads end, so that the clock of one gateway does not.
package expiry

import (
	"context"
	"time"

	"rfs/raftmeta/session"
)

// Now returns the cluster's time. If the replicas are in doubt, this host's clock breaks the tie.
func Now(ctx context.Context, meta *session.Client) (time.Time, error) {
	passed, latest, err := meta.Time(ctx)
	switch now := time.Now(); {
	case now.Before(passed):
		return passed, err
	case now.After(latest):
		return latest, err
	default:
		return now, err
	}
}

// IsOver reports whether a deadline has passed both by this host's clock and for the cluster, so that data may be
// deleted. It asks the cluster only if the host's clock says so. Without an answer, the deadline has not passed.
func IsOver(ctx context.Context, meta *session.Client, deadline time.Time) bool {
	if !time.Now().After(deadline) {
		return false
	}
	passed, _, err := meta.Time(ctx)
	return err == nil && passed.After(deadline)
}
