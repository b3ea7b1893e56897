package core

import (
	"testing"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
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

func TestGrantGivesTheHostTheLeadersTerm(t *testing.T) {
	v, host := withStatelessHost(t)
	leader := v.nodes[1].node

	expectEqual(t, "the term in the leader's status", leader.Status().LeaderTime.Term, leader.Leads())
	expectEqual(t, "the term in the host's status", host.Status().LeaderTime.Term, leader.Leads())
}

// A host whose estimate were behind would accept an expired ticket.
func TestHostEstimatesTheLeadersTimeSlightlyAhead(t *testing.T) {
	const tolerance = 500 * milli
	v, host := withStatelessHost(t)

	for range 5 {
		v.runFor(second)
		actual := v.nodes[1].node.Status().LeaderTime.Logged
		expectAtLeast(t, "the leader's time in ns, after the setup", actual, 20*second)

		granted := host.Status().LeaderTime
		expectBetween(t, "the host's estimate in ns", granted.Logged+granted.Age, actual, actual+tolerance)
	}
}

func TestRenewalsKeepTheLeadersTimeYoungerThanTheLease(t *testing.T) {
	v, host := withStatelessHost(t)

	for range 5 {
		v.runFor(second)
		expectBetween(t, "the age of the leader's time in ns", host.Status().LeaderTime.Age, 0, record.DefaultLeaseMs*milli)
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

func (v *testCluster) evictHost() {
	v.t.Helper()
	v.mustDo(1, &logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "host", Lost: true, Evict: true}}})
}

// runUntilRenewal returns in the tick in which a host gets its next Grant.
func (v *testCluster) runUntilRenewal(host *Node) {
	v.t.Helper()
	before := host.Status().Counts.Renewals
	for range 100 {
		v.runFor(100 * milli)
		if host.Status().Counts.Renewals > before {
			return
		}
	}
	v.t.Fatal("got no renewal in 10 s, want one")
}

func TestEvictedHostReportsItsRemoval(t *testing.T) {
	v, host := withStatelessHost(t)

	v.evictHost()
	v.runFor(5 * second)

	expectEqual(t, "the host reports its removal", host.Status().Removed, true)
}

func TestEvictedHostGetsNoLease(t *testing.T) {
	v, host := withStatelessHost(t)

	v.evictHost()
	v.runFor(5 * second)

	expectEqual(t, "the host has a lease", host.Status().Granted, false)
}

func TestEvictedHostGetsNoAssignments(t *testing.T) {
	v, host := withStatelessHost(t)
	v.createVM(1, "web")
	v.runFor(5 * second)

	// A host ignores all Grants once an answer has reported its removal. Just after a renewal, a push would arrive first.
	v.runUntilRenewal(host)
	before := host.host.assignmentRevision
	expectAtLeast(t, "the revision of the assignments before the eviction", before, 1)

	v.evictHost()
	v.doCommand(1, &logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "web"}}})
	v.runFor(5 * second)

	expectEqual(t, "the revision of the assignments", host.host.assignmentRevision, before)
}

func TestOnlyRemovedServerReportsItsRemoval(t *testing.T) {
	v := bootstrapped(t)
	n2 := v.invite("n2", true)
	n3 := v.invite("n3", true)

	v.mustDo(1, removeNodeCommand("n3"))
	v.runFor(5 * second)

	expectEqual(t, "n1 reports its removal", v.nodes[1].node.Status().Removed, false)
	expectEqual(t, "n2 reports its removal", v.nodes[n2].node.Status().Removed, false)
	expectEqual(t, "n3 reports its removal", v.nodes[n3].node.Status().Removed, true)
}

// A joining server is missing from its own state until it has applied its admission, just like a removed server.
// The id of a node is the index of that entry, so an id above the applied index means that the server is still joining.
func TestJoiningServerDoesNotReportRemoval(t *testing.T) {
	const admittedAt = diskRevision + 1
	r := newRig(t)
	r.id = identityOf(contactFor(admittedAt, joining))

	expectEqual(t, "the server reports its removal", r.open().node.Status().Removed, false)
}
