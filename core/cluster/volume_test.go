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
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// storageScene returns a cluster with a kernel, and three hosts with 1000 MiB of disk each.
func storageScene(t testingT) *scene {
	s := networkScene(t, "10.0.0.0/24")
	for _, name := range []string{"n2", "n3"} {
		s.request(&logv1.AddNodeOp{Name: name, Address: "a", Host: true, MaxClusterVersion: MaxClusterVersion})
	}
	for _, id := range s.hostsByID() {
		n := s.Node(id)
		f := defaultFacts()
		f.Capacity = &logv1.Resources{Vcpus: 64, MemoryMib: 1 << 20, DiskMib: 1000}
		if n.Host.Epoch == 0 {
			s.apply(&logv1.HostBootOp{NodeId: n.Id, BootId: "b", Facts: f})
		} else {
			s.reportFrom(n.Name, &logv1.HostReportOp{Facts: f})
		}
	}
	return s
}

// specWithVolumes returns a spec with volumes such as "data" or "data:ro".
func specWithVolumes(volumes ...string) *blixardv1.VMSpec {
	s := imageSpec()
	for _, text := range volumes {
		name, how, _ := strings.Cut(text, ":")
		s.Volumes = append(s.Volumes, &blixardv1.VolumeMount{Volume: name, ReadOnly: how == "ro"})
	}
	return s
}

// reportInventory reports that a host has reconciled its volumes, except for the volumes in
// fails.
func (s *scene) reportInventory(host string, sequence uint64, fails ...string) {
	revision, desiredVolumes := s.DesiredVolumes(s.id(host))
	inv := &logv1.VolumeInventory{Revision: revision, Sequence: sequence}
	for _, o := range desiredVolumes {
		r := &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Format: o.Format, SizeMib: o.SizeMib, CopyId: o.CopyId, Arriving: o.Arriving}
		if slices.Contains(fails, o.Name) {
			r = &logv1.VolumeReport{Uid: o.Uid, Name: o.Name, Absent: true, Error: "no room"}
		}
		if !o.Remove {
			inv.Volumes = append(inv.Volumes, r)
		}
	}
	slices.SortFunc(inv.Volumes, func(a, b *logv1.VolumeReport) int { return strings.Compare(a.Uid, b.Uid) })
	s.sendInventory(host, inv)
}

func (s *scene) sendInventory(host string, inv *logv1.VolumeInventory) {
	if delta := s.UnrecordedVolumes(s.id(host), inv); delta != nil {
		s.reportFrom(host, &logv1.HostReportOp{Volumes: delta})
	}
}

func (s *scene) runsNewest(name string) {
	vm := s.VM(name)
	o := observationOf(vm, logv1.Phase_PHASE_RUNNING)
	o.SpecGeneration = vm.SpecGeneration
	o.Attempt = vm.GetStatus().GetAttempt() + 1
	s.sendReport(vm.Placement.Node, o)
}

// mountedScene returns a scene in which the VM web on ant writes the ready volume data, of 300 MiB.
func mountedScene(t *testing.T) *scene {
	s := equippedScene(t)
	s.addVolume("data", 300, "")
	s.addVM("web", specWithVolumes("data"))
	s.reconcileVolumes("ant")
	return s
}

func TestDeleteVMKeepsVolumes(t *testing.T) {
	s := mountedScene(t)
	s.deleteAndAck("web")
	wantEqual(t, s.VM("web"), nil)
	wantFields(t, s.Volume("data"), fields{"Status.Phase": volumeReady, "IsDeleting": false})
}

func TestVolumeIsCreatedOnTheHostOfItsFirstVM(t *testing.T) {
	s := mountedScene(t)
	s.wantHost("web", "ant")
	wantFields(t, s.Volume("data"), fields{"NodeId": s.id("ant"), "Status.Phase": volumeReady, "IsCreated": true})

	assignment := s.assigned("ant", "web")
	wantThat(t, "the number of assigned volumes", len(assignment.Volumes), 1)
	wantFields(t, assignment, fields{"Volumes.0.Disk": "data", "Volumes.0.Volume.Created": true})
}

func TestVolumeReservesItsSpaceApartFromItsVM(t *testing.T) {
	s := mountedScene(t)
	s.wantReservedDisk("ant", 300)
	s.wantVM("web", fields{"Placement.DiskMib": 0})
}

func TestVMWithAVolumeWaitsForItsHostByDefault(t *testing.T) {
	s := mountedScene(t)
	wantRule(t, "the VM waits for its host", vmspec.WaitsForHost(s.VM("web").Spec), true)
}

func TestWrittenVolumeIsRefusedToEveryoneElse(t *testing.T) {
	for _, c := range []struct {
		name string
		op   proto.Message
	}{
		{"the volume can't be deleted", &logv1.DeleteVolumeOp{Name: "data"}},
		{"no other VM can write the volume", createCmd("other", specWithVolumes("data"))},
		{"no other VM can read the volume", createCmd("other", specWithVolumes("data:ro"))},
	} {
		t.Run(c.name, func(t *testing.T) {
			mountedScene(t).refuseWith(c.op, "the VM web uses the volume data")
		})
	}
}

// cordonedVolumeScene returns a scene in which the unused volume data is on the cordoned host ant, and bee is free.
func cordonedVolumeScene(t *testing.T) *scene {
	s := mountedScene(t)
	s.deleteAndAck("web")
	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: true})
	return s
}

