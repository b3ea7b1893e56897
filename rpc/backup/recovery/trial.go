package recovery

import (
	"context"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

// A trial takes the steps of a recovery that only read: it copies the images, restores the state, and accepts the backups. The
// state of a trial has no old machine to confirm or to remove. core/cluster/trial.go explains its isolation.

// Trials is the part of a daemon that begins a trial. See api.Membership.
type Trials interface {
	CheckTrial() error
	BeginTrial(ctx context.Context, backup *cluster.State, start time.Time) error
}

// stateToContinue returns the state of the restore or the trial that a request continues, or nil if it is to begin one.
func (s *Service) stateToContinue(ctx context.Context, clusterID string, selected selection) (*cluster.State, error) {
	if selected.isTrial && selected.isStateOnly {
		return nil, apierr.Invalid("state_only", "a trial has no surviving hosts", "leave --state-only out")
	}

	// A node without a state is no trial, whatever the error is.
	view, _ := s.Store.State(ctx, backend.Stale)
	isTrial := view != nil && view.IsTrial()
	if isTrial && selected.isTrial {
		isUnfinished := view.Meta().Trial.OriginClusterId == clusterID && view.IsBeingRestored()
		if isUnfinished {
			return s.Store.State(ctx, backend.Linearizable)
		}
	}

	// This comes before any step, because the first ones add images and keys to the node.
	if isTrial || selected.isTrial {
		return nil, s.Trials.CheckTrial()
	}
	return s.unfinishedRestore(ctx, clusterID)
}
