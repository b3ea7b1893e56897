package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newStorageCluster returns a cluster with a kernel, and three hosts with 1000 MiB of disk each.
func newStorageCluster() *driver {
	d := newNetworkCluster("10.0.0.0/24")
	for _, name := range []string{"n2", "n3"} {
		d.sendRequest(&logv1.Command{Op: &logv1.Command_AddNode{AddNode: &logv1.AddNodeOp{Name: name, Address: "a", Host: true, Level: 1}}})
	}
	for _, id := range d.hostsByID() {
		n, f := d.Node(id), defaultFacts()
		f.Capacity = &logv1.Resources{Vcpus: 64, MemoryMib: 1 << 20, DiskMib: 1000}
		f.Hypervisors = append(f.Hypervisors, &logv1.HypervisorFact{Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU})
		if n.Host.Epoch == 0 {
			d.applyNext(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{NodeId: n.Id, BootId: "b", Facts: f}}})
		} else {
			d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: n.Id, BootId: n.Host.BootId, Epoch: n.Host.Epoch, Facts: f}}})
		}
	}
	return d
}

func (d *driver) requestVolume(name string, mib uint64, host string) *logv1.Response {
	return d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{
		Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Host: host}}})
}

func (d *driver) growTo(name string, mib uint64) *logv1.Response {
	return d.sendRequest(&logv1.Command{Op: &logv1.Command_GrowVolume{GrowVolume: &logv1.GrowVolumeOp{Name: name, SizeMib: mib}}})
}

func (d *driver) dropVolumeNamed(name string) *logv1.Response {
	return d.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteVolume{DeleteVolume: &logv1.DeleteVolumeOp{Name: name}}})
}

// specWithVolumes returns a spec with volumes such as "data" or "data:ro".
func specWithVolumes(volumes ...string) *logv1.VMSpec {
	s := imageSpec()
	for _, text := range volumes {
		name, how, _ := strings.Cut(text, ":")
		s.Volumes = append(s.Volumes, &logv1.VolumeMount{Volume: name, ReadOnly: how == "ro"})
	}
	return s
}

func (d *driver) createWithVolumes(name string, volumes ...string) *logv1.Response {
	return d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: name, Spec: specWithVolumes(volumes...)}}})
}

func (d *driver) updateTo(name string, volumes ...string) *logv1.Response {
	return d.sendRequest(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: name, Spec: specWithVolumes(volumes...)}}})
}

// reportInventory reports that a host has executed its volume orders, except for the volumes in
// fails.
func (d *driver) reportInventory(node uint64, sequence uint64, fails ...string) {
	revision, orders := d.VolumeOrders(node)
	inv := &logv1.VolumeInventory{Revision: revision, Sequence: sequence}
	for _, o := range orders {
		r := &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, Copy: o.Copy, Arriving: o.Arriving}
		if slices.Contains(fails, o.Name) {
			r = &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Absent: true, Error: "no room"}
		}
		if !o.Remove {
			inv.Volumes = append(inv.Volumes, r)
		}
	}
	slices.SortFunc(inv.Volumes, func(a, b *logv1.VolumeReport) int { return strings.Compare(a.Uid, b.Uid) })
	d.sendInventory(node, inv)
}

func (d *driver) sendInventory(node uint64, inv *logv1.VolumeInventory) {
	h := d.Node(node).Host
	if news := d.UnrecordedVolumes(node, inv); news != nil {
		d.applyNext(&logv1.Command{Op: &logv1.Command_HostReport{HostReport: &logv1.HostReportOp{NodeId: node, BootId: h.BootId, Epoch: h.Epoch, Volumes: news}}})
	}
}

func (d *driver) runsNewest(name string) {
	vm := d.VM(name)
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration, o.Attempt = vm.SpecGeneration, vm.GetStatus().GetAttempt()+1
	d.sendReport(vm.Placement.NodeId, o)
}

func wantRefused(t *testing.T, r *logv1.Response, words string) {
	t.Helper()
	if !strings.Contains(r.GetError().GetMessage(), words) {
		t.Fatalf("refused with %q, want %q", r.GetError().GetMessage(), words)
	}
}

func wantAccepted(t *testing.T, r *logv1.Response) {
	t.Helper()
	if r.GetError() != nil {
		t.Fatal(r.GetError())
	}
}

// A volume is created on the host of its first VM, binds VMs to that host, and remains after the VM
// is deleted.
func TestDeleteVMKeepsVolumes(t *testing.T) {
	d := newStorageCluster()
	wantAccepted(t, d.requestVolume("data", 300, ""))
	if v := d.Volume("data"); v.NodeId != 0 || v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_WAITING {
		t.Fatal(v)
	}
	wantAccepted(t, d.createWithVolumes("web", "data"))
	v, vm := d.Volume("data"), d.VM("web")
	host := vm.Placement.NodeId
	if v.NodeId != host || vm.Placement.DiskMib != 0 || d.Node(host).Host.Allocated.DiskMib != 300 {
		t.Fatal(v, vm.Placement, d.Node(host).Host.Allocated)
	}
	if !vmspec.WaitsForHost(vm.Spec) {
		t.Fatal("it does not wait for its host", vm.Spec)
	}
	d.reportInventory(host, 1)
	if v = d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY || !v.Status.Made {
		t.Fatal(v)
	}
	if a := d.assignmentFor(d.VM("web"), host); len(a.Volumes) != 1 || !a.Volumes[0].Volume.Made || a.Volumes[0].Disk != "data" {
		t.Fatal(a.Volumes)
	}
	wantRefused(t, d.dropVolumeNamed("data"), "the VM web uses the volume data")
	wantRefused(t, d.createWithVolumes("other", "data"), "the VM web uses the volume data")
	wantRefused(t, d.createWithVolumes("other", "data:ro"), "the VM web uses the volume data")
	d.deleteAndAck("web")
	if d.VM("web") != nil || d.Volume("data") == nil {
		t.Fatal("the VM is", d.VM("web"), "and the volume", d.Volume("data"))
	}
	d.setCordoned(t, host, true)
	wantAccepted(t, d.createWithVolumes("next", "data"))
	if p := d.VM("next").Placement; p != nil {
		t.Fatal("placed away from its volume, or on a cordoned host:", p)
	}
	x, _ := d.Explain("next", 0)
	if !strings.Contains(x.Summary, "which has its volume data") || !slices.ContainsFunc(x.Verdicts, func(v *logv1.Verdict) bool {
		return v.NodeId != host && slices.Contains(v.Reasons, "is not "+d.Node(host).Name+", which has the VM's volume data")
	}) {
		t.Fatal(x)
	}
	d.setCordoned(t, host, false)
	if d.VM("next").GetPlacement().GetNodeId() != host {
		t.Fatal(d.VM("next"))
	}
}

