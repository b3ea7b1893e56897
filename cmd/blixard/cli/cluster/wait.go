package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// pollInterval is the pause between two polls during a change of the servers.
const pollInterval = 100 * time.Millisecond

// pause sleeps between two polls, and reports whether the wait may continue. It returns false as soon as the
// command times out or is interrupted.
func pause(s *session.Session, interval time.Duration) bool {
	select {
	case <-time.After(interval):
		return true
	case <-s.Context().Done():
		return false
	}
}

// wasInterrupted reports whether the user has ended a wait, as opposed to its timeout.
func wasInterrupted(s *session.Session) bool { return errors.Is(s.Context().Err(), context.Canceled) }

// pollNode is getNode with a short time limit, so that one call without an answer does not use up a whole wait.
func pollNode(s *session.Session, name string) (*blixardv1.Node, error) {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Second)
	defer cancel()
	return s.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: name})
}

// unfinishedChange returns the failure of a wait that has ended before a change of the servers, such as "remove n2".
func unfinishedChange(s *session.Session, change, why string) error {
	f := &failure.Failure{
		Code: failure.ExitTimeout,
		What: fmt.Sprintf("%s: not done within %s; the cluster continues", change, s.TimeLimit()),
		Why:  why,
		Next: "blixard cluster status",
	}
	if wasInterrupted(s) {
		f.Code = failure.ExitInterrupted
		f.What = change + ": interrupted; the cluster continues"
	}
	return f
}

// secondsSince returns the whole seconds that a progress line shows.
func secondsSince(start time.Time) int { return int(time.Since(start).Seconds()) }
