package cluster

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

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
	x, _ := d.Explain("next")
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
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "web", Spec: s}}}), "only VMs of an image can have volumes")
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
