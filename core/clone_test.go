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

// Two boots of one host that send heartbeats alternately are two machines. The second is refused, with one
// event. A reboot is not mistaken for a clone.
func TestClonedHostIsRefusedWithEvent(t *testing.T) {
	v := newThreeNodes(t)
	host := v.nodeIDs()[2]
	for range 20 {
		v.heartbeatFromBoot(host, "a clone")
		v.runFor(second)
	}
	if list := v.eventsOfType("HostCloned"); len(list) != 1 || list[0].Node != "n3" {
		t.Fatalf("events of clones: %v", list)
	}
	if h := v.nodes[1].node.View().Node(host).Host; h.BootId != "boot" || h.Epoch != 1 || h.Suspect {
		t.Fatalf("the clone disturbed its original: %v", h)
	}
	v.heartbeatFromBoot(host, "another clone")
	v.runFor(5 * second)
	v.heartbeatFromBoot(host, "another clone")
	v.runFor(second)
	if list := v.eventsOfType("HostCloned"); len(list) != 2 {
		t.Fatalf("events of two clones: %v", list)
	}

	other := v.nodeIDs()[1]
	v.cut[other] = true // a reboot: the first boot stops sending heartbeats
	for range 10 {
		v.heartbeatFromBoot(other, "the next boot")
		v.runFor(second)
	}
	if list := v.eventsOfType("HostCloned"); len(list) != 2 {
		t.Fatalf("a reboot was taken for a clone: %v", list)
	}
}