func TestNextVMOfAVolumeWaitsForTheHostOfThatVolume(t *testing.T) {
	s := cordonedVolumeScene(t)
	s.addVM("next", specWithVolumes("data"))
	s.wantHost("next", "")

	s.accept(&logv1.CordonOp{Name: "ant", Cordoned: false})
	s.wantHost("next", "ant")
}

func TestExplainNamesTheVolumeThatTiesAVMToItsHost(t *testing.T) {
	const verdictOnBee = 1 // the first verdict is on ant
	s := cordonedVolumeScene(t)
	s.addVM("next", specWithVolumes("data"))

	wantWords(t, s.explanation("next").Summary, "which has its volume data")
	s.wantReasons("next", verdictOnBee, "is not ant, which has the VM's volume data")
}

// A volume has one writer or several readers. A VM holds a volume while it may run with a spec that
// uses it.
func TestVolumeHasOneWriter(t *testing.T) {
	s := storageScene(t)
	s.accept(volumeOp("data", 10, "n2"))
	s.reportInventory("n2", 1)
	s.accept(createCmd("a", specWithVolumes("data:ro")))
	s.accept(createCmd("b", specWithVolumes("data:ro")))
	s.refuseWith(restartWith("a", specWithVolumes("data")), "the VM b uses the volume data")
	s.deleteAndAck("b")
	s.accept(restartWith("a", specWithVolumes("data")))
	s.runsNewest("a")
	s.accept(restartWith("a", specWithVolumes("data:ro"))) // the VM may still be writing
	s.refuseWith(createCmd("b", specWithVolumes("data:ro")), "the VM a uses the volume data")
	s.runsNewest("a")
	s.accept(createCmd("b", specWithVolumes("data:ro")))
	s.deleteAndAck("b")

	s.accept(restartWith("a", specWithVolumes()))
	s.refuseWith(createCmd("b", specWithVolumes("data")), "which may still run with an earlier spec")
	s.refuseWith(&logv1.DeleteVolumeOp{Name: "data"}, "which may still run with an earlier spec")
	s.runsNewest("a")
	s.accept(createCmd("b", specWithVolumes("data")))
	s.refuseWith(&logv1.RollbackVMOp{Name: "a"}, "the VM b uses the volume data")

	// Once the host reports the VM as stopped under the newest assignment, the old spec can't run again.
	s.accept(&logv1.PowerOp{Name: "b"})
	s.accept(restartWith("b", specWithVolumes()))
	s.refuseWith(&logv1.DeleteVolumeOp{Name: "data"}, "the VM b")
	s.sendReport(s.VM("b").Placement.Node, observationOf(s.VM("b"), logv1.Phase_PHASE_STOPPED))
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
}

func TestVolumeDeletionWaitsForHost(t *testing.T) {
	s := storageScene(t)
	s.accept(volumeOp("data", 400, "n2"))
	n := s.NodeByName("n2").Id
	s.refuseWith(volumeOp("more", 601, "n2"), "n2 has 600 MiB of free disk space, and 601 MiB are needed")
	s.refuseWith(&logv1.GrowVolumeOp{Name: "data", SizeMib: 1001}, "n2 has 600 MiB of free disk space, and 601 MiB are needed")
	s.refuseWith(&logv1.GrowVolumeOp{Name: "data", SizeMib: 399}, "can't be reduced")
	s.accept(&logv1.GrowVolumeOp{Name: "data", SizeMib: 500})
	s.reportInventory(s.nameOf(n), 1)
	if v := s.Volume("data"); v.Status.SizeMib != 500 || s.Node(n).Host.Allocated.DiskMib != 500 {
		t.Fatal(v, s.Node(n).Host.Allocated)
	}
	uid := s.Volume("data").Uid
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	s.refuseWith(volumeOp("data", 1, ""), "still being deleted")
	// An inventory from before the new desired state is ignored.
	s.sendInventory(s.nameOf(n), &logv1.VolumeInventory{Revision: s.Volume("data").DesiredRevision - 1, Sequence: 2})
	if s.Volume("data") == nil {
		t.Fatal("dropped unordered")
	}
	s.reportInventory(s.nameOf(n), 3)
	if s.Volume("data") != nil || s.Node(n).Host.GetAllocated().GetDiskMib() != 0 {
		t.Fatal(s.Volume("data"), s.Node(n).Host.Allocated)
	}
	s.accept(volumeOp("data", 1, "n2"))
	if s.Volume("data").Uid == uid {
		t.Fatal("a uid is used twice")
	}
}

// A created volume that disappears is lost. A volume outside the desired state is an orphan.
func TestInventoryRevealsLostAndOrphanVolumes(t *testing.T) {
	s := storageScene(t)
	n := s.NodeByName("n3").Id
	s.accept(volumeOp("data", 10, "n3"))
	s.reportInventory(s.nameOf(n), 1, "data")
	if v := s.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_FAILED || v.IsCreated() || v.Status.Message != "no room" {
		t.Fatal(v)
	}
	s.reportInventory(s.nameOf(n), 2)
	stray := &logv1.VolumeReport{Uid: "1-7", Name: "old", SizeMib: 5}
	s.sendInventory(s.nameOf(n), &logv1.VolumeInventory{Revision: 1 << 40, Sequence: 3, Volumes: []*logv1.VolumeReport{stray}})
	if v := s.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST {
		t.Fatal(v)
	}
	if o := s.Node(n).Host.OrphanVolumes; len(o) != 1 || !proto.Equal(o[0], stray) {
		t.Fatal(o)
	}
	s.refuseWith(createCmd("web", specWithVolumes("data")), "the volume data is lost")
	s.reportInventory(s.nameOf(n), 4) // the file is back
	if v := s.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY || len(s.Node(n).Host.OrphanVolumes) != 0 {
		t.Fatal(v, s.Node(n).Host.OrphanVolumes)
	}
	s.accept(createCmd("web", specWithVolumes("data")))
	s.refuseWith(&logv1.RemoveNodeOp{Name: "n3"}, "still has VMs (1)")
	s.deleteAndAck("web")
	s.refuseWith(&logv1.RemoveNodeOp{Name: "n3"}, "still has volumes (1)")
	s.fence(s.nameOf(n), epochFenced, epochFencedLong)
	s.accept(&logv1.RemoveNodeOp{Name: "n3", Lost: true})
	if v := s.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST {
		t.Fatal(v)
	}
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	if s.Volume("data") != nil {
		t.Fatal(s.Volume("data"))
	}
}

