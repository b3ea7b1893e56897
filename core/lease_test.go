package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
)

func (v *testCluster) createLeased(id uint64, name string, ms uint32) *logv1.VM {
	v.t.Helper()
	resp := v.doCommand(id, &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: &blixardv1.VMSpec{
		Lease:  blixardv1.Milliseconds(ms),
		Source: &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}},
	}}}})
	if resp.Error != nil {
		v.t.Fatal(resp.Error)
	}
	return resp.GetVm()
}

// Deleting the only VM with a custom lease length must not end the host's epoch.
func TestUnusedLeaseLengthKeepsEpoch(t *testing.T) {
	v := newThreeNodes(t)
	node := v.createLeased(1, "odd", 20_000).Placement.NodeId
	v.runFor(5 * second)
	if resp := v.doCommand(1, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "odd"}}}); resp.Error != nil {
		t.Fatal(resp.Error)
	}
	v.runFor(90 * second)
	if n := v.nodes[1].node.View().Node(node); n.Host.Epoch != 1 || v.nodes[node].node.host.isLapsed() {
		t.Fatalf("the host's epoch ended: %v", n)
	}
}

func TestLeaseLengthCanBeUsedAgainAfterRestart(t *testing.T) {
	v := newThreeNodes(t)
	node := v.createLeased(1, "odd", 20_000).Placement.NodeId
	v.runFor(5 * second)
	if resp := v.doCommand(1, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "odd"}}}); resp.Error != nil {
		t.Fatal(resp.Error)
	}
	v.runFor(5 * second)
	v.openNode(node)
	v.runFor(60 * second)
	for _, id := range v.nodeIDs() {
		if id != node {
			v.doCommand(1, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: v.nodes[id].node.id.Name, Cordoned: true}}})
		}
	}
	if on := v.createLeased(1, "again", 20_000).Placement.NodeId; on != node {
		t.Fatalf("it is on %d", on)
	}
	v.runFor(90 * second)
	if n := v.nodes[1].node.View().Node(node); n.Host.Epoch != 1 || v.nodes[node].node.host.isLapsed() {
		t.Fatalf("the host's epoch ended: %v", n)
	}
}

// An operator lengthens the lease to survive longer outages. The old lease must not end the epoch.
func TestLongerLeaseSurvivesLongerOutage(t *testing.T) {
	v := newThreeNodes(t)
	setLease := func(ms uint32) {
		v.doCommand(1, &logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: ms}}}})
		v.runFor(10 * second)
	}
	node := v.nodeIDs()[2]
	setLease(60_000)
	v.cut[node] = true
	v.runFor(30 * second)
	v.cut[node] = false
	v.runFor(10 * second)
	setLease(15_000)
	if n := v.nodes[1].node.View().Node(node); n.Host.Epoch != 1 || v.nodes[node].node.host.isLapsed() {
		t.Fatalf("the host's epoch ended: %v", n)
	}
}

func TestLostHostIsReplaced(t *testing.T) {
	v := newThreeNodes(t)
	v.createVM(1, "web")
	v.runFor(2 * second)
	vm := v.readVM(1, "web")
	lost := vm.Placement.NodeId
	if vm.Placement.Lease != logv1.LeaseClass_LEASE_CLASS_SHORT {
		t.Fatal(vm.Placement)
	}
	v.cut[lost] = true
	other := v.nodeIDs()[0]
	if other == lost {
		other = v.nodeIDs()[1]
	}
	start := v.now
	for v.readVM(other, "web").GetPlacement().GetNodeId() == lost || v.readVM(other, "web").GetStatus().GetPhase() != logv1.Phase_PHASE_RUNNING {
		v.runFor(100 * milli)
		if v.now-start > 60*second {
			t.Fatalf("not moved: %v", v.readVM(other, "web"))
		}
	}
	t.Logf("moved after %.1f s", float64(v.now-start)/second)
	if v.now-start < 5*second {
		t.Fatal("moved before the window had passed")
	}
	v.cut[lost] = false
	v.runFor(10 * second)
	if n := v.nodes[other].node.View().Node(lost); n.Host.Epoch != 2 || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		t.Fatalf("the host has not returned: %v", n)
	}
	if r := v.nodes[lost].vms[vm.Uid]; r.Liveness != vmm.Absent {
		t.Fatalf("left on the old host: %+v", r)
	}
}