func (d *driver) setCordoned(t *testing.T, host uint64, cordoned bool) {
	t.Helper()
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: d.Node(host).Name, Cordoned: cordoned}}}))
}

// A volume has one writer or several readers. A VM holds a volume while it may run with a spec that
// uses it.
func TestVolumeHasOneWriter(t *testing.T) {
	d := newStorageCluster()
	wantAccepted(t, d.requestVolume("data", 10, "n2"))
	d.reportInventory(d.NodeByName("n2").Id, 1)
	wantAccepted(t, d.createWithVolumes("a", "data:ro"))
	wantAccepted(t, d.createWithVolumes("b", "data:ro"))
	wantRefused(t, d.updateTo("a", "data"), "the VM b uses the volume data")
	d.deleteAndAck("b")
	wantAccepted(t, d.updateTo("a", "data"))
	d.runsNewest("a")
	wantAccepted(t, d.updateTo("a", "data:ro")) // the VM may still be writing
	wantRefused(t, d.createWithVolumes("b", "data:ro"), "the VM a uses the volume data")
	d.runsNewest("a")
	wantAccepted(t, d.createWithVolumes("b", "data:ro"))
	d.deleteAndAck("b")

	wantAccepted(t, d.updateTo("a"))
	wantRefused(t, d.createWithVolumes("b", "data"), "which may still run with an earlier spec")
	wantRefused(t, d.dropVolumeNamed("data"), "which may still run with an earlier spec")
	d.runsNewest("a")
	wantAccepted(t, d.createWithVolumes("b", "data"))
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RollbackVm{RollbackVm: &logv1.RollbackVMOp{Name: "a"}}}), "the VM b uses the volume data")

	// Once the host reports the VM as stopped under the newest assignment, the old spec can't run again.
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: "b"}}}))
	wantAccepted(t, d.updateTo("b"))
	wantRefused(t, d.dropVolumeNamed("data"), "the VM b")
	d.sendReport(d.VM("b").Placement.NodeId, observationOf(d.VM("b"), logv1.Phase_PHASE_STOPPED))
	wantAccepted(t, d.dropVolumeNamed("data"))
}

func TestVolumeDeletionWaitsForHost(t *testing.T) {
	d := newStorageCluster()
	wantAccepted(t, d.requestVolume("data", 400, "n2"))
	n := d.NodeByName("n2").Id
	wantRefused(t, d.requestVolume("more", 601, "n2"), "n2 has 600 MiB of free disk space, and 601 are needed")
	wantRefused(t, d.growTo("data", 1001), "n2 has 600 MiB of free disk space, and 601 are needed")
	wantRefused(t, d.growTo("data", 399), "can't be reduced")
	wantAccepted(t, d.growTo("data", 500))
	d.reportInventory(n, 1)
	if v := d.Volume("data"); v.Status.SizeMib != 500 || d.Node(n).Host.Allocated.DiskMib != 500 {
		t.Fatal(v, d.Node(n).Host.Allocated)
	}
	uid := d.Volume("data").Uid
	wantAccepted(t, d.dropVolumeNamed("data"))
	wantRefused(t, d.requestVolume("data", 1, ""), "still being deleted")
	// An inventory from before the order is ignored.
	d.sendInventory(n, &logv1.VolumeInventory{Revision: d.Volume("data").OrderRevision - 1, Sequence: 2})
	if d.Volume("data") == nil {
		t.Fatal("dropped unordered")
	}
	d.reportInventory(n, 3)
	if d.Volume("data") != nil || d.Node(n).Host.GetAllocated().GetDiskMib() != 0 {
		t.Fatal(d.Volume("data"), d.Node(n).Host.Allocated)
	}
	wantAccepted(t, d.requestVolume("data", 1, "n2"))
	if d.Volume("data").Uid == uid {
		t.Fatal("a uid is used twice")
	}
}