// A VM's volumes are deleted only on request, and only those that it writes.
func TestDeleteVMDeletesVolumesOnRequest(t *testing.T) {
	s := storageScene(t)
	for _, name := range []string{"mine", "ours", "never", "read", "detached"} {
		s.accept(volumeOp(name, 10, ""))
	}
	s.accept(createCmd("a", specWithVolumes("mine", "ours:ro", "read:ro", "detached")))
	s.accept(&logv1.UpdateVMOp{Name: "a", Restart: true, Spec: specWithVolumes("mine", "ours:ro", "read:ro")})
	s.accept(createCmd("b", specWithVolumes("ours:ro")))
	s.accept(&logv1.DeleteVMOp{Name: "a"})
	s.accept(&logv1.DeleteVMOp{Name: "a", Volumes: true})
	if s.Volume("mine").IsDeleting() {
		t.Fatal("it goes while the VM may have it open")
	}
	s.deleteAndAck("a")
	if !s.Volume("mine").IsDeleting() {
		t.Error("the VM's volume stays")
	}
	for _, name := range []string{"ours", "never", "read", "detached"} {
		if s.Volume(name).IsDeleting() {
			t.Errorf("the volume %s is deleted", name)
		}
	}
}

func TestWrongVolumesAreRefused(t *testing.T) {
	s := storageScene(t)
	s.refuseWith(volumeOp("data", 0, ""), "0 MiB is out of range")
	s.refuseWith(volumeOp("data", 1, "nowhere"), "no node named")
	s.accept(volumeOp("a", 1, "n2"))
	s.accept(volumeOp("b", 1, "n3"))
	s.refuseWith(createCmd("web", specWithVolumes("a", "b")), "the volume a is on n2, and b is on n3")
	s.refuseWith(createCmd("web", specWithVolumes("c")), "no volume named")
	s.refuseWith(createCmd("web", specWithVolumes("a", "a:ro")), "occurs more than once")
	s.refuseWith(createCmd("web", specWithVolumes(strings.Repeat("a", 21))), "is not a valid name of a disk")
	spec := specWithVolumes("a")
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.refuseWith(&logv1.CreateVMOp{Name: "web", Spec: spec}, "runs only on the host that has them")
	spec = specWithVolumes("a")
	spec.Source = &blixardv1.VMSpec_Process{Process: &blixardv1.Process{Argv: []string{"/bin/true"}}}
	s.refuseWith(&logv1.CreateVMOp{Name: "web", Spec: spec}, "only VMs with image or boot can have volumes")
}

// After any commands, the hosts' allocations match their VMs and volumes, and a volume's writer is
// its only user. A reloaded state is identical.
func TestRandomVolumeCommandsKeepInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := storageScene(t)
		volumes := rapid.SampledFrom([]string{"v1", "v2", "v3", "v1:ro", "v2:ro"})
		vms := rapid.SampledFrom([]string{"a", "b", "c"})
		name := func() string { n, _, _ := strings.Cut(volumes.Draw(t, "volume"), ":"); return n }
		sequence := uint64(0)
		for range rapid.IntRange(1, 50).Draw(t, "steps") {
			vm := s.VM(vms.Draw(t, "vm"))
			switch rapid.IntRange(0, 8).Draw(t, "what") {
			case 0:
				s.request(volumeOp(name(), rapid.Uint64Range(1, 600).Draw(t, "mib"), rapid.SampledFrom([]string{"", "n2", "n3"}).Draw(t, "host")))
			case 1:
				s.request(&logv1.GrowVolumeOp{Name: name(), SizeMib: rapid.Uint64Range(1, 900).Draw(t, "mib")})
			case 2:
				s.request(&logv1.DeleteVolumeOp{Name: name()})
			case 3:
				s.request(createCmd(vms.Draw(t, "name"), specWithVolumes(rapid.SliceOfN(volumes, 0, 2).Draw(t, "mounts")...)))
			case 4:
				s.request(restartWith(vms.Draw(t, "name"), specWithVolumes(rapid.SliceOfN(volumes, 0, 2).Draw(t, "mounts")...)))
			case 5:
				if vm != nil {
					s.deleteAndAck(vm.Name)
				}
			case 6:
				if vm.GetPlacement() != nil && !vm.Deleting {
					s.runsNewest(vm.Name)
				}
			case 7:
				sequence++
				s.reportInventory(s.nameOf(rapid.SampledFrom(s.hostsByID()).Draw(t, "node")), sequence)
			case 8:
				if vm != nil {
					s.request(&logv1.PowerOp{Name: vm.Name, Run: rapid.Bool().Draw(t, "run")})
				}
			}
			s.checkVolumes(t)
			s.checkReload(t)
		}
	})
}

