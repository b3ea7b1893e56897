package core

import (
	"slices"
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

// customLeaseMs is a lease length that no setting has.
const customLeaseMs = 20_000

// useCustomLeaseOnce runs and deletes a VM with customLeaseMs, and returns its host.
func (v *testCluster) useCustomLeaseOnce() (host uint64) {
	v.t.Helper()
	host = v.createLeased(1, "custom", customLeaseMs).Placement.NodeId
	v.runFor(5 * second)

	v.mustDo(1, &logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "custom"}}})
	v.runFor(5 * second)
	return host
}

// expectLeaseInFirstEpoch checks that a host has a lease, and has never been fenced.
func (v *testCluster) expectLeaseInFirstEpoch(host uint64) {
	v.t.Helper()
	expectEqual(v.t, "the epoch of the host", v.nodes[1].node.View().Node(host).Host.Epoch, 1)
	expectEqual(v.t, "the lease of the host has ended", v.nodes[host].node.host.isLapsed(), false)
}

// Deleting the only VM with a custom lease length must not end the host's epoch.
func TestUnusedLeaseLengthKeepsEpoch(t *testing.T) {
	v := newThreeNodes(t)

	host := v.useCustomLeaseOnce()
	v.runFor(4 * customLeaseMs * milli)

	v.expectLeaseInFirstEpoch(host)
}

func TestExpiredLeaseLengthCanBeUsedAgainAfterRestart(t *testing.T) {
	v := newThreeNodes(t)
	for _, name := range []string{"n2", "n3"} { // so that both VMs run on n1
		v.mustDo(1, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: name, Cordoned: true}}})
	}
	host := v.useCustomLeaseOnce()

	// No VM uses the length, so the restarted daemon lets its last lease expire.
	v.openNode(host)
	v.runFor(3 * customLeaseMs * milli)

	again := v.createLeased(1, "again", customLeaseMs)
	expectEqual(t, "the host of the second VM", again.Placement.NodeId, host)
	v.runFor(4 * customLeaseMs * milli)

	v.expectLeaseInFirstEpoch(host)
}

// setLease changes the lease of the cluster, and gives the hosts time to renew with it.
func (v *testCluster) setLease(ms uint32) {
	v.t.Helper()
	v.mustDo(1, &logv1.Command{Op: &logv1.Command_SetSettings{SetSettings: &logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: ms}}}})
	v.runFor(10 * second)
}

// The earlier lease of 4 s expires during the outage, which must not end the epoch.
func TestLongerLeaseSurvivesLongerOutage(t *testing.T) {
	v := newThreeNodes(t)
	host := v.byName(t, "n3")
	v.setLease(60_000)

	v.cut[host] = true
	v.runFor(30 * second)
	v.expectLeaseInFirstEpoch(host)

	v.cut[host] = false
	v.runFor(10 * second)
	v.expectLeaseInFirstEpoch(host)
}

func TestShorteningTheLeaseKeepsEpoch(t *testing.T) {
	v := newThreeNodes(t)
	v.setLease(60_000)

	v.setLease(15_000)

	v.expectLeaseInFirstEpoch(v.byName(t, "n3"))
}

// failover is a cluster in which the VM web has left a host that is cut off.
type failover struct {
	*testCluster
	web            *logv1.VM // before the failover
	lost, survivor uint64
	duration       int64 // from the cut until web ran elsewhere
}

func failOver(t *testing.T) *failover {
	f := &failover{testCluster: newThreeNodes(t)}
	f.web = f.createVM(1, "web")
	f.runFor(2 * second)

	f.lost = f.web.Placement.NodeId
	f.survivor = slices.DeleteFunc(f.nodeIDs(), func(id uint64) bool { return id == f.lost })[0]
	f.cut[f.lost] = true

	cutAt := f.now
	for {
		web := f.readVM(f.survivor, "web")
		f.duration = f.now - cutAt

		hasMoved := web.GetPlacement().GetNodeId() != f.lost
		if hasMoved && web.GetStatus().GetPhase() == logv1.Phase_PHASE_RUNNING {
			return f
		}
		if f.duration > 60*second {
			t.Fatalf("after 60 s: got %v, want it running on another host than %d", web, f.lost)
		}
		f.runFor(100 * milli)
	}
}

func (f *failover) reconnectLostHost() {
	f.cut[f.lost] = false
	f.runFor(10 * second)
}

func TestReplaceableVMGetsShortLease(t *testing.T) {
	v := newThreeNodes(t)

	v.createVM(1, "web")
	v.runFor(2 * second)

	expectEqual(t, "the class of the lease", v.readVM(1, "web").Placement.Lease, logv1.LeaseClass_LEASE_CLASS_SHORT)
}

func TestVMOfLostHostRunsElsewhereOnlyAfterTheWindow(t *testing.T) {
	f := failOver(t)

	// The window lasts about 6 s from the last Grant, which may have been a renewal interval before the cut.
	expectAtLeast(t, "the duration of the failover in ms", f.duration/milli, 5000)
}

func TestHostThatReturnsAfterFailoverGetsNextEpoch(t *testing.T) {
	f := failOver(t)

	f.reconnectLostHost()

	host := f.nodes[f.survivor].node.View().Node(f.lost).Host
	expectEqual(t, "the epoch", host.Epoch, 2)
	expectEqual(t, "the state of the epoch", host.EpochState, logv1.EpochState_EPOCH_STATE_ACTIVE)
}

func TestHostThatReturnsAfterFailoverRemovesItsInstance(t *testing.T) {
	f := failOver(t)

	f.reconnectLostHost()

	expectEqual(t, "the liveness of web on its old host", f.nodes[f.lost].vms[f.web.Uid].Liveness, vmm.Absent)
}
