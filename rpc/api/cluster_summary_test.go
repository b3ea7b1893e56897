package api

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestSummaryNamesLeavingServerThatKeepsTheQuorum(t *testing.T) {
	const voter = logv1.ServerState_SERVER_STATE_VOTER
	st := core.Status{Identity: core.Identity{ClusterID: "c", Server: true}, Quorum: true, Leader: 1}
	got := clusterSummary(st, []*logv1.Node{
		{Id: 1, Name: "n1", Server: voter},
		{Id: 2, Name: "n2", Server: logv1.ServerState_SERVER_STATE_LEAVING},
		{Id: 3, Name: "n3", Server: voter, Absence: &logv1.Absence{}},
	})
	if !strings.Contains(got, "only with n2") || !strings.Contains(got, "until n3") {
		t.Error(got)
	}
}

// A restore is refused while another server responds, such as a standby server.
func TestWayOutNamesTheServersToStop(t *testing.T) {
	self := core.Identity{Name: "n3", Server: true}
	if got := describeWayOut(self, []*logv1.Node{{Name: "n4"}}); !strings.Contains(got, "stop the daemon on n4") {
		t.Error(got)
	}
	if got := describeWayOut(self, nil); strings.Contains(got, "stop the daemon") {
		t.Error(got)
	}
}

func TestSummaryNamesTheStandbyInsteadOfANewMachine(t *testing.T) {
	const voter = logv1.ServerState_SERVER_STATE_VOTER
	st := core.Status{Identity: core.Identity{ClusterID: "c", Server: true}, Quorum: true, Leader: 2}
	nodes := []*logv1.Node{{Id: 2, Name: "n2", Server: voter}, {Id: 3, Name: "n3", Server: voter}}
	standby := &logv1.Node{Id: 4, Name: "n4", Server: logv1.ServerState_SERVER_STATE_LEARNER, Standby: true}
	if got := clusterSummary(st, append(nodes, standby)); !strings.Contains(got, "until n4 votes") || strings.Contains(got, thirdServer) {
		t.Error(got)
	}
	standby.Absence = &logv1.Absence{}
	if got := clusterSummary(st, append(nodes, standby)); !strings.Contains(got, thirdServer) {
		t.Error(got)
	}
}