func (s *scene) checkVolumes(t *rapid.T) {
	disk := map[uint64]uint64{}
	writers := map[string]int{}
	users := map[string]int{}
	s.VMs("", func(vm *logv1.VM) bool {
		if vm.Placement != nil {
			disk[vm.Placement.NodeId] += vm.Placement.DiskMib
		}
		has := map[string]bool{}
		for _, h := range vm.Volumes {
			has[h.Uid] = has[h.Uid] || !h.ReadOnly
			v := s.VolumeByUID(h.Uid)
			if v == nil || v.IsDeleting() {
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
	s.Volumes(func(v *logv1.ClusterVolume) bool {
		disk[v.NodeId] += v.Spec.SizeMib
		return true
	})
	s.Nodes(func(n *logv1.Node) bool {
		if used := n.Host.GetAllocated().GetDiskMib(); used != disk[n.Id] || used > n.Host.GetFacts().GetCapacity().GetDiskMib() {
			t.Fatalf("%s: the ledger says %d MiB, and VMs and volumes take %d of %d", n.Name, used, disk[n.Id], n.Host.GetFacts().GetCapacity().GetDiskMib())
		}
		return true
	})
}

// After a restore from an older backup, a volume may be larger on its host than in the state.
func TestLargerVolumeIsAccountedAsReported(t *testing.T) {
	s := storageScene(t)
	s.request(volumeOp("data", 100, "n1"))
	s.reportInventory("n1", 1)
	v := s.Volume("data")
	before := s.Node(1).Host.Allocated.DiskMib
	report := &logv1.VolumeReport{Uid: v.Uid, Name: v.Name, Format: v.Spec.Format, SizeMib: 300}
	for sequence := range uint64(2) { // a repeated report changes nothing
		s.sendInventory("n1", &logv1.VolumeInventory{Revision: v.DesiredRevision, Sequence: 2 + sequence, Volumes: []*logv1.VolumeReport{report}})
		if v = s.Volume("data"); v.Spec.SizeMib != 300 || s.Node(1).Host.Allocated.DiskMib != before+200 {
			t.Fatalf("%d MiB, and %d more are accounted", v.Spec.SizeMib, s.Node(1).Host.Allocated.DiskMib-before)
		}
	}
	if delta := s.UnrecordedVolumes(1, &logv1.VolumeInventory{Revision: v.DesiredRevision, Sequence: 9, Volumes: []*logv1.VolumeReport{report}}); delta != nil {
		t.Error("there is always more to tell: ", delta)
	}
}

const (
	formatRaw = logv1.VolumeFormat_VOLUME_FORMAT_RAW

	volumeWaiting  = logv1.VolumePhase_VOLUME_PHASE_WAITING
	volumeCreating = logv1.VolumePhase_VOLUME_PHASE_CREATING
	volumeReady    = logv1.VolumePhase_VOLUME_PHASE_READY
	volumeFailed   = logv1.VolumePhase_VOLUME_PHASE_FAILED
	volumeLost     = logv1.VolumePhase_VOLUME_PHASE_LOST
	volumeDeleting = logv1.VolumePhase_VOLUME_PHASE_DELETING
)

func volumeOp(name string, mib uint64, host string) *logv1.CreateVolumeOp {
	return &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: mib}, Host: host}
}

func (s *scene) addVolume(name string, mib uint64, host string) *logv1.ClusterVolume {
	s.t.Helper()
	return s.accept(volumeOp(name, mib, host)).GetVolume()
}

// reconcileVolumes reports that a host has reconciled all its volumes.
func (s *scene) reconcileVolumes(host string) {
	s.reportInventory(host, s.node(host).Host.VolumeSequence+1)
}

// deltaOf returns the delta in a host's next inventory.
func (s *scene) deltaOf(host string, revision uint64, list ...*logv1.VolumeReport) *logv1.InventoryDelta {
	return s.UnrecordedVolumes(s.id(host), &logv1.VolumeInventory{Revision: revision, Sequence: s.node(host).Host.VolumeSequence + 1, Volumes: list})
}

// reportVolumes records a current inventory, and checks that repeating it would need no entry.
func (s *scene) reportVolumes(host string, list ...*logv1.VolumeReport) {
	s.t.Helper()
	s.reportFrom(host, &logv1.HostReportOp{Volumes: s.deltaOf(host, s.VolumeRevision(s.id(host)), list...)})
	wantEqual(s.t, s.deltaOf(host, s.index, list...), nil)
}

// ignoreDelta applies a delta that must change no volume.
func (s *scene) ignoreDelta(host string, delta *logv1.InventoryDelta) {
	s.t.Helper()
	before := listOf(s.Volumes)
	delta.Sequence = cmp.Or(delta.Sequence, s.node(host).Host.VolumeSequence+1)
	s.reportFrom(host, &logv1.HostReportOp{Volumes: delta})
	wantList(s.t, listOf(s.Volumes), before...)
}

func (s *scene) wantDesired(host string, revision uint64, want ...*logv1.DesiredVolume) {
	s.t.Helper()
	newest, list := s.DesiredVolumes(s.id(host))
	wantValues(s.t, []uint64{newest, s.VolumeRevision(s.id(host))}, revision, revision)
	for i := range list {
		list[i] = edited(list[i], withoutLabel)
	}
	wantList(s.t, list, want...)
}

// withoutLabel removes the parts of a desired state that TestEachStepOfAMoveRaisesTheEpoch checks.
var withoutLabel = fields{"Epoch": nil, "InSyncCopies": nil}

func TestNewVolumeIsRequestedFromItsHost(t *testing.T) {
	s := equippedScene(t)
	v := s.addVolume("later", 20, "")
	wantProto(t, v, &logv1.ClusterVolume{
		State:           &logv1.ClusterVolume_Pending{Pending: &logv1.PendingVolume{}},
		OvercommitMilli: 1000,
		Name:            "later", Uid: s.newUID(), Spec: &logv1.VolumeSpec{SizeMib: 20, Format: formatRaw}, CreateTime: s.wallTime(), Revision: s.index, ChangeRevision: s.index,
		Status: &logv1.VolumeStatus{Phase: volumeWaiting, Message: text.VolumeUnplaced.With()},
	})
	s.wantEvents(event{"VolumeCreated", "", "", text.VolumeCreated.With("later", 20)})

	data := s.addVolume("data", 30, "ant")
	wantFields(t, data, fields{"NodeId": s.id("ant"), "Node": "ant", "Status": &logv1.VolumeStatus{Phase: volumeCreating, Message: text.VolumeNotCreated.With("ant")}})
	s.wantEvents(event{"VolumeCreated", "", "ant", text.VolumeCreated.With("data", 30)})
	s.wantDesired("bee", 0)

	upload := s.accept(&logv1.CreateVolumeOp{Name: "upload", Spec: &logv1.VolumeSpec{SizeMib: 40, Format: formatRaw}, Host: "bee", Written: true}).GetVolume()
	wantEqual(t, upload.Status.Message, text.VolumeNotArrived.With("bee"))
	s.accept(createCmd("web", specWithVolumes("later", "data")))
	s.wantDesired("bee", upload.Revision, &logv1.DesiredVolume{Uid: upload.Uid, Name: "upload", Format: formatRaw, SizeMib: 40, OvercommitMilli: 1000, Written: true})
	s.wantDesired("ant", s.index, &logv1.DesiredVolume{Uid: data.Uid, Name: "data", Format: formatRaw, SizeMib: 30, OvercommitMilli: 1000}, &logv1.DesiredVolume{Uid: v.Uid, Name: "later", Format: formatRaw, SizeMib: 20, OvercommitMilli: 1000})
	revision, desiredVolumes := s.DesiredVolumes(s.id("ant") - 1) // not a node
	wantEqual(t, revision, 0)
	wantEqual(t, s.VolumeRevision(s.id("ant")-1), 0)
	wantList(t, desiredVolumes)
	wantList(t, listOf(func(f func(*logv1.ClusterVolume) bool) { s.VolumesOn(s.id("ant"), f) }), data, s.Volume("later"))
}

func TestCreateVolumeRefusals(t *testing.T) {
	s := equippedScene(t)
	s.addVolume("data", 30, "ant")
	s.accept(&logv1.AddNodeOp{Name: "new", Address: "new:1", Host: true, MaxClusterVersion: MaxClusterVersion})
	s.refuseInvalid(volumeOp("-", 1, ""), "name")
	s.refuse(volumeOp("data", 1, ""), codeExists, text.VolumeExists, "data")
	s.refuse(volumeOp("more", 1, "cat"), codeNotFound, text.NodeNotFound, "cat")
	s.refuse(volumeOp("more", 1, "new"), codePrecondition, text.VolumeHostUnready, "new")
	s.refuse(volumeOp("more", 1, "server"), codePrecondition, text.VolumeHostUnready, "server")
	s.setFreeDisk("ant", -5)
	s.refuse(volumeOp("more", 1, "ant"), codePrecondition, text.NotEnoughDisk, "ant", 0, 1)
	s.setFreeDisk("ant", 70)
	s.refuse(volumeOp("more", 71, "ant"), codePrecondition, text.NotEnoughDisk, "ant", 70, 71)
	s.addVolume("more", 70, "ant")
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	s.refuse(volumeOp("data", 1, ""), codeExists, text.VolumeStillDeleting, "data", text.HostIsDeletingIt.With("ant"))
}

func TestUploadedVolumeGetsHostWithSpaceForItsVM(t *testing.T) {
	disk := specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 25 << 20})
	container := containerSpec(&blixardv1.ContainerImage{Reference: "web", SizeBytes: 220 << 20}) // 3 MiB of image, and a tenth of the writable layer
	for _, c := range []struct {
		mib    uint64
		beside *blixardv1.VMSpec
		host   string
	}{
		{100, nil, "ant"}, {101, nil, "bee"}, {200, nil, "bee"}, {201, nil, ""},
		{175, disk, "bee"}, {176, disk, ""}, {175, container, "bee"}, {176, container, ""},
		{5, onHost("bee", containerSpec(&blixardv1.ContainerImage{Reference: "missing"})), "bee"},
	} {
		s := containerScene(t)
		s.addVolume("old", 30, "bee")
		s.setFreeDisk("ant", 100)
		s.setFreeDisk("bee", 200)
		op := &logv1.CreateVolumeOp{Name: "data", Spec: &logv1.VolumeSpec{SizeMib: 10 * c.mib}, Written: true, Beside: c.beside}
		if c.host == "" {
			s.refuse(op, codePrecondition, text.NoRoomForVolume, c.mib)
		} else {
			wantEqual(t, s.accept(op).GetVolume().Node, c.host)
		}
	}
}

