package cluster

import (
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// newClusterWithVolumes returns a cluster of three hosts, in which the VM web runs with ready
// volumes.
func newClusterWithVolumes(t *testing.T, volumes ...string) (d *driver, from *logv1.Node) {
	t.Helper()
	d = newStorageCluster()
	for _, v := range volumes {
		name, _, _ := strings.Cut(v, ":")
		wantAccepted(t, d.requestVolume(name, 100, ""))
	}
	wantAccepted(t, d.createWithVolumes("web", volumes...))
	from = d.Node(d.VM("web").Placement.NodeId)
	d.reportInventory(from.Id, 1)
	d.reportRunning("web")
	return d, from
}

func (d *driver) diskOf(node uint64) uint64 { return d.Node(node).Host.GetAllocated().GetDiskMib() }

// advanceToSwitch takes the migration of web through its switch.
func (d *driver) advanceToSwitch(t *testing.T) {
	t.Helper()
	d.reportStep(d.VM("web"), false, listening)
	d.reportStep(d.VM("web"), true, handed)
	d.reportStep(d.VM("web"), false, loaded)
	vm := d.VM("web")
	d.sendSwitch(vm, vm.Migration.Id, d.term)
	if vm = d.VM("web"); vm.Migration.State != switched {
		t.Fatalf("not switched: %v", vm.Migration)
	}
}

// A volume changes its host at the switch. The source keeps its copy until the target confirms the
// volume, and reserves the space until the copy is gone.
func TestVolumeMovesWithVM(t *testing.T) {
	d, from := newClusterWithVolumes(t, "data")
	uid := d.Volume("data").Uid
	wantAccepted(t, d.requestMigration("web", ""))
	to := d.VM("web").Migration.Other.NodeId
	if d.diskOf(from.Id) != 100 || d.diskOf(to) != 100 {
		t.Fatalf("its room is %d MiB here and %d there", d.diskOf(from.Id), d.diskOf(to))
	}
	wantRefused(t, d.growTo("data", 200), "is moving to another host")
	if _, list := d.VolumeOrders(to); len(list) != 1 || !list[0].Arriving || list[0].Copy != d.VM("web").Migration.Id || list[0].Remove {
		t.Fatalf("the target is told %v", list)
	}
	if _, list := d.VolumeOrders(from.Id); len(list) != 1 || list[0].Arriving || list[0].Remove {
		t.Fatalf("the source is told %v", list)
	}
	d.reportInventory(to, 2)
	if v := d.Volume("data"); v.NodeId != from.Id || len(d.Node(to).Host.OrphanVolumes) > 0 {
		t.Fatalf("%v; orphans %v", v, d.Node(to).Host.OrphanVolumes)
	}

	// The migration is cancelled.
	wantAccepted(t, d.requestCancel("web", false))
	d.removedFrom(d.VM("web"))
	_, list := d.VolumeOrders(to)
	if len(list) != 1 || !list[0].Arriving || !list[0].Remove || d.diskOf(to) != 100 {
		t.Fatalf("the target is told %v, and its room is %d MiB", list, d.diskOf(to))
	}
	if r := d.requestMigration("web", d.Node(to).Name); !strings.Contains(r.GetError().GetMessage(), "has not yet deleted its old copy") {
		t.Fatalf("it goes again where something of it is: %v", r.Error)
	}
	early := d.Volume("data").Copies[0].OrderRevision - 1
	d.sendInventory(to, &logv1.VolumeInventory{Revision: early, Sequence: 3}) // an inventory from before the removal order
	if d.diskOf(to) != 100 {
		t.Fatal("what was said before it was ordered counts")
	}
	d.reportInventory(to, 4)
	if v := d.Volume("data"); len(v.Copies) > 0 || d.diskOf(to) != 0 || d.diskOf(from.Id) != 100 {
		t.Fatalf("%v; room %d and %d", v, d.diskOf(from.Id), d.diskOf(to))
	}

	wantAccepted(t, d.requestMigration("web", ""))
	to = d.VM("web").Migration.Other.NodeId
	d.advanceToSwitch(t)
	v := d.Volume("data")
	if v.NodeId != to || v.Copy != d.VM("web").Migration.Id || d.diskOf(from.Id) != 100 || d.diskOf(to) != 100 {
		t.Fatalf("%v; room %d and %d", v, d.diskOf(from.Id), d.diskOf(to))
	}
	if a := d.volumeConfigs(d.VM("web"), to); a[0].Volume.Arriving || a[0].Volume.Copy != v.Copy || !a[0].Volume.Made {
		t.Fatalf("the target is told %v", a)
	}
	// A stale inventory changes nothing, and the source's copy is not an orphan.
	d.sendInventory(to, &logv1.VolumeInventory{Revision: v.OrderRevision - 1, Sequence: 5})
	d.sendInventory(from.Id, &logv1.VolumeInventory{Revision: v.OrderRevision, Sequence: 5, Volumes: []*logv1.VolumeReport{{Uid: uid, Name: "data", Format: v.Spec.Format, SizeMib: 100}}})
	_, list = d.VolumeOrders(from.Id)
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_READY || len(v.Copies) != 1 || v.Copies[0].Removing || len(list) > 0 || len(d.Node(from.Id).Host.OrphanVolumes) > 0 {
		t.Fatalf("%v; the source is told %v", v, list)
	}
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: from.Name}}}), "still has VMs (1)")
	d.reportRunning("web")
	d.removedFrom(d.VM("web"))
	wantRefused(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_RemoveNode{RemoveNode: &logv1.RemoveNodeOp{Name: from.Name}}}), "has not yet deleted its old copies")
	d.reportInventory(to, 6)
	if _, list = d.VolumeOrders(from.Id); len(list) != 1 || !list[0].Remove || list[0].Arriving || list[0].Copy != 0 {
		t.Fatalf("the source is told %v", list)
	}
	d.reportInventory(from.Id, 6)
	if v := d.Volume("data"); len(v.Copies) > 0 || d.diskOf(from.Id) != 0 || d.diskOf(to) != 100 {
		t.Fatalf("%v; room %d and %d", v, d.diskOf(from.Id), d.diskOf(to))
	}
	wantAccepted(t, d.requestMigration("web", from.Name))
}