// A created volume that disappears is lost. A volume without an order is an orphan.
func TestInventoryRevealsLostAndOrphanVolumes(t *testing.T) {
	d := newStorageCluster()
	n := d.NodeByName("n3").Id
	wantAccepted(t, d.requestVolume("data", 10, "n3"))
	d.reportInventory(n, 1, "data")
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_FAILED || v.Status.Made || v.Status.Message != "no room" {
		t.Fatal(v)
	}
	d.reportInventory(n, 2)
	stray := &logv1.VolumeReport{Uid: "1-7", Name: "old", SizeMib: 5}
	d.sendInventory(n, &logv1.VolumeInventory{Revision: 1 << 40, Sequence: 3, Volumes: []*logv1.VolumeReport{stray}})
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST {
		t.Fatal(v)
	}
	if o := d.Node(n).Host.OrphanVolumes; len(o) != 1 || !proto.Equal(o[0], stray) {
		t.Fatal(o)
	}
	wantRefused(t, d.createWithVolumes("web", "data"), "the volume data is lost")
	d.reportInventory(n, 4) // the file is back
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY || len(d.Node(n).Host.OrphanVolumes) != 0 {
		t.Fatal(v, d.Node(n).Host.OrphanVolumes)
	}
	wantAccepted(t, d.createWithVolumes("web", "data"))
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n3"}}}), "still has VMs (1)")
	d.deleteAndAck("web")
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: "n3"}}}), "still has volumes (1)")
	d.fenceBoth(n)
	wantAccepted(t, d.removeAsLost("n3", false))
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST {
		t.Fatal(v)
	}
	wantAccepted(t, d.dropVolumeNamed("data"))
	if d.Volume("data") != nil {
		t.Fatal(d.Volume("data"))
	}
}

func (d *driver) fenceBoth(node uint64) {
	for _, long := range []bool{false, true} {
		h := d.Node(node).Host
		d.applyNext(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{NodeId: node, Epoch: h.Epoch, Term: d.term, Long: long, WaitedNs: 1 << 62}}})
	}
}

// A VM's volumes are deleted only on request, and only those that it writes.
func TestDeleteVMDeletesVolumesOnRequest(t *testing.T) {
	d := newStorageCluster()
	for _, name := range []string{"mine", "ours", "never", "read", "detached"} {
		wantAccepted(t, d.requestVolume(name, 10, ""))
	}
	wantAccepted(t, d.createWithVolumes("a", "mine", "ours:ro", "read:ro", "detached"))
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_UpdateVm{UpdateVm: &logv1.UpdateVMOp{Name: "a", Spec: specWithVolumes("mine", "ours:ro", "read:ro")}}}))
	wantAccepted(t, d.createWithVolumes("b", "ours:ro"))
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "a"}}}))
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: "a", Volumes: true}}}))
	if d.Volume("mine").Deleting {
		t.Fatal("it goes while the VM may have it open")
	}
	d.deleteAndAck("a")
	if !d.Volume("mine").Deleting {
		t.Error("the VM's volume stays")
	}
	for _, name := range []string{"ours", "never", "read", "detached"} {
		if d.Volume(name).GetDeleting() {
			t.Errorf("the volume %s is deleted", name)
		}
	}
}

func TestWrongVolumesAreRefused(t *testing.T) {
	d := newStorageCluster()
	wantRefused(t, d.requestVolume("data", 0, ""), "0 MiB is out of range")
	wantRefused(t, d.requestVolume("data", 1, "nowhere"), "no node named")
	wantAccepted(t, d.requestVolume("a", 1, "n2"))
	wantAccepted(t, d.requestVolume("b", 1, "n3"))
	wantRefused(t, d.createWithVolumes("web", "a", "b"), "the volume a is on n2, and b is on n3")
	wantRefused(t, d.createWithVolumes("web", "c"), "no volume named")
	wantRefused(t, d.createWithVolumes("web", "a", "a:ro"), "occurs more than once")
	wantRefused(t, d.createWithVolumes("web", strings.Repeat("a", 21)), "is not a valid name of a disk")
	s := specWithVolumes("a")
	s.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: s}}}), "runs only on the host that has them")
	s = specWithVolumes("a")
	s.Source = &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/true"}}}
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: s}}}), "only VMs with image or boot can have volumes")
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVolume{CreateVolume: &logv1.CreateVolumeOp{
		Name: "q", Spec: &logv1.VolumeSpec{SizeMib: 1, Format: logv1.VolumeFormat_VOLUME_FORMAT_QCOW2}}}}))
	s = specWithVolumes("q")
	s.Hypervisor = logv1.Hypervisor_HYPERVISOR_FIRECRACKER
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: s}}}), "which has the format qcow2")
}

// After any commands, the hosts' allocations match their VMs and volumes, and a volume's writer is
// its only user. A reloaded state is identical.
func TestRandomVolumeCommandsKeepInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := newStorageCluster()
		volumes, vms := rapid.SampledFrom([]string{"v1", "v2", "v3", "v1:ro", "v2:ro"}), rapid.SampledFrom([]string{"a", "b", "c"})
		name := func() string { n, _, _ := strings.Cut(volumes.Draw(t, "volume"), ":"); return n }
		sequence := uint64(0)
		for range rapid.IntRange(1, 50).Draw(t, "steps") {
			vm := d.VM(vms.Draw(t, "vm"))
			switch rapid.IntRange(0, 8).Draw(t, "what") {
			case 0:
				d.requestVolume(name(), rapid.Uint64Range(1, 600).Draw(t, "mib"), rapid.SampledFrom([]string{"", "n2", "n3"}).Draw(t, "host"))
			case 1:
				d.growTo(name(), rapid.Uint64Range(1, 900).Draw(t, "mib"))
			case 2:
				d.dropVolumeNamed(name())
			case 3:
				d.createWithVolumes(vms.Draw(t, "name"), rapid.SliceOfN(volumes, 0, 2).Draw(t, "mounts")...)
			case 4:
				d.updateTo(vms.Draw(t, "name"), rapid.SliceOfN(volumes, 0, 2).Draw(t, "mounts")...)
			case 5:
				if vm != nil {
					d.deleteAndAck(vm.Name)
				}
			case 6:
				if vm.GetPlacement() != nil && !vm.Deleting {
					d.runsNewest(vm.Name)
				}
			case 7:
				sequence++
				d.reportInventory(rapid.SampledFrom(d.hostsByID()).Draw(t, "node"), sequence)
			case 8:
				if vm != nil {
					d.sendRequest(&logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: vm.Name, Run: rapid.Bool().Draw(t, "run")}}})
				}
			}
			d.checkVolumes(t)
			d.checkReload(t)
		}
	})
}

