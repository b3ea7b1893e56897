package cluster

import (
	"fmt"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file asserts invariants 3 and 4 of core/decide.go. invariants.go has the rules for all assertions.

// requestViolation returns how one write of a decision could let a request be executed twice, or "".
func (s *State) requestViolation(cmd *logv1.Command, change Change) string {
	// Each decision ends with the only write of Meta.
	if change.Key == metaKey {
		return s.answerViolation(cmd, change)
	}

	old, next := versionsAs[*logv1.DedupeRecord](change.previous, change.Record)
	switch {
	case old == nil && next == nil:
		return ""
	case old == nil:
		return s.executionViolation(next)
	case next == nil:
		return s.forgettingViolation(old)
	case next.Index != old.Index:
		return fmt.Sprintf("the request of entry %d would be executed again", old.Index)
	}
	return ""
}

// answerViolation requires that a request has a stored answer, and that a refused one leaves the way back from an upgrade open.
func (s *State) answerViolation(cmd *logv1.Command, metaChange Change) string {
	if cmd.GetRequestId() == "" {
		return ""
	}
	answer := getRecord[*logv1.DedupeRecord](s, dedupeKey(cmd))
	if answer == nil {
		return "the request would have no stored answer"
	}

	old, next := versionsAs[*logv1.Meta](metaChange.previous, metaChange.Record)
	raisesVersion := old.GetSettings().GetClusterVersion() < next.GetSettings().GetClusterVersion()
	if raisesVersion && answer.Response.GetError() != nil {
		return "a refused request would raise the cluster version"
	}
	return ""
}

// executionViolation requires that a request succeeds only with a revision that rules out an earlier execution.
func (s *State) executionViolation(answer *logv1.DedupeRecord) string {
	if answer.Response.GetError() != nil {
		return ""
	}

	revision, floor := s.revisionAndFloorOf(answer)
	if revision < floor || revision >= s.meta.Applied {
		return fmt.Sprintf("a request of revision %d would be executed, although only %d to %d are safe", revision, floor, s.meta.Applied-1)
	}
	return ""
}

// forgettingViolation requires that the floor refuses a request whose answer is dropped. No floor can refuse a revision
// that the log has not reached, but such a request was not executed.
func (s *State) forgettingViolation(answer *logv1.DedupeRecord) string {
	revision, floor := s.revisionAndFloorOf(answer)
	if floor <= revision && revision < s.meta.Applied {
		return fmt.Sprintf("the answer of entry %d would be forgotten, although the floor %d admits its request again", answer.Index, floor)
	}
	return ""
}

// revisionAndFloorOf returns the revision in the request id of an answer, and the lowest one that its user may send.
func (s *State) revisionAndFloorOf(answer *logv1.DedupeRecord) (revision, floor uint64) {
	user, id := splitDedupeKey(answer.Key)
	revision, _ = record.RequestRevision(id)
	userFloor := getRecord[*logv1.DedupeFloor](s, floorPrefix+user)
	return revision, max(s.meta.Restored, userFloor.GetIndex())
}
