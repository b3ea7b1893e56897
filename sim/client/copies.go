package client

import (
	"fmt"
	"math/rand/v2"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Some clients run VMs whose disks and volumes have copies on other hosts. As with explorers, all checkers except
// that of histories apply.

// copiedPrefix starts the names of their VMs.
const copiedPrefix = "ha-"

// useCopies begins the next operation of such a client.
func (c *client) useCopies() {
	r := c.choice
	if chance.Occurs(r, c.workload.Maintenance) {
		if op := c.drawRepairOp(); op != nil {
			c.beginCommand(NewOperation(op).Command)
			return
		}
	}

	name := fmt.Sprint(copiedPrefix, r.IntN(3))
	vm := c.w.Newest.VMs[name]
	var op proto.Message
	switch n := r.IntN(48); {
	case n < 10:
		op = c.drawVolumeOp()
	case vm == nil:
		op = &logv1.CreateVMOp{Name: name, Spec: c.drawCopiedSpec(chance.Pick(r, copiedKinds...))}
	case n < 11:
		op = &logv1.DeleteVMOp{Name: name, Volumes: r.IntN(2) == 0}
	case n < 15:
		op = c.drawCopiesUpdate(vm)
	case n < 16, n > 36 && vmspec.NixBuilt(vm.Spec):
		spec := c.drawCopiedSpec(vm.Spec)
		inheritDisks(spec, vm.WrittenSpec)
		op = &logv1.UpdateVMOp{Name: name, Spec: spec, Restart: r.IntN(2) == 0}
	case n < 17:
		op = chance.Pick[proto.Message](r,
			&logv1.RollbackVMOp{Name: name, Restart: r.IntN(2) == 0},
			&logv1.CancelMigrationOp{Name: name}, &logv1.PauseOp{Name: name, Paused: !vm.Paused})
	case n < 23 && !vm.Deallocated:
		op = &logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000}
	case n < 26:
		op = &logv1.MigrateVMOp{Name: name, Offline: true}
	case n < 31:
		run := n > 26 && (n > 29 || len(vm.WrittenSpec.GetVolumes()) == 0) // another VM may then use the volume
		op = &logv1.PowerOp{Name: name, Run: run, Restart: run}
	case n >= 40:
		op = c.drawSnapshotOp(name)
	default:
		power := &logv1.PowerOp{Name: name, Run: true}
		if n < 35 {
			power.NewDisks = c.missingDisks(vm)
		}
		op = power
	}
	c.beginCommand(NewOperation(op).Command)
}

// drawCopiesUpdate draws another number of copies. A VM with a single copy of only its own disks may get on_host_loss replace with it.
func (c *client) drawCopiesUpdate(vm *logv1.VM) *logv1.UpdateVMOp {
	r := c.choice
	spec := &blixardv1.VMSpec{Copies: c.drawCopies()}
	op := &logv1.UpdateVMOp{Name: vm.Name, Merge: true, Fields: []string{"copies"}, Spec: spec, Restart: r.IntN(2) == 0}

	switch {
	case record.AllowsNewDisks(vm):
		op.Fields = append(op.Fields, "on_host_loss")
	case len(vm.Spec.Volumes) == 0 && r.IntN(3) == 0:
		op.Fields = append(op.Fields, "on_host_loss")
		spec.Copies = 1
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	}
	return op
}

func (c *client) drawCopies() uint32 { return chance.Pick[uint32](c.choice, 0, 1, 2, 2, 2, 3, 3) }

func (c *client) drawCopiedVolume() string { return fmt.Sprint("shared-", c.choice.IntN(2)) }

// drawSnapshotOp draws an operation on the snapshot of a VM. A clone takes the name of another VM of these clients.
func (c *client) drawSnapshotOp(vm string) proto.Message {
	r := c.choice
	name := "of-" + vm
	p := c.w.Newest.Snapshots[name]
	n := r.IntN(8)
	switch {
	case p == nil:
		return &logv1.CreateSnapshotOp{Name: name, Vm: vm}
	case n < 1:
		return &logv1.DeleteSnapshotOp{Name: name}
	case n < 3:
		return &logv1.CloneSnapshotOp{Name: name, Vm: fmt.Sprint(copiedPrefix, r.IntN(4)), Memory: r.IntN(2) == 0}
	case p.NodeId != c.w.Newest.VMs[vm].Placement.GetNodeId():
		return &logv1.DeleteSnapshotOp{Name: name}
	}
	return &logv1.RestoreSnapshotOp{Name: name}
}

