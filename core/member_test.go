package core

import (
	"fmt"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func addServerCommand(name string) *logv1.Command {
	op := &logv1.AddNodeOp{Name: name, Address: name, Server: true, MaxClusterVersion: cluster.MaxClusterVersion}
	return &logv1.Command{Op: &logv1.Command_AddNode{AddNode: op}}
}

func removeNodeCommand(name string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: name}}}
}

// voterNames returns the voters in the state of n1.
func (v *testCluster) voterNames() (names []string) {
	state := v.nodes[1].node.View()
	for _, id := range state.Meta().Voters {
		names = append(names, state.Node(id).GetName())
	}
	return names
}

// With these servers as voters, the cluster would lose its quorum.
func TestUnstartedServersDoNotVote(t *testing.T) {
	v := bootstrapped(t)

	v.mustDo(1, addServerCommand("n2"))
	v.mustDo(1, addServerCommand("n3"))
	v.runFor(5 * second)

	expectEqual(t, "the voters", v.voterNames(), []string{"n1"})
}

func TestOnlyVoterIsNotRemovedInFavourOfUnstartedServer(t *testing.T) {
	v := bootstrapped(t)
	v.mustDo(1, addServerCommand("n2"))

	response := v.doCommand(1, removeNodeCommand("n1"))
	v.runFor(5 * second)

	expectEqual(t, "the reason of the refusal", response.GetError().GetReason(), "OnlyVoter")
	expectEqual(t, "the voters", v.voterNames(), []string{"n1"})
	expectEqual(t, "n1 leads", v.nodes[1].node.Status().Leading, true)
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
		{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: "n2", Address: "a2", Server: true, MaxClusterVersion: cluster.MaxClusterVersion}}},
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

// removeHealthyVoterBesideFailedOne cuts n3 off, and requests the removal of n2. Without n2, the leader n1 would have no quorum.
func removeHealthyVoterBesideFailedOne(t *testing.T) (v *testCluster, failed uint64) {
	v = newThreeNodes(t)
	v.runFor(5 * second)
	expectEqual(t, "the id of the leader", v.nodes[1].node.Status().Leader, 1)

	failed = v.byName(t, "n3")
	v.cut[failed] = true
	v.mustDo(1, removeNodeCommand("n2"))
	return v, failed
}

func TestDelayedAnswersOfFailedVoterPermitNoRemoval(t *testing.T) {
	v, failed := removeHealthyVoterBesideFailedOne(t)
	leader := v.nodes[1].node
	term := leader.Status().Term

	// An answer to a heartbeat acknowledges no entry, so n3 may have sent it before it failed. Raft still counts n3 as active.
	for range 20 {
		v.runFor(second / 2)
		v.stepNode(1, Receive{
			Envelope: &logv1.Envelope{ClusterId: "c", Generation: 1, From: failed, To: 1},
			Raft:     &raftpb.Message{Type: raftpb.MsgHeartbeatResp.Enum(), From: &failed, To: new(uint64(1)), Term: &term},
		})
	}

	expectEqual(t, "the voters", v.voterNames(), []string{"n1", "n2", "n3"})
	expectEqual(t, "n1 leads", leader.Status().Leading, true)
}

func TestRemovalOfHealthyVoterProceedsWhenFailedOneReturns(t *testing.T) {
	v, failed := removeHealthyVoterBesideFailedOne(t)
	v.runFor(10 * second)

	v.cut[failed] = false
	v.runFor(10 * second)

	expectEqual(t, "the voters", v.voterNames(), []string{"n1", "n3"})
}