func (d *driver) checkVolumes(t *rapid.T) {
	disk, writers, users := map[uint64]uint64{}, map[string]int{}, map[string]int{}
	d.VMs("", func(vm *logv1.VM) bool {
		if vm.Placement != nil {
			disk[vm.Placement.NodeId] += vm.Placement.DiskMib
		}
		has := map[string]bool{}
		for _, h := range vm.Volumes {
			has[h.Uid] = has[h.Uid] || !h.ReadOnly
			v := d.VolumeByUID(h.Uid)
			if v == nil || v.Deleting {
				t.Fatalf("%s has %s, which is %v", vm.Name, h.Volume, v)
			}
			if vm.Placement != nil && v.NodeId != vm.Placement.NodeId {
				t.Fatalf("%s is on %d and its volume %v", vm.Name, vm.Placement.NodeId, v)
			}
		}
		for uid, writes := range has {
			users[uid]++
			if writes {
				writers[uid]++
			}
		}
		return true
	})
	for uid, n := range writers {
		if n > 1 || users[uid] > 1 {
			t.Fatalf("volume %s has %d writers and %d users", uid, n, users[uid])
		}
	}
	d.Volumes(func(v *logv1.ClusterVolume) bool {
		disk[v.NodeId] += v.Spec.SizeMib
		return true
	})
	d.Nodes(func(n *logv1.Node) bool {
		if used := n.Host.GetAllocated().GetDiskMib(); used != disk[n.Id] || used > n.Host.GetFacts().GetCapacity().GetDiskMib() {
			t.Fatalf("%s: the ledger says %d MiB, and VMs and volumes take %d of %d", n.Name, used, disk[n.Id], n.Host.GetFacts().GetCapacity().GetDiskMib())
		}
		return true
	})
}

// After a restore from an older backup, a volume may be larger on its host than in the state.
func TestLargerVolumeIsAccountedAsReported(t *testing.T) {
	d := newStorageCluster()
	d.requestVolume("data", 100, "n1")
	d.reportInventory(1, 1)
	v := d.Volume("data")
	before := d.Node(1).Host.Allocated.DiskMib
	report := &logv1.VolumeReport{Uid: v.Uid, Name: v.Name, Format: v.Spec.Format, SizeMib: 300}
	for sequence := range uint64(2) { // a repeated report changes nothing
		d.sendInventory(1, &logv1.VolumeInventory{Revision: v.OrderRevision, Sequence: 2 + sequence, Volumes: []*logv1.VolumeReport{report}})
		if v = d.Volume("data"); v.Spec.SizeMib != 300 || d.Node(1).Host.Allocated.DiskMib != before+200 {
			t.Fatalf("%d MiB, and %d more are accounted", v.Spec.SizeMib, d.Node(1).Host.Allocated.DiskMib-before)
		}
	}
	if news := d.UnrecordedVolumes(1, &logv1.VolumeInventory{Revision: v.OrderRevision, Sequence: 9, Volumes: []*logv1.VolumeReport{report}}); news != nil {
		t.Error("there is always more to tell: ", news)
	}
}

const (
	formatRaw   = logv1.VolumeFormat_VOLUME_FORMAT_RAW
	formatQcow2 = logv1.VolumeFormat_VOLUME_FORMAT_QCOW2

	volumeWaiting  = logv1.VolumePhase_VOLUME_PHASE_WAITING
	volumeMaking   = logv1.VolumePhase_VOLUME_PHASE_MAKING
	volumeReady    = logv1.VolumePhase_VOLUME_PHASE_READY
	volumeFailed   = logv1.VolumePhase_VOLUME_PHASE_FAILED
	volumeLost     = logv1.VolumePhase_VOLUME_PHASE_LOST
	volumeDeleting = logv1.VolumePhase_VOLUME_PHASE_DELETING
)

func volumeOp(name string, mib uint64, host string) *logv1.CreateVolumeOp {
	return &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Host: host}
}

func (s site) addVolume(name string, mib uint64, host string) *logv1.ClusterVolume {
	s.t.Helper()
	return s.accept(volumeOp(name, mib, host)).GetVolume()
}

// executeOrders reports that a host has executed all its volume orders.
func (s site) executeOrders(host uint64) { s.reportInventory(host, s.Node(host).Host.VolumeSequence+1) }

// newsOf returns the news in a host's next inventory.
func (s site) newsOf(host, revision uint64, list ...*logv1.VolumeReport) *logv1.VolumeNews {
	return s.UnrecordedVolumes(host, &logv1.VolumeInventory{Revision: revision, Sequence: s.Node(host).Host.VolumeSequence + 1, Volumes: list})
}

// reportVolumes records a current inventory, and checks that repeating it would need no entry.
func (s site) reportVolumes(host uint64, list ...*logv1.VolumeReport) {
	s.t.Helper()
	s.reportFrom(host, &logv1.HostReportOp{Volumes: s.newsOf(host, s.VolumeRevision(host), list...)})
	wantEqual(s.t, s.newsOf(host, s.index, list...), nil)
}

// ignoreNews applies news that must change no volume.
func (s site) ignoreNews(host uint64, news *logv1.VolumeNews) {
	s.t.Helper()
	before := listOf(s.Volumes)
	news.Sequence = cmp.Or(news.Sequence, s.Node(host).Host.VolumeSequence+1)
	s.reportFrom(host, &logv1.HostReportOp{Volumes: news})
	wantList(s.t, listOf(s.Volumes), before...)
}

