package core

import (
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

func (v *village) createLeased(id uint64, name string, ms uint32) *logv1.VM {
	v.t.Helper()
	resp := v.do(id, &logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: &logv1.VMSpec{
		LeaseMs: ms,
		Source:  &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/true"}}},
	}}}})
	if resp.Error != nil {
		v.t.Fatal(resp.Error)
	}
	return resp.GetVm()
}

// A VM with a lease of its own length goes; the host's epoch must not go with it.
func TestALengthThatNobodyNeedsEndsNoEpoch(t *testing.T) {
	v := three(t)
	node := v.createLeased(1, "odd", 20_000).Placement.NodeId
	v.run(5 * second)
	if resp := v.do(1, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "odd"}}}); resp.Error != nil {
		t.Fatal(resp.Error)
	}
	v.run(90 * second)
	if n := v.nodes[1].node.View().Node(node); n.Host.Epoch != 1 || v.nodes[node].node.host.lapsed {
		t.Fatalf("the host's epoch ended: %v", n)
	}
}

// Nor does it go when the daemon starts again meanwhile: the page is still there,
// and the next VM of that length needs it.
func TestARestartedDaemonKeepsUpWhatThereIs(t *testing.T) {
	v := three(t)
	node := v.createLeased(1, "odd", 20_000).Placement.NodeId
	v.run(5 * second)
	if resp := v.do(1, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "odd"}}}); resp.Error != nil {
		t.Fatal(resp.Error)
	}
	v.run(5 * second)
	v.open(node)
	v.run(60 * second)
	for _, id := range v.ids() {
		if id != node {
			v.do(1, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: v.nodes[id].node.id.Name, Cordoned: true}}})
		}
	}
	if on := v.createLeased(1, "again", 20_000).Placement.NodeId; on != node {
		t.Fatalf("it is on %d", on)
	}
	v.run(90 * second)
	if n := v.nodes[1].node.View().Node(node); n.Host.Epoch != 1 || v.nodes[node].node.host.lapsed {
		t.Fatalf("the host's epoch ended: %v", n)
	}
}

func TestLostHostIsReplaced(t *testing.T) {
	v := three(t)
	v.create(1, "web")
	v.run(2 * second)
	vm := v.vm(1, "web")
	lost := vm.Placement.NodeId
	if vm.Placement.Lease != logv1.LeaseClass_LEASE_CLASS_SHORT {
		t.Fatal(vm.Placement)
	}
	v.cut[lost] = true
	other := v.ids()[0]
	if other == lost {
		other = v.ids()[1]
	}
	start := v.now
	for v.vm(other, "web").GetPlacement().GetNodeId() == lost || v.vm(other, "web").GetStatus().GetPhase() != logv1.Phase_PHASE_RUNNING {
		v.run(100 * milli)
		if v.now-start > 60*second {
			t.Fatalf("not moved: %v", v.vm(other, "web"))
		}
	}
	t.Logf("moved after %.1f s", float64(v.now-start)/second)
	if v.now-start < 20*second {
		t.Fatal("moved before the window had passed")
	}
	v.cut[lost] = false
	v.run(10 * second)
	if n := v.nodes[other].node.View().Node(lost); n.Host.Epoch != 2 || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		t.Fatalf("the host has not returned: %v", n)
	}
	if r := v.nodes[lost].vms[vm.Uid]; r.Liveness != vmm.Absent {
		t.Fatalf("left on the old host: %+v", r)
	}
}
