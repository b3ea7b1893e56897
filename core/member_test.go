package core

import (
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A server that was added but never started must not become a voter, or the cluster would lose its
// quorum. The only voter must not be removed in its favour either.
func TestUnstartedServerDoesNotVote(t *testing.T) {
	v := newTestCluster(t)
	b, err := Bootstrap(Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "a1", Server: true}, BootstrapConfig{}, v.currentTime())
	if err != nil {
		t.Fatal(err)
	}
	v.addNode(1, b)
	v.runFor(5 * second)
	resp := v.doCommand(1, &logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a2", Server: true, MaxClusterVersion: 1}}})
	if resp.Error != nil {
		t.Fatal(resp.Error)
	}
	// n2 never comes.
	v.doCommand(1, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n1"}}})
	v.runFor(5 * second)
	if st := v.nodes[1].node.Status(); !st.Leading {
		t.Fatalf("%+v", st)
	}
}

// A server that is removed before the leader has made it a learner leaves no trace.
func TestUnstartedServerCanBeRemoved(t *testing.T) {
	v := newTestCluster(t)
	b, err := Bootstrap(Identity{ClusterID: "c", Generation: 1, Name: "n1", Address: "a1", Server: true}, BootstrapConfig{}, v.currentTime())
	if err != nil {
		t.Fatal(err)
	}
	v.addNode(1, b)
	v.runFor(5 * second)
	for i, op := range []*logv1.Command{
		{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a2", Server: true, MaxClusterVersion: 1}}},
		{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n2"}}},
	} {
		op.RequestId = fmt.Sprintf("0-%032d", 900+i)
		v.stepNode(1, Request{ID: uint64(900 + i), Command: op}) // no time passes between
	}
	v.runFor(5 * second)
	if n := v.nodes[1].node.View().NodeByName("n2"); n != nil {
		t.Fatalf("still there: %v", n)
	}
}

// Delayed messages from a failed voter must not count towards the quorum that remains after a
// removal.
func TestServerRemovalIgnoresDelayedMessages(t *testing.T) {
	v := newThreeNodes(t)
	v.runFor(5 * second)
	ids := v.nodeIDs()
	leader := v.nodes[ids[0]].node
	if !leader.Status().Leading {
		t.Fatal("another leads")
	}
	term := leader.Status().Term
	commit := uint64(1)
	kind := raftpb.MsgHeartbeatResp
	v.cut[ids[2]] = true
	if resp := v.doCommand(ids[0], &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n2"}}}); resp.Error != nil {
		t.Fatal(resp.Error)
	}
	for range 20 {
		v.runFor(second / 2)
		v.stepNode(ids[0], Receive{Envelope: &logv1.Envelope{ClusterId: "c", Generation: 1, From: ids[2], To: ids[0]}, Raft: &raftpb.Message{
			Type: &kind, From: &ids[2], To: &ids[0], Term: &term, Commit: &commit,
		}})
	}
	if voters := leader.server.state.Meta().Voters; len(voters) != 3 || !leader.Status().Leading {
		t.Fatalf("n2 was let go, and the voters %v have no quorum", voters)
	}
	// The server comes back, and then the other may go.
	v.cut[ids[2]] = false
	v.runFor(10 * second)
	if voters := leader.server.state.Meta().Voters; len(voters) != 2 {
		t.Fatalf("n2 stays: %v", voters)
	}
}
