package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A confirmed read must time out if the server never applies its index, for example after a
// partition.
func TestConfirmedReadTimesOut(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	s := v.nodes[v.nodeIDs()[1]].node.server
	s.rounds.done = append(s.rounds.done, confirmed{ask{reads: []read{{id: 77, deadline: v.now + 4*second}}}, s.state.Revision() + 1_000_000})
	v.runFor(6 * second)
	if r, ok := v.replies[77]; !ok || r.Error.GetCode() != logv1.ErrorCode_ERROR_CODE_NO_QUORUM {
		t.Fatalf("answered %t: %v", ok, r.Error)
	}
}