func (s site) wantOrders(host, revision uint64, want ...*logv1.VolumeOrder) {
	s.t.Helper()
	newest, list := s.VolumeOrders(host)
	wantValues(s.t, []uint64{newest, s.VolumeRevision(host)}, revision, revision)
	wantList(s.t, list, want...)
}

func TestNewVolumeIsOrderedFromItsHost(t *testing.T) {
	s := newSite(t)
	v := s.addVolume("later", 20, "")
	wantProto(t, v, &logv1.ClusterVolume{
		OvercommitMilli: 1000,
		Name:            "later", Uid: s.newUID(), Spec: &logv1.VolumeSpec{SizeMib: 20, Format: formatRaw}, CreateTime: s.wallTime(), Revision: s.index, ChangeRevision: s.index,
		Status: &logv1.VolumeStatus{Phase: volumeWaiting, Message: text.VolumeUnplaced.With()},
	})
	s.wantEvents(event{"VolumeCreated", "", "", text.VolumeCreated.With("later", 20)})

	data := s.addVolume("data", 30, "ant")
	wantFields(t, data, fields{"NodeId": s.ant, "Node": "ant", "Status": &logv1.VolumeStatus{Phase: volumeMaking, Message: text.VolumeNotMade.With("ant")}})
	s.wantEvents(event{"VolumeCreated", "", "ant", text.VolumeCreated.With("data", 30)})
	s.wantOrders(s.bee, 0)

	upload := s.accept(&logv1.CreateVolumeOp{Name: "upload", Spec: &logv1.VolumeSpec{SizeMib: 40, Format: formatQcow2}, Host: "bee", Written: true}).GetVolume()
	wantEqual(t, upload.Status.Message, text.VolumeNotArrived.With("bee"))
	s.accept(createCmd("web", specWithVolumes("later", "data")))
	s.wantOrders(s.bee, upload.Revision, &logv1.VolumeOrder{Uid: upload.Uid, Name: "upload", Format: formatQcow2, SizeMib: 40, OvercommitMilli: 1000, Written: true})
	s.wantOrders(s.ant, s.index,
		&logv1.VolumeOrder{Uid: data.Uid, Name: "data", Format: formatRaw, SizeMib: 30, OvercommitMilli: 1000},
		&logv1.VolumeOrder{Uid: v.Uid, Name: "later", Format: formatRaw, SizeMib: 20, OvercommitMilli: 1000})
	s.wantOrders(s.ant-1, 0)
	wantList(t, listOf(func(f func(*logv1.ClusterVolume) bool) { s.VolumesOn(s.ant, f) }), data, s.Volume("later"))
}

func TestCreateVolumeRefusals(t *testing.T) {
	s := newSite(t)
	s.addVolume("data", 30, "ant")
	s.accept(&logv1.AddNodeOp{Name: "new", Address: "new:1", Host: true, Level: Level})
	s.refuseInvalid(volumeOp("-", 1, ""), "name")
	s.refuse(volumeOp("data", 1, ""), codeExists, text.VolumeExists, "data")
	s.refuse(volumeOp("more", 1, "cat"), codeNotFound, text.NodeNotFound, "cat")
	s.refuse(volumeOp("more", 1, "new"), codePrecondition, text.VolumeHostUnready, "new")
	s.refuse(volumeOp("more", 1, "server"), codePrecondition, text.VolumeHostUnready, "server")
	s.setFreeDisk(s.ant, -5)
	s.refuse(volumeOp("more", 1, "ant"), codePrecondition, text.NotEnoughDisk, "ant", 0, 1)
	s.setFreeDisk(s.ant, 70)
	s.refuse(volumeOp("more", 71, "ant"), codePrecondition, text.NotEnoughDisk, "ant", 70, 71)
	s.addVolume("more", 70, "ant")
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	s.refuse(volumeOp("data", 1, ""), codeExists, text.VolumeStillDeleting, "data", text.HostIsDeletingIt.With("ant"))
}

func TestUploadedVolumeGetsHostWithSpaceForItsVM(t *testing.T) {
	disk := specWithDisks(&logv1.Disk{Name: "root", SizeMib: 25})
	container := containerSpec(&logv1.ContainerImage{Reference: "web", SizeMib: 220}) // 3 MiB of image, and a tenth of the writable layer
	for _, c := range []struct {
		mib    uint64
		beside *logv1.VMSpec
		host   string
	}{
		{100, nil, "ant"}, {101, nil, "bee"}, {200, nil, "bee"}, {201, nil, ""},
		{175, disk, "bee"}, {176, disk, ""}, {175, container, "bee"}, {176, container, ""},
		{5, onHost("bee", containerSpec(&logv1.ContainerImage{Reference: "missing"})), "bee"},
	} {
		s := newContainerSite(t)
		s.addVolume("old", 30, "bee")
		s.setFreeDisk(s.ant, 100)
		s.setFreeDisk(s.bee, 200)
		op := &logv1.CreateVolumeOp{Name: "data", Spec: &logv1.VolumeSpec{SizeMib: 10 * c.mib}, Written: true, Beside: c.beside}
		if c.host == "" {
			s.refuse(op, codePrecondition, text.NoRoomForVolume, c.mib)
		} else {
			wantEqual(t, s.accept(op).GetVolume().Node, c.host)
		}
	}
}

