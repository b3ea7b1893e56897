package core

import (
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestLeaderPushesTheTableInTheStepThatChangesIt(t *testing.T) {
	r := newRig(t)
	r.meta.NetworkRevision = 100
	pushedPages := func(name string) (list []*logv1.NetworkPage) {
		cmd := &logv1.Command{RequestId: requestID(r.lastIndex()), Op: &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: name}}}
		for _, m := range r.step(Request{Command: cmd}).commit().grantMessages() {
			list = append(list, m.Envelope.GetGrant().Network)
		}
		return list
	}
	r.lead()
	r.expect(pushedPages("a")[0].Table.Networks[0].Name, "a") // before the host's first heartbeat
	r.sendHeartbeat(hostHeartbeat())
	for _, name := range []string{"b", "c"} {
		has := &logv1.NetworkCursor{Rows: r.lastIndex(), Removals: r.lastIndex()}
		got := pushedPages(name)
		r.expect(got, r.node.State().NetworkTable().Page(has, 1))
		r.expect(got[0].Table.Networks[0].Name, name)
	}
	r.node.State().Node(hostID).Host.EpochState = fenced
	r.expectNone(pushedPages("d"))
}

func TestHostsWithEqualCursorsShareAPushedPage(t *testing.T) {
	r := newRig(t)
	r.meta.NetworkRevision = 100
	r.third.Host = r.host.Host
	r.peer.Host = r.host.Host
	r.lead().node.server.leading.hosts[thirdID].networkCursor = &logv1.NetworkCursor{Rows: 90, Removals: 90}
	pages := map[uint64]*logv1.NetworkPage{}
	cmd := &logv1.Command{RequestId: requestID(1), Op: &logv1.Command_CreateNetwork{CreateNetwork: &logv1.CreateNetworkOp{Name: "a"}}}
	for _, m := range r.step(Request{Command: cmd}).commit().grantMessages() {
		pages[m.To] = m.Envelope.GetGrant().Network
		r.expect(r.node.server.leading.hosts[m.To].networkCursor, pages[m.To].To)
	}
	r.expect([]any{pages[peerID] == pages[hostID], pages[hostID].From.Rows, pages[thirdID].From.Rows}, true, 100, 90)
}

func TestWithdrawalWaitsForAHostThatHasJustReturned(t *testing.T) {
	r := newRig(t)
	r.third.Host = proto.CloneOf(r.host.Host)
	r.third.Host.Suspect = true
	vm := r.addVM("web", 150)
	vm.Run = false
	vm.Spec.Service = "web"
	vm.EndpointRevision = 150
	heartbeat := hostHeartbeat(func(m *logv1.Heartbeat) {
		m.RoutedRevision = 150
		m.Withdrawing = []string{vm.Uid}
	})
	r.expect(r.lead().sendHeartbeat(heartbeat).tick().answerTo(heartbeat).Withdrawn, vm.Uid)
	r.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: &logv1.SuspectOp{NodeId: thirdID, Epoch: rigEpoch}}}).commit()
	r.expectNone(r.answerTo(heartbeat).Withdrawn)
}