func TestGrownVolumeIsSentToItsHostAndItsVMs(t *testing.T) {
	s := equippedScene(t)
	grow := func(mib uint64) *logv1.GrowVolumeOp { return &logv1.GrowVolumeOp{Name: "data", SizeMib: mib} }
	s.refuse(grow(20), codeNotFound, text.VolumeNotFound, "data")
	v := s.addVolume("data", 20, "")
	wantProto(t, s.ignore(grow(20)).GetVolume(), v)
	s.refuseField(grow(19), codeInvalid, "size_bytes", text.VolumeShrinks, "data", 20, 19)
	s.refuseInvalid(grow(1<<40), "spec.size_bytes")
	wantFields(t, s.accept(grow(30)).GetVolume(), fields{"Spec.SizeMib": 30, "Status": v.Status, "DesiredRevision": 0})

	spec := specWithVolumes("data:ro")
	spec.Volumes[0].Disk = "vdb"
	spec.Volumes[0].Limit = &blixardv1.DiskLimit{OpsPerSecond: 90}
	s.accept(createCmd("unplaced", onHost("cat", clone(spec))))
	s.runVM("web", spec)
	s.runVM("db", spec)
	s.reconcileVolumes("ant")
	wantEqual(t, s.wantAssigned("db").Volumes[0].Volume.Created, true)
	s.setFreeDisk("ant", 15)
	s.refuse(grow(46), codePrecondition, text.NotEnoughDisk, "ant", 15, 16)
	wantFields(t, s.accept(grow(45)).GetVolume(), fields{"Status.Message": text.VolumeGrowing.With("ant"), "Status.SizeMib": 30})
	s.wantEvents(event{"VolumeGrown", "", "ant", text.VolumeGrown.With("data", 30, 45)})
	desired := &logv1.DesiredVolume{Uid: v.Uid, Name: "data", Format: formatRaw, SizeMib: 45, OvercommitMilli: 1000, Created: true}
	s.wantDesired("ant", s.index, desired)
	for _, vm := range []string{"web", "db"} {
		wantList(t, s.wantAssigned(vm).Volumes, &logv1.VolumeConfig{Volume: s.desiredVolume(s.Volume("data")), Disk: "vdb", ReadOnly: true, Limit: spec.Volumes[0].Limit})
	}
	s.reportVolumes("ant")
	s.refuse(grow(50), codePrecondition, text.VolumeLost, "data", text.HostLacksIt.With("ant"))
}