// drawVolumeOp draws an operation on a volume, which may hold the disk of a VM.
func (c *client) drawVolumeOp() proto.Message {
	r := c.choice
	name := c.drawCopiedVolume()
	if volumes := world.SortedValues(c.w.Newest.Volumes); len(volumes) > 0 && r.IntN(3) == 0 {
		if v := chance.Pick(r, volumes...); v.Owner != "" && strings.HasPrefix(v.Name, copiedPrefix) {
			name = v.Name
		}
	}
	v := c.w.Newest.Volumes[name]
	n := r.IntN(10)
	switch {
	case v == nil:
		return &logv1.CreateVolumeOp{Name: name, Spec: &logv1.VolumeSpec{SizeMib: 1024, Copies: c.drawCopies()}, Written: n == 0}
	case n < 1:
		return &logv1.DeleteVolumeOp{Name: name}
	case n < 3:
		return &logv1.GrowVolumeOp{Name: name, SizeMib: min(2*v.Spec.SizeMib, 8192)}
	case n < 7 && len(v.Copies) > 0:
		return &logv1.RecoverVolumeOp{Name: name, From: c.w.Newest.Nodes[chance.Pick(r, v.Copies...).NodeId].GetName()}
	}
	return &logv1.SetCopiesOp{Name: name, Copies: c.drawCopies()}
}

// copiedKinds has a spec of each kind of VM. nil is an image.
var copiedKinds = []*blixardv1.VMSpec{
	nil, nil, nil, nil, {Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}}, {Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}},
}

// drawCopiedSpec draws a spec of the same kind as like. An image has own disks, a volume, or both.
func (c *client) drawCopiedSpec(like *blixardv1.VMSpec) *blixardv1.VMSpec {
	r := c.choice
	image := &blixardv1.BootImage{Kernel: File(FileName(0))}
	s := &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Boot{Boot: image}, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU,
		MemoryBytes: 256 * blixardv1.MiB, StopGrace: blixardv1.Milliseconds(2000), Copies: c.drawCopies(),
	}
	if r.IntN(4) == 0 {
		s.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	if vmspec.NixBuilt(like) {
		drawCopiedNix(r, s, like.GetFlake() != nil)
		return s
	}
	if r.IntN(3) == 0 {
		s.Volumes = []*blixardv1.VolumeMount{{Volume: c.drawCopiedVolume(), ReadOnly: r.IntN(4) == 0}}
	}
	for _, vm := range world.SortedValues(c.w.Newest.VMs) {
		if list := vm.WrittenSpec.GetVolumes(); vm.Deallocated && strings.HasPrefix(vm.Name, copiedPrefix) && len(list) > 0 && r.IntN(4) > 0 {
			s.Volumes = []*blixardv1.VolumeMount{{Volume: list[0].Volume, ReadOnly: r.IntN(3) == 0}}
		}
	}
	if len(s.Volumes) > 0 && s.Copies <= 1 && r.IntN(2) == 0 { // such a VM gets its copies from the volume
		s.Shares = []*blixardv1.Share{{Tag: "data", Source: fmt.Sprint("/srv/", r.IntN(3))}}
	}
	if len(s.Volumes) == 0 || r.IntN(2) == 0 {
		image.Disks = []*blixardv1.Disk{{Name: "data", Source: File(FileName(0))}, {Name: "more", SizeBytes: 64 * blixardv1.MiB}}[:chance.Pick(r, 1, 1, 2)]
	}
	return s
}

// drawCopiedNix makes s a NixOS VM or a flake with one or two volumes, so that updates add and drop one.
func drawCopiedNix(r *rand.Rand, s *blixardv1.VMSpec, isFlake bool) {
	version := r.IntN(3)
	nixos := &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{{Source: &blixardv1.NixosModule_Inline{Inline: fmt.Sprintf("{ a = %d; }", version)}}}}
	config := &blixardv1.MicrovmConfig{Hypervisor: s.Hypervisor, Vcpus: 1, MemoryBytes: s.MemoryBytes}
	for _, image := range []string{"a.img", "b.img"}[:1+r.IntN(2)] {
		nixos.Disks = append(nixos.Disks, &blixardv1.NixosDisk{Path: image, SizeBytes: 64 * blixardv1.MiB})
		config.Volumes = append(config.Volumes, &blixardv1.MicrovmVolume{Image: image, SizeBytes: 64 * blixardv1.MiB})
		config.DiskBytes += 64 * blixardv1.MiB
	}
	s.Source = (&blixardv1.VMSpec_Nixos{Nixos: nixos})
	if isFlake {
		s.Source = &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{From: &blixardv1.Flake_Ref{Ref: fmt.Sprint("github:me/infra/", version)}, Config: config}}
	}
}
