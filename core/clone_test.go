package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// heartbeatFromBoot sends the leader a heartbeat from the given boot of a host.
func (v *testCluster) heartbeatFromBoot(id uint64, boot string) {
	leader := v.nodes[1].node.Status().Leader
	v.stepNode(leader, Receive{Envelope: &logv1.Envelope{
		ClusterId: "c", Generation: 1, From: id, To: leader,
		Body: &logv1.Envelope_Heartbeat{Heartbeat: &logv1.Heartbeat{NodeId: id, BootId: boot, Nonce: 1, Facts: &logv1.HostFacts{Version: "test"}}},
	}})
}

func (v *testCluster) eventsOfType(kind string) (list []*logv1.Event) {
	v.nodes[1].node.View().Events(0, func(e *logv1.Event) bool {
		if e.Type == kind {
			list = append(list, e)
		}
		return true
	})
	return list
}

// clonedNodes returns the node of each HostCloned event.
func (v *testCluster) clonedNodes() (names []string) {
	for _, event := range v.eventsOfType("HostCloned") {
		names = append(names, event.Node)
	}
	return names
}

// runOtherBoot sends a heartbeat from another boot of a host once a second, for 20 s.
func (v *testCluster) runOtherBoot(host, boot string) {
	for range 20 {
		v.heartbeatFromBoot(v.byName(v.t, host), boot)
		v.runFor(second)
	}
}

// Two boots of one host that send heartbeats alternately are two machines.
func TestCloneOfHostCausesOneEvent(t *testing.T) {
	v := newThreeNodes(t)

	v.runOtherBoot("n3", "a clone")

	expectEqual(t, "the nodes of the HostCloned events", v.clonedNodes(), []string{"n3"})
}

func TestSecondCloneOfHostCausesAnotherEvent(t *testing.T) {
	v := newThreeNodes(t)

	v.runOtherBoot("n3", "a clone")
	v.runOtherBoot("n3", "another clone")

	expectEqual(t, "the nodes of the HostCloned events", v.clonedNodes(), []string{"n3", "n3"})
}

func TestCloneOfHostDoesNotDisturbTheOriginal(t *testing.T) {
	v := newThreeNodes(t)

	v.runOtherBoot("n3", "a clone")

	host := v.nodes[1].node.View().NodeByName("n3").Host
	expectEqual(t, "the boot that owns the epoch", host.BootId, "boot")
	expectEqual(t, "the epoch", host.Epoch, 1)
	expectEqual(t, "the host is suspect", host.Suspect, false)
}

func TestRebootedHostIsNotTakenForClone(t *testing.T) {
	v := newThreeNodes(t)

	v.cut[v.byName(t, "n2")] = true // the first boot sends no more heartbeats
	v.runOtherBoot("n2", "the next boot")

	expectEqual(t, "the nodes of the HostCloned events", v.clonedNodes(), nil)
}