func TestDeletedVolumeFreesItsSpace(t *testing.T) {
	s := equippedScene(t)
	uid := s.addVolume("data", 30, "bee").Uid
	wantPlaced := s.awaitDisk("bee")
	s.refuse(&logv1.DeleteVolumeOp{Name: "none"}, codeNotFound, text.VolumeNotFound, "none")
	s.refuse(&logv1.DeleteVolumeOp{Name: "data", Uid: "7-5"}, codeNotFound, text.VolumeNotFound, "data")
	v := s.accept(&logv1.DeleteVolumeOp{Name: "data", Uid: uid}).GetVolume()
	wantProto(t, v.Status, &logv1.VolumeStatus{Phase: volumeDeleting, Message: text.HostIsDeletingIt.With("bee")})
	s.wantDesired("bee", s.index, &logv1.DesiredVolume{
		Uid: uid, Name: "data", Format: formatRaw, SizeMib: 30, OvercommitMilli: 1000,
		Remove: true, Deletion: &logv1.Deletion{Cause: logv1.DeletionCause_DELETION_CAUSE_REQUESTED, KeepMs: dayMs, Time: s.wallTime()},
	})
	wantProto(t, s.ignore(&logv1.DeleteVolumeOp{Name: "data"}).GetVolume(), v)
	s.refuse(&logv1.GrowVolumeOp{Name: "data", SizeMib: 40}, codePrecondition, text.VolumeDeleting, "data")
	s.reportVolumes("bee", &logv1.VolumeReport{Uid: uid, SizeMib: 30, Error: "busy"})
	s.reportVolumes("bee")
	s.wantRemoved(logv1.Kind_KIND_VOLUME, "data", uid)
	s.wantEvent("VolumeDeleted", "", "bee", text.VolumeDeleted.With("data"))
	wantPlaced()
	s.addVolume("data", 5, "")
	wantEqual(t, s.VolumeByUID(uid), nil)
}

func TestMountRefusalNamesTheVolumeAndItsUser(t *testing.T) {
	s := equippedScene(t)
	s.addVolume("lost", 10, "bee")
	s.reconcileVolumes("bee")
	s.reportVolumes("bee")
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
		{restartWith("web", specWithVolumes("kept")), text.TheVMWithEarlierSpec},
		{&logv1.DeleteVMOp{Name: "web"}, text.TheVMBeingDeleted},
	} {
		s.accept(step.op)
		user := step.user.With("web")
		refuseMount("used", text.VolumeWritten, user, "used")
		s.refuse(&logv1.DeleteVolumeOp{Name: "used"}, codePrecondition, text.VolumeInUse, user, "used")
	}
	s.refuseField(restartWith("second", specWithVolumes("none")), codePrecondition, "spec.volumes[0]", text.SpecVolumeNotFound, "none")
}