func TestGrownVolumeIsSentToItsHostAndItsVMs(t *testing.T) {
	s := newSite(t)
	grow := func(mib uint64) *logv1.GrowVolumeOp { return &logv1.GrowVolumeOp{Name: "data", SizeMib: mib} }
	s.refuse(grow(20), codeNotFound, text.VolumeNotFound, "data")
	v := s.addVolume("data", 20, "")
	wantProto(t, s.ignore(grow(20)).GetVolume(), v)
	s.refuseField(grow(19), codeInvalid, "size_mib", text.VolumeShrinks, "data", 20, 19)
	s.refuseInvalid(grow(1<<40), "spec.size_mib")
	wantFields(t, s.accept(grow(30)).GetVolume(), fields{"Spec.SizeMib": 30, "Status": v.Status, "OrderRevision": 0})

	spec := specWithVolumes("data:ro")
	spec.Volumes[0].Disk, spec.Volumes[0].Limit = "vdb", &logv1.DiskLimit{OpsPerSecond: 90}
	s.accept(createCmd("unplaced", onHost("cat", clone(spec))))
	s.runVM("web", spec)
	s.runVM("db", spec)
	s.executeOrders(s.ant)
	wantEqual(t, s.wantAssigned("db").Volumes[0].Volume.Made, true)
	s.setFreeDisk(s.ant, 15)
	s.refuse(grow(46), codePrecondition, text.NotEnoughDisk, "ant", 15, 16)
	wantFields(t, s.accept(grow(45)).GetVolume(), fields{"Status.Message": text.VolumeGrowing.With("ant"), "Status.SizeMib": 30})
	s.wantEvents(event{"VolumeGrown", "", "ant", text.VolumeGrown.With("data", 30, 45)})
	order := &logv1.VolumeOrder{Uid: v.Uid, Name: "data", Format: formatRaw, SizeMib: 45, OvercommitMilli: 1000, Made: true}
	s.wantOrders(s.ant, s.index, order)
	for _, vm := range []string{"web", "db"} {
		wantList(t, s.wantAssigned(vm).Volumes, &logv1.VolumeConfig{Volume: order, Disk: "vdb", ReadOnly: true, Limit: spec.Volumes[0].Limit})
	}
	s.reportVolumes(s.ant)
	s.refuse(grow(50), codePrecondition, text.VolumeLost, "data", text.HostLacksIt.With("ant"))
}

func TestDeletedVolumeFreesItsSpace(t *testing.T) {
	s := newSite(t)
	uid := s.addVolume("data", 30, "bee").Uid
	wantPlaced := s.awaitDisk(s.bee)
	s.refuse(&logv1.DeleteVolumeOp{Name: "none"}, codeNotFound, text.VolumeNotFound, "none")
	s.refuse(&logv1.DeleteVolumeOp{Name: "data", Uid: "7-5"}, codeNotFound, text.VolumeNotFound, "data")
	v := s.accept(&logv1.DeleteVolumeOp{Name: "data", Uid: uid}).GetVolume()
	wantProto(t, v.Status, &logv1.VolumeStatus{Phase: volumeDeleting, Message: text.HostIsDeletingIt.With("bee")})
	s.wantOrders(s.bee, s.index, &logv1.VolumeOrder{Uid: uid, Name: "data", Format: formatRaw, SizeMib: 30, OvercommitMilli: 1000, Remove: true})
	wantProto(t, s.ignore(&logv1.DeleteVolumeOp{Name: "data"}).GetVolume(), v)
	s.refuse(&logv1.GrowVolumeOp{Name: "data", SizeMib: 40}, codePrecondition, text.VolumeDeleting, "data")
	s.reportVolumes(s.bee, &logv1.VolumeReport{Uid: uid, SizeMib: 30, Error: "busy"})
	s.reportVolumes(s.bee)
	s.wantRemoved(logv1.Kind_KIND_VOLUME, "data", uid)
	s.wantEvent("VolumeDeleted", "", "bee", text.VolumeDeleted.With("data"))
	wantPlaced()
	s.addVolume("data", 5, "")
	wantEqual(t, s.VolumeByUID(uid), nil)
}

func TestMountRefusalNamesTheVolumeAndItsUser(t *testing.T) {
	s := newSite(t)
	s.addVolume("lost", 10, "bee")
	s.executeOrders(s.bee)
	s.reportVolumes(s.bee)
	for _, v := range [][2]string{{"here", "ant"}, {"there", "bee"}, {"free", ""}, {"old", "ant"}, {"kept", "ant"}, {"used", "ant"}} {
		s.addVolume(v[0], 10, v[1])
	}
	s.accept(&logv1.DeleteVolumeOp{Name: "old"})
	refuseMount := func(volume string, reason *text.Template, args ...any) {
		t.Helper()
		s.refuseField(createCmd("new", specWithVolumes("here", "free", volume)), codePrecondition, "spec.volumes[2]", reason, args...)
	}
	refuseMount("none", text.SpecVolumeNotFound, "none")
	refuseMount("old", text.VolumeDeleting, "old")
	refuseMount("lost", text.VolumeLost, "lost", text.HostLacksIt.With("bee"))
	refuseMount("there", text.VolumesApart, "here", "ant", "there", "bee")
	for _, step := range []struct {
		op   proto.Message
		user *text.Template
	}{
		{createCmd("web", specWithVolumes("kept", "used:ro")), text.TheVM},
		{createCmd("second", specWithVolumes("used:ro")), text.TheVM},
		{updateCmd("web", specWithVolumes("kept")), text.TheVMWithEarlierSpec},
		{&logv1.DeleteVMOp{Name: "web"}, text.TheVMBeingDeleted},
	} {
		s.accept(step.op)
		user := step.user.With("web")
		refuseMount("used", text.VolumeWritten, user, "used")
		s.refuse(&logv1.DeleteVolumeOp{Name: "used"}, codePrecondition, text.VolumeInUse, user, "used")
	}
	s.refuseField(updateCmd("second", specWithVolumes("none")), codePrecondition, "spec.volumes[0]", text.SpecVolumeNotFound, "none")
}

