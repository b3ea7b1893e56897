package hostapi

import (
	"context"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

const IdleTimeout = idleTimeout

// SetIntervals shortens the times of a replicator.
func (r *Replicator) SetIntervals(verify, grace time.Duration) {
	r.verifyInterval = verify
	r.grace = grace
}

// FetchMissing makes one pass as the node with id 1, and returns when an artifact is tried again.
func (r *Replicator) FetchMissing(ctx context.Context, view *cluster.State, digest string) time.Time {
	if r.retryAt == nil {
		r.retryAt = map[string]time.Time{}
	}
	r.fetchMissing(ctx, view, 1)
	return r.retryAt[digest]
}

// SetRetry records the time of the next attempt for an artifact, and forgets all others.
func (r *Replicator) SetRetry(digest string, at time.Time) {
	r.retryAt = map[string]time.Time{digest: at}
}