func TestPlacedVMKeepsHoldsThatItsNewSpecDoesNotCover(t *testing.T) {
	for _, c := range []struct {
		host, from, to string
		kept           bool
	}{
		{"ant", "data", "data", false}, {"ant", "data:ro", "data:ro", false}, {"ant", "data:ro", "data", false},
		{"ant", "data", "data:ro", true}, {"ant", "data:ro", "logs", true}, {"cat", "data", "logs", false},
	} {
		s := equippedScene(t)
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
		if c.kept {
			want = append(want, holdOf(c.from, true))
		}
		vm := s.accept(restartWith("web", next)).GetVm()
		wantList(t, vm.Volumes, want...)
		wantEqual(t, s.Volume(want[0].Volume).NodeId, vm.Placement.GetNodeId())
	}
}

func TestVolumesAddToTheNeedsOfAVM(t *testing.T) {
	s := equippedScene(t)
	s.addVolume("bound", 10, "bee")
	for _, name := range []string{"q1", "q2"} {
		s.accept(&logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 20, Format: formatRaw}})
	}
	n := schedule.Requirements{Resources: schedule.Resources{DiskMiB: 5}}
	wantEqual(t, s.addVolumeNeeds(&n, &logv1.VM{Spec: specWithVolumes("bound")}, false), 0)
	wantValues(t, n.Wants)
	wantEqual(t, s.addVolumeNeeds(&n, &logv1.VM{Spec: specWithVolumes("q1", "q2")}, false), 40)
	wantEqual(t, n.Resources, schedule.Resources{DiskMiB: 45})
	wantValues(t, n.Local, schedule.Local{Host: s.id("bee"), What: text.VolumeNamed.With("bound"), Where: "bee"})
	s.runVM("web", specWithVolumes("bound", "q1"))
}

func TestVolumeStatusFollowsReports(t *testing.T) {
	s := equippedScene(t)
	v := s.addVolume("data", 30, "bee")
	wantEqual(t, s.deltaOf("bee", s.index), nil) // a volume that never existed is not lost
	type report = logv1.VolumeReport
	type status = logv1.VolumeStatus
	step := func(r *report, want *status, events ...event) {
		t.Helper()
		r.Uid = v.Uid
		s.reportVolumes("bee", r)
		wantProto(t, s.Volume("data").Status, want)
		s.wantEvents(events...)
	}
	failure := func(why string) event { return event{"VolumeFailed", "", "bee", text.VolumeNote.With("data", why)} }
	step(&report{Absent: true, Error: "full"}, &status{Phase: volumeFailed, Message: "full"}, failure("full"))
	step(&report{Absent: true, Error: "I/O"}, &status{Phase: volumeFailed, Message: "I/O"})
	step(&report{SizeMib: 29}, &status{Phase: volumeReady, SizeMib: 29, Message: text.VolumeGrowsLater.With(29)},
		event{"VolumeProvisioned", "", "bee", text.VolumeNamed.With("data")})
	createdAt := s.index
	step(&report{SizeMib: 29, Error: "full"}, &status{Phase: volumeFailed, SizeMib: 29, Message: "full"}, failure("full"))
	step(&report{SizeMib: 30}, &status{Phase: volumeReady, SizeMib: 30})
	step(&report{Absent: true, Error: "gone"}, &status{Phase: volumeLost, Message: "gone"}, failure("gone"))
	wantEqual(t, s.VolumeRevision(s.id("bee")), createdAt)
	step(&report{SizeMib: 31}, &status{Phase: volumeReady, SizeMib: 31},
		event{"VolumeGrown", "", "bee", text.VolumeFoundLarger.With("data", 31, 30)})
	wantEqual(t, s.VolumeRevision(s.id("bee")), s.index)
	s.reportVolumes("bee")
	s.wantEvents(event{"VolumeLost", "", "bee", text.VolumeNote.With("data", text.HostLacksIt.With("bee"))})
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	step(&report{SizeMib: 40, Error: "busy"}, &status{Phase: volumeDeleting, SizeMib: 40, Message: "busy"})
	step(&report{SizeMib: 40}, &status{Phase: volumeDeleting, SizeMib: 40, Message: text.HostIsDeletingIt.With("bee")})
}

func TestVolumeWithShrunkOrOutdatedFileIsLost(t *testing.T) {
	for fault, phase := range map[logv1.FileFault]logv1.VolumePhase{
		logv1.FileFault_FILE_FAULT_SHRUNK:   volumeLost,
		logv1.FileFault_FILE_FAULT_OUTDATED: volumeLost,
		logv1.FileFault_FILE_FAULT_FULL:     volumeFailed,
	} {
		t.Run(fault.String(), func(t *testing.T) {
			s := equippedScene(t)
			uid := s.addVolume("data", 30, "bee").Uid
			healthy := &logv1.VolumeReport{Uid: uid, SizeMib: 30}
			s.reportVolumes("bee", healthy)

			s.reportVolumes("bee", &logv1.VolumeReport{Uid: uid, Error: "why", Fault: fault})
			wantProto(t, s.Volume("data").Status, &logv1.VolumeStatus{Phase: phase, Message: "why", Fault: fault})
			s.wantEvents(event{"VolumeFailed", "", "bee", text.VolumeNote.With("data", "why")})

			s.reportVolumes("bee", healthy)
			wantProto(t, s.Volume("data").Status, &logv1.VolumeStatus{Phase: volumeReady, SizeMib: 30})
		})
	}
}