func TestPlacedVMKeepsHoldsThatItsNewSpecDoesNotCover(t *testing.T) {
	for _, c := range []struct {
		host, from, to string
		kept           bool
	}{
		{"ant", "data", "data", false}, {"ant", "data:ro", "data:ro", false}, {"ant", "data:ro", "data", false},
		{"ant", "data", "data:ro", true}, {"ant", "data:ro", "logs", true}, {"cat", "data", "logs", false},
	} {
		s := newSite(t)
		s.addVolume("data", 10, "")
		s.addVolume("logs", 20, "")
		holdOf := func(mount string, leaving bool) *logv1.VolumeHold {
			name, readOnly := strings.CutSuffix(mount, ":ro")
			return &logv1.VolumeHold{Volume: name, Uid: s.Volume(name).Uid, ReadOnly: readOnly, Leaving: leaving}
		}
		s.accept(createCmd("web", onHost(c.host, specWithVolumes(c.from))))
		next := onHost(c.host, specWithVolumes(c.to))
		next.Vcpus = 2
		want := []*logv1.VolumeHold{holdOf(c.to, false)}
		if c.to == "logs" {
			want[0].AddedAfterGeneration = 1
		}
		if c.kept {
			want = append(want, holdOf(c.from, true))
		}
		vm := s.accept(updateCmd("web", next)).GetVm()
		wantList(t, vm.Volumes, want...)
		wantEqual(t, s.Volume(want[0].Volume).NodeId, vm.Placement.GetNodeId())
	}
}

func TestVolumesAddToTheNeedsOfAVM(t *testing.T) {
	s := newSite(t)
	s.addVolume("bound", 10, "bee")
	for _, name := range []string{"q1", "q2"} {
		s.accept(&logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 20, Format: formatQcow2}})
	}
	n := schedule.Need{Resources: schedule.Resources{DiskMiB: 5}}
	wantEqual(t, s.addVolumeNeeds(&n, specWithVolumes("bound"), nil), 0)
	wantValues(t, n.Wants)
	wantEqual(t, s.addVolumeNeeds(&n, specWithVolumes("q1", "q2"), nil), 40)
	wantEqual(t, n.Resources, schedule.Resources{DiskMiB: 45})
	wantValues(t, n.Local, schedule.Local{Host: s.bee, What: text.VolumeNamed.With("bound"), Where: "bee"})
	wantValues(t, n.Wants, vmspec.WantQcow2)

	spec := specWithVolumes("bound", "q1")
	spec.Hypervisor = logv1.Hypervisor_HYPERVISOR_FIRECRACKER
	s.refuseField(createCmd("web", spec), codePrecondition, "spec.volumes[1]", text.Qcow2Unsupported, "q1")
	s.runVM("web", specWithVolumes("bound", "q1"))
}

func TestVolumeStatusFollowsReports(t *testing.T) {
	s := newSite(t)
	v := s.addVolume("data", 30, "bee")
	wantEqual(t, s.newsOf(s.bee, s.index), nil) // a volume that never existed is not lost
	type report = logv1.VolumeReport
	type status = logv1.VolumeStatus
	step := func(r *report, want *status, events ...event) {
		t.Helper()
		r.Uid = v.Uid
		s.reportVolumes(s.bee, r)
		wantProto(t, s.Volume("data").Status, want)
		s.wantEvents(events...)
	}
	failure := func(why string) event { return event{"VolumeFailed", "", "bee", text.VolumeNote.With("data", why)} }
	step(&report{Absent: true, Error: "full"}, &status{Phase: volumeFailed, Message: "full"}, failure("full"))
	step(&report{Absent: true, Error: "I/O"}, &status{Phase: volumeFailed, Message: "I/O"})
	step(&report{SizeMib: 29}, &status{Phase: volumeReady, Made: true, SizeMib: 29, Message: text.VolumeGrowsLater.With(29)},
		event{"VolumeMade", "", "bee", text.VolumeNamed.With("data")})
	step(&report{SizeMib: 29, Error: "full"}, &status{Phase: volumeFailed, Made: true, SizeMib: 29, Message: "full"}, failure("full"))
	step(&report{SizeMib: 30}, &status{Phase: volumeReady, Made: true, SizeMib: 30})
	step(&report{Absent: true, Error: "gone"}, &status{Phase: volumeLost, Made: true, Message: "gone"}, failure("gone"))
	wantEqual(t, s.VolumeRevision(s.bee), v.Revision)
	step(&report{SizeMib: 31}, &status{Phase: volumeReady, Made: true, SizeMib: 31},
		event{"VolumeGrown", "", "bee", text.VolumeFoundLarger.With("data", 31, 30)})
	wantEqual(t, s.VolumeRevision(s.bee), s.index)
	s.reportVolumes(s.bee)
	s.wantEvents(event{"VolumeLost", "", "bee", text.VolumeNote.With("data", text.HostLacksIt.With("bee"))})
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	step(&report{SizeMib: 40, Error: "busy"}, &status{Phase: volumeDeleting, Made: true, SizeMib: 40, Message: "busy"})
	step(&report{SizeMib: 40}, &status{Phase: volumeDeleting, Made: true, SizeMib: 40, Message: text.HostIsDeletingIt.With("bee")})
}