// If the target is lost before it confirms the volume, the source's copy stays until the volume is
// deleted.
func TestLostTargetKeepsSourceCopy(t *testing.T) {
	d, from := newClusterWithVolumes(t, "data")
	wantAccepted(t, d.requestMigration("web", ""))
	to := d.Node(d.VM("web").Migration.Other.NodeId)
	d.advanceToSwitch(t)
	d.removedFrom(d.VM("web"))
	n := copyNode(to)
	d.loseVolumes(&entry{index: d.Revision() + 1, cmd: &logv1.Command{}}, n)
	if v := d.Volume("data"); v.Status.Phase != logv1.VolumePhase_VOLUME_PHASE_LOST || len(v.Copies) != 1 || v.Copies[0].Removing {
		t.Fatal(v)
	}
	v := d.startVolumeDeletion(&entry{index: d.Revision() + 2, cmd: &logv1.Command{}}, d.Volume("data"))
	if v = d.Volume(v.Name); v == nil || !v.Copies[0].Removing {
		t.Fatalf("what %s has is forgotten: %v", from.Name, v)
	}
}

func TestUnmovableVolumePreventsMigration(t *testing.T) {
	d, _ := newClusterWithVolumes(t, "data:ro")
	wantRefused(t, d.requestMigration("web", ""), "read-only")
	d, _ = newClusterWithVolumes(t, "data")
	wantAccepted(t, d.growTo("data", 200))
	wantRefused(t, d.requestMigration("web", ""), "gets a new size")
	d, from := newClusterWithVolumes(t, "data")
	for _, id := range d.hostsByID() {
		if v := d.Volume("data"); id != from.Id {
			d.sendInventory(id, &logv1.VolumeInventory{Revision: 1, Sequence: 9, Volumes: []*logv1.VolumeReport{{Uid: v.Uid, Name: "data", SizeMib: 100}}})
		}
	}
	wantRefused(t, d.requestMigration("web", ""), "has an unknown volume")
	d, from = newClusterWithVolumes(t, "data")
	for i, id := range d.hostsByID() {
		if id != from.Id {
			wantAccepted(t, d.requestVolume("big"+string(rune('a'+i)), 950, d.Node(id).Name))
		}
	}
	wantRefused(t, d.requestMigration("web", ""), "of free disk space")
}

// A drain plans and starts a live migration for a VM with volumes. stop_local stops the VM only if
// it can't migrate.
func TestDrainMigratesVolume(t *testing.T) {
	d, from := newClusterWithVolumes(t, "data")
	said := d.DrainMoves(false, d.Node(from.Id))
	if len(said) != 1 || said[0].Step != logv1.DrainStep_DRAIN_STEP_NEXT || !strings.Contains(said[0].Message, "while running") {
		t.Fatalf("it says %v", said)
	}
	d.requestDrain(from.Name)
	if vm := d.VM("web"); vm.Migration.GetState() != preparing || vm.Placement.Held || d.Node(from.Id).Drain.Done {
		t.Fatalf("%v", vm)
	}
	// A failed migration is not repeated in the same drain.
	d.reportStep(d.VM("web"), false, broken)
	d.removedFrom(d.VM("web"))
	if vm := d.VM("web"); vm.Migration.GetState() != failed || vm.Placement.Leaving || !d.Node(from.Id).Drain.Done {
		t.Fatalf("%v; %v", vm, d.Node(from.Id).Drain)
	}
	wantAccepted(t, d.sendRequest(&logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: from.Name, StopLocal: true}}}))
	if vm := d.VM("web"); !vm.Placement.Held {
		t.Fatalf("it is not stopped: %v", vm)
	}
	d, from = newClusterWithVolumes(t, "data:ro")
	if said := d.DrainMoves(true, d.Node(from.Id)); said[0].Step != logv1.DrainStep_DRAIN_STEP_STOPPING || !strings.Contains(said[0].Message, "read-only") {
		t.Fatalf("it says %v", said)
	}
}
