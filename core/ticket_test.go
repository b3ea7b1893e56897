package core

import (
	"testing"

	"github.com/blixard/blixard/core/access"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// withStatelessHost returns a cluster of one server, and a host that has a lease.
func withStatelessHost(t *testing.T) (*testCluster, *Node) {
	v := bootstrapped(t)
	id := v.invite("host", false)
	b, err := Join(Identity{ClusterID: "c", Generation: 1, ID: id, Address: "host", Host: true, Key: "host"}, v.nodes[1].node.Status().Servers)
	if err != nil {
		t.Fatal(err)
	}
	v.addNode(id, b)
	v.runFor(10 * second)
	return v, v.nodes[id].node
}

func TestGrantTellsTheHostTheLeadersTime(t *testing.T) {
	v, host := withStatelessHost(t)
	for range 5 {
		v.runFor(second)
		want := v.nodes[1].node.Status().LeaderTime
		got := host.Status().LeaderTime
		if now := got.Logged + got.Age; want.Term != v.nodes[1].node.Leads() || want.Logged < 20*second ||
			got.Term != want.Term || got.Age > 4*second || now < want.Logged || now > want.Logged+500*milli {
			t.Errorf("the host has %+v, and the leader %+v", got, want)
		}
	}
}

func TestTicketExpiresWhileItsHostTakesNoSteps(t *testing.T) {
	_, host := withStatelessHost(t)
	status := host.Status()
	ticket := &logv1.Ticket{Term: status.LeaderTime.Term, Deadline: status.LeaderTime.Logged + access.TicketLifetime}
	isAcceptedAfter := func(pause int64) bool {
		return access.CheckTicket(ticket, access.TicketUse{}, status.At(host.now.Boot+pause).LeaderTime) == nil
	}

	if !isAcceptedAfter(second) {
		t.Error("the host rejects a new ticket")
	}
	if isAcceptedAfter(access.TicketLifetime + second) {
		t.Error("the host accepts an expired ticket")
	}
}

func TestLateGrantDoesNotTurnTheLeadersTimeBack(t *testing.T) {
	_, n := withStatelessHost(t)
	h := n.host
	before := n.Status().LeaderTime
	for i, want := range []access.LeaderTime{before, {Term: 9, Logged: 7, Age: before.Age}} {
		h.pendingHeartbeats[1] = h.grantedHeartbeatAt - 1 + int64(i)
		h.handleGrant(1, &logv1.Grant{NodeId: n.id.ID, BootId: n.cfg.BootID, Nonce: 1, Granted: true, Epoch: h.epoch, Settings: h.settings, Term: 9, LoggedTime: 7})
		if got := n.Status().LeaderTime; got != want {
			t.Errorf("%+v, want %+v", got, want)
		}
	}
}

func TestEvictedHostGetsNoAssignmentsAndNoLease(t *testing.T) {
	v, n := withStatelessHost(t)
	v.createVM(1, "web")
	v.runFor(5 * second)
	n.host.lastRenewalAt = v.now // so that a push would arrive before the next answer
	before := n.host.assignmentRevision
	v.doCommand(1, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "host", Lost: true, Evict: true}}})
	v.doCommand(1, &logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web"}}})
	v.runFor(5 * second)
	if st := n.Status(); !st.Removed || st.Granted || before == 0 || n.host.assignmentRevision != before {
		t.Errorf("%+v; the revision was %d, and is %d", st, before, n.host.assignmentRevision)
	}
}

func TestServerReportsItsRemoval(t *testing.T) {
	v := bootstrapped(t)
	stays := v.invite("n2", true)
	leaves := v.invite("n3", true)
	v.doCommand(1, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n3"}}})
	v.runFor(5 * second)
	for _, id := range []uint64{1, stays, leaves} {
		if got := v.nodes[id].node.Status().Removed; got != (id == leaves) {
			t.Errorf("node %d is removed: %t", id, got)
		}
	}
	n := v.nodes[stays].node
	n.id.ID = n.Status().Applied + 1
	if n.Status().Removed {
		t.Error("a server that has not applied its admission is removed")
	}
}