func TestVolumeWithShrunkOrOutdatedFileIsLost(t *testing.T) {
	for fault, phase := range map[logv1.FileFault]logv1.VolumePhase{
		logv1.FileFault_FILE_FAULT_SHRUNK:   volumeLost,
		logv1.FileFault_FILE_FAULT_OUTDATED: volumeLost,
		logv1.FileFault_FILE_FAULT_FULL:     volumeFailed,
	} {
		t.Run(fault.String(), func(t *testing.T) {
			s := newSite(t)
			uid := s.addVolume("data", 30, "bee").Uid
			healthy := &logv1.VolumeReport{Uid: uid, SizeMib: 30}
			s.reportVolumes(s.bee, healthy)

			s.reportVolumes(s.bee, &logv1.VolumeReport{Uid: uid, Error: "why", Fault: fault})
			wantProto(t, s.Volume("data").Status, &logv1.VolumeStatus{Phase: phase, Made: true, Message: "why", Fault: fault})
			s.wantEvents(event{"VolumeFailed", "", "bee", text.VolumeNote.With("data", "why")})

			s.reportVolumes(s.bee, healthy)
			wantProto(t, s.Volume("data").Status, &logv1.VolumeStatus{Phase: volumeReady, Made: true, SizeMib: 30})
		})
	}
}

func TestInventoryIsComparedWithTheState(t *testing.T) {
	s := newSite(t)
	var reports []*logv1.VolumeReport
	for _, name := range []string{"same", "changed", "gone1", "gone2"} {
		reports = append(reports, &logv1.VolumeReport{Uid: s.addVolume(name, 30, "bee").Uid, SizeMib: 30})
	}
	s.reportInventory(s.bee, 40)
	reports[1].Error = "I/O"
	foreign, unknown := &logv1.VolumeReport{Uid: s.addVolume("foreign", 5, "ant").Uid}, &logv1.VolumeReport{Uid: "3-4"}
	inventory := &logv1.VolumeInventory{Revision: 77, Sequence: 40, Volumes: []*logv1.VolumeReport{reports[0], reports[1], foreign, unknown, {Uid: "3-5", Absent: true}}}
	wantEqual(t, s.UnrecordedVolumes(s.bee, inventory), nil)
	inventory.Sequence++
	wantEqual(t, s.UnrecordedVolumes(s.bee, nil), nil)
	wantEqual(t, s.UnrecordedVolumes(FirstID, inventory), nil)
	wantProto(t, s.UnrecordedVolumes(s.bee, inventory), &logv1.VolumeNews{
		Revision: 77, Sequence: 41, Changed: reports[1:2], Gone: []string{reports[2].Uid, reports[3].Uid}, Orphans: []*logv1.VolumeReport{foreign, unknown},
	})
}

func TestOrphansAreReplacedAndLimited(t *testing.T) {
	s := newSite(t)
	var all []*logv1.VolumeReport
	for i := range record.CurrentLimits().Orphans + 1 {
		all = append(all, &logv1.VolumeReport{Uid: fmt.Sprint("3-", i)})
	}
	for _, list := range [][]*logv1.VolumeReport{all[:1], all[1:2], nil, all} {
		s.reportVolumes(s.ant, list...)
		wantList(t, s.Node(s.ant).Host.OrphanVolumes, list[:min(len(list), record.CurrentLimits().Orphans)]...)
	}
	known := &logv1.VolumeReport{Uid: s.addVolume("data", 5, "bee").Uid}
	s.reportVolumes(s.ant, append(all, known, known)...)
	wantList(t, s.Node(s.ant).Host.OrphanVolumes[record.CurrentLimits().Orphans:], known)
}

// The state may change between the proposal of news and its entry.
func TestOutdatedVolumeNewsIsIgnored(t *testing.T) {
	s := newSite(t)
	data := s.addVolume("data", 30, "bee")
	s.reportInventory(s.bee, 40)
	unmade := s.addVolume("unmade", 20, "bee")
	broken := []*logv1.VolumeReport{{Uid: "3-4"}, {Uid: data.Uid, Error: "I/O"}}
	s.ignoreNews(s.bee, &logv1.VolumeNews{Revision: s.index, Sequence: 40, Changed: broken})
	s.ignoreNews(s.ant, &logv1.VolumeNews{Revision: s.index, Changed: broken, Gone: []string{data.Uid}})
	s.ignoreNews(s.bee, &logv1.VolumeNews{Revision: s.index, Changed: []*logv1.VolumeReport{{Uid: data.Uid, SizeMib: 30}}, Gone: []string{"3-4", unmade.Uid}})
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	s.ignoreNews(s.bee, &logv1.VolumeNews{Revision: s.index - 1, Gone: []string{data.Uid}})
}

func TestLostHostLosesItsVolumes(t *testing.T) {
	s := newSite(t)
	other := s.addVolume("other", 10, "bee")
	s.addVolume("old", 20, "ant")
	s.accept(&logv1.DeleteVolumeOp{Name: "old"})
	s.addVolume("data", 30, "ant")
	s.loseHost(s.ant)
	why := text.HostLostPermanently.With("ant-lost")
	s.wantEvent("VolumeLost", "", "ant-lost", text.VolumeNote.With("data", why))
	wantProto(t, s.Volume("data").Status, &logv1.VolumeStatus{Phase: volumeLost, Message: why})
	wantList(t, listOf(s.Volumes), s.Volume("data"), other)
}

func TestUploadedVolumeRequiresValidSpecOfItsVM(t *testing.T) {
	s := newSite(t)
	for field, spec := range map[string]*logv1.VMSpec{
		"spec.networks[0].ports[0].host_port": imageSpec(defaultInterface(1 << 16)),
		"spec.image.disks[0].size_mib":        specWithDisks(&logv1.Disk{Name: "root", SizeMib: 1<<64 - 60000}), // the sum with the volume is 0
	} {
		s.refuseInvalid(&logv1.CreateVolumeOp{Name: "data", Spec: &logv1.VolumeSpec{SizeMib: 60000}, Written: true, Beside: spec}, field)
	}
}