func TestInventoryIsComparedWithTheState(t *testing.T) {
	s := equippedScene(t)
	var reports []*logv1.VolumeReport
	for _, name := range []string{"same", "changed", "gone1", "gone2"} {
		reports = append(reports, &logv1.VolumeReport{Uid: s.addVolume(name, 30, "bee").Uid, SizeMib: 30})
	}
	s.reportInventory("bee", 40)
	reports[1].Error = "I/O"
	foreign := &logv1.VolumeReport{Uid: s.addVolume("foreign", 5, "ant").Uid}
	unknown := &logv1.VolumeReport{Uid: "3-4"}
	inventory := &logv1.VolumeInventory{Revision: 77, Sequence: 40, Volumes: []*logv1.VolumeReport{reports[0], reports[1], foreign, unknown, {Uid: "3-5", Absent: true}}}
	wantEqual(t, s.UnrecordedVolumes(s.id("bee"), inventory), nil)
	inventory.Sequence++
	wantEqual(t, s.UnrecordedVolumes(s.id("bee"), nil), nil)
	wantEqual(t, s.UnrecordedVolumes(FirstID, inventory), nil)
	wantProto(t, s.UnrecordedVolumes(s.id("bee"), inventory), &logv1.InventoryDelta{
		Revision: 77, Sequence: 41, Changed: reports[1:2], Gone: []string{reports[2].Uid, reports[3].Uid}, Orphans: []*logv1.VolumeReport{foreign, unknown},
	})
}

func TestOrphansAreReplacedAndLimited(t *testing.T) {
	s := equippedScene(t)
	var all []*logv1.VolumeReport
	for i := range record.CurrentLimits().Orphans + 1 {
		all = append(all, &logv1.VolumeReport{Uid: fmt.Sprint("3-", i)})
	}
	for _, list := range [][]*logv1.VolumeReport{all[:1], all[1:2], nil, all} {
		s.reportVolumes("ant", list...)
		wantList(t, s.node("ant").Host.OrphanVolumes, list[:min(len(list), record.CurrentLimits().Orphans)]...)
	}
	known := &logv1.VolumeReport{Uid: s.addVolume("data", 5, "bee").Uid}
	s.reportVolumes("ant", append(all, known, known)...)
	wantList(t, s.node("ant").Host.OrphanVolumes[record.CurrentLimits().Orphans:], known)
}

// The state may change between the proposal of a delta and its entry.
func TestOutdatedInventoryDeltaIsIgnored(t *testing.T) {
	s := equippedScene(t)
	data := s.addVolume("data", 30, "bee")
	s.reportInventory("bee", 40)
	uncreated := s.addVolume("unmade", 20, "bee")
	broken := []*logv1.VolumeReport{{Uid: "3-4"}, {Uid: data.Uid, Error: "I/O"}}
	s.ignoreDelta("bee", &logv1.InventoryDelta{Revision: s.index, Sequence: 40, Changed: broken})
	s.ignoreDelta("ant", &logv1.InventoryDelta{Revision: s.index, Changed: broken, Gone: []string{data.Uid}})
	s.ignoreDelta("bee", &logv1.InventoryDelta{Revision: s.index, Changed: []*logv1.VolumeReport{{Uid: data.Uid, SizeMib: 30}}, Gone: []string{"3-4", uncreated.Uid}})
	s.accept(&logv1.DeleteVolumeOp{Name: "data"})
	s.ignoreDelta("bee", &logv1.InventoryDelta{Revision: s.index - 1, Gone: []string{data.Uid}})
}

func TestLostHostLosesItsVolumes(t *testing.T) {
	s := equippedScene(t)
	other := s.addVolume("other", 10, "bee")
	s.addVolume("old", 20, "ant")
	s.accept(&logv1.DeleteVolumeOp{Name: "old"})
	s.addVolume("data", 30, "ant")
	s.fence("ant", epochFenced, epochFencedLong)
	s.loseHost("ant")
	why := text.HostLostPermanently.With("ant-lost")
	s.wantEvent("VolumeLost", "", "ant-lost", text.VolumeNote.With("data", why))
	wantProto(t, s.Volume("data").Status, &logv1.VolumeStatus{Phase: volumeLost, Message: why})
	wantList(t, listOf(s.Volumes), s.Volume("data"), other)
}

func TestUploadedVolumeRequiresValidSpecOfItsVM(t *testing.T) {
	s := equippedScene(t)
	for field, spec := range map[string]*blixardv1.VMSpec{
		"spec.interfaces[0].ports[0].host_port": imageSpec(defaultInterface(1 << 16)),
		"spec.boot.disks[0].size_bytes":         specWithDisks(&blixardv1.Disk{Name: "root", SizeBytes: 1<<64 - 60000<<20}), // the sum with the volume is 0
	} {
		s.refuseInvalid(&logv1.CreateVolumeOp{Name: "data", Spec: &logv1.VolumeSpec{SizeMib: 60000}, Written: true, Beside: spec}, field)
	}
}

// setFreeDisk changes the capacity of a host. A negative value overcommits it.
func (s *scene) setFreeDisk(host string, mib int) {
	s.changeFacts(host, fields{"Capacity.DiskMib": s.reservedMiB(host) + uint64(mib)})
}

// awaitDisk fills the disk of a host, and creates a VM that waits for space there. The result
// checks that the last entry has placed the VM.
func (s *scene) awaitDisk(host string) (wantPlaced func()) {
	s.setFreeDisk(host, 0)
	vm := s.accept(createCmd(fmt.Sprint("waiter", s.index), onHost(host, specWithDisks(&blixardv1.Disk{Name: "d", SizeBytes: 1 << 20})))).GetVm()
	return func() {
		s.t.Helper()
		wantFields(s.t, s.VM(vm.Name), fields{"Placement.Incarnation.Index": s.index})
	}
}
