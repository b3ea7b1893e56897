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
func (c *client) useCopies() { c.beginCommand(commandOf(c.drawCopiesOp())) }

func (c *client) drawCopiesOp() proto.Message {
	r := c.choice
	if chance.Occurs(r, c.workload.Maintenance) {
		if op := c.drawRepairOp(); op != nil {
			return op
		}
	}

	name := fmt.Sprint(copiedPrefix, r.IntN(3))
	vm := c.w.Newest.VMs[name]
	draw := r.IntN(48)
	switch {
	case draw < 10:
		return c.drawVolumeOp()
	case vm == nil:
		return &logv1.CreateVMOp{Name: name, Spec: c.drawCopiedSpec(chance.Pick(r, copiedKinds...))}
	case draw < 11:
		return &logv1.DeleteVMOp{Name: name, Volumes: r.IntN(2) == 0}
	case draw < 15:
		return c.drawCopyCountUpdate(vm)
	case draw < 16:
		return c.drawSpecUpdate(vm)
	case draw < 17:
		return chance.Pick[proto.Message](r,
			&logv1.RollbackVMOp{Name: name, Restart: r.IntN(2) == 0},
			&logv1.CancelMigrationOp{Name: name},
			&logv1.PauseOp{Name: name, Paused: !vm.Paused},
		)

	case draw < 23 && !vm.Deallocated:
		return &logv1.MigrateVMOp{Name: name, TimeoutMs: 60_000}
	case draw < 26:
		return &logv1.MigrateVMOp{Name: name, Offline: true}

	case draw < 27:
		return &logv1.PowerOp{Name: name, Run: false}
	case draw < 30 && len(vm.WrittenSpec.GetVolumes()) > 0: // another VM may then use the volume
		return &logv1.PowerOp{Name: name, Run: false}
	case draw < 31:
		return &logv1.PowerOp{Name: name, Run: true, Restart: true}
	case draw < 35:
		return &logv1.PowerOp{Name: name, Run: true, NewDisks: c.missingDisks(vm)}

	case draw >= 37 && vmspec.NixBuilt(vm.Spec): // these VMs get more updates
		return c.drawSpecUpdate(vm)
	case draw < 40:
		return &logv1.PowerOp{Name: name, Run: true}
	}
	return c.drawSnapshotOp(name)
}

// drawSpecUpdate draws an update that replaces the whole spec of a VM.
func (c *client) drawSpecUpdate(vm *logv1.VM) *logv1.UpdateVMOp {
	spec := c.drawCopiedSpec(vm.Spec)
	inheritDisks(spec, vm.WrittenSpec)
	return &logv1.UpdateVMOp{Name: vm.Name, Spec: spec, Restart: c.choice.IntN(2) == 0}
}

// drawCopyCountUpdate draws another number of copies. Some updates also ask for on_host_loss replace, which a persistent disk forbids.
func (c *client) drawCopyCountUpdate(vm *logv1.VM) *logv1.UpdateVMOp {
	r := c.choice
	spec := &blixardv1.VMSpec{Copies: c.drawCopyCount()}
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

func (c *client) drawCopyCount() uint32 { return chance.Pick[uint32](c.choice, 0, 1, 2, 2, 2, 3, 3) }

func (c *client) drawCopiedVolume() string { return fmt.Sprint("shared-", c.choice.IntN(2)) }

// drawSnapshotOp draws an operation on the snapshot of a VM. A clone takes the name of another VM of these clients.
func (c *client) drawSnapshotOp(vm string) proto.Message {
	r := c.choice
	name := "of-" + vm
	snapshot := c.w.Newest.Snapshots[name]
	draw := r.IntN(8)

	switch {
	case snapshot == nil:
		return &logv1.CreateSnapshotOp{Name: name, Vm: vm}
	case draw < 1:
		return &logv1.DeleteSnapshotOp{Name: name}
	case draw < 3:
		return &logv1.CloneSnapshotOp{Name: name, Vm: fmt.Sprint(copiedPrefix, r.IntN(4)), Memory: r.IntN(2) == 0}
	case snapshot.NodeId != c.w.Newest.VMs[vm].Placement.GetNodeId():
		return &logv1.DeleteSnapshotOp{Name: name}
	}
	return &logv1.RestoreSnapshotOp{Name: name}
}

// drawVolumeOp draws an operation on a volume, which may hold the disk of a VM.
func (c *client) drawVolumeOp() proto.Message {
	r := c.choice
	name := c.drawCopiedVolume()
	if volumes := world.SortedValues(c.w.Newest.Volumes); len(volumes) > 0 && r.IntN(3) == 0 {
		other := chance.Pick(r, volumes...)
		if other.Owner != "" && strings.HasPrefix(other.Name, copiedPrefix) {
			name = other.Name
		}
	}

	volume := c.w.Newest.Volumes[name]
	draw := r.IntN(10)
	switch {
	case volume == nil:
		spec := &logv1.VolumeSpec{SizeMib: 1024, CopyCount: c.drawCopyCount()}
		return &logv1.CreateVolumeOp{Name: name, Spec: spec, Written: draw == 0}
	case draw < 1:
		return &logv1.DeleteVolumeOp{Name: name}
	case draw < 3:
		return &logv1.GrowVolumeOp{Name: name, SizeMib: min(2*volume.Spec.SizeMib, 8192)}
	case draw < 7 && len(volume.Copies) > 0:
		from := chance.Pick(r, volume.Copies...).NodeId
		return &logv1.RecoverVolumeOp{Name: name, From: c.w.Newest.Nodes[from].GetName()}
	}
	return &logv1.SetCopyCountOp{Name: name, CopyCount: c.drawCopyCount()}
}

// copiedKinds has a spec of each kind of VM. nil is an image.
var copiedKinds = []*blixardv1.VMSpec{
	nil, nil, nil, nil,
	{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}},
	{Source: &blixardv1.VMSpec_Flake{Flake: &blixardv1.Flake{}}},
}

// drawCopiedSpec draws a spec of the same kind as like. An image has own disks, a volume, or both.
func (c *client) drawCopiedSpec(like *blixardv1.VMSpec) *blixardv1.VMSpec {
	r := c.choice
	image := &blixardv1.BootImage{Kernel: File(FileName(0))}
	spec := &blixardv1.VMSpec{
		Source:      &blixardv1.VMSpec_Boot{Boot: image},
		Hypervisor:  blixardv1.Hypervisor_HYPERVISOR_QEMU,
		MemoryBytes: 256 * blixardv1.MiB,
		StopGrace:   blixardv1.Milliseconds(2000),
		Copies:      c.drawCopyCount(),
	}
	if r.IntN(4) == 0 {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	if vmspec.NixBuilt(like) {
		drawCopiedNix(r, spec, like.GetFlake() != nil)
		drawCopiedShare(r, spec)
		return spec
	}

	spec.Volumes = c.drawCopiedMounts()
	hasVolume := len(spec.Volumes) > 0
	if hasVolume && spec.Copies <= 1 && r.IntN(2) == 0 { // such a VM gets its copies from the volume
		spec.Shares = []*blixardv1.Share{{Tag: "data", Source: fmt.Sprint("/srv/", r.IntN(3))}}
	} else {
		drawCopiedShare(r, spec)
	}

	if !hasVolume || r.IntN(2) == 0 {
		disks := []*blixardv1.Disk{
			{Name: "data", Source: File(FileName(0))},
			{Name: "more", SizeBytes: 64 * blixardv1.MiB},
		}
		image.Disks = disks[:chance.Pick(r, 1, 1, 2)]
	}
	return spec
}

// drawCopiedShare gives some specs a share. All hosts declare /srv/0, most /srv/1, and none /srv/2, which so prevents copies.
func drawCopiedShare(r *rand.Rand, spec *blixardv1.VMSpec) {
	if r.IntN(3) > 0 {
		return
	}

	source := fmt.Sprint("/srv/", chance.Pick(r, 0, 0, 1, 1, 1, 2))
	isReadOnly := r.IntN(2) == 0
	switch {
	case spec.GetFlake() != nil:
		config := spec.GetFlake().Config
		config.Mounts = append(config.Mounts, &blixardv1.MicrovmMount{Source: source, MountPoint: "/data", ReadOnly: isReadOnly})
	case spec.GetNixos() != nil:
		spec.Shares = []*blixardv1.Share{{Tag: "data", Source: source, MountPoint: "/data", ReadOnly: isReadOnly}}
	default:
		spec.Shares = []*blixardv1.Share{{Tag: "data", Source: source, ReadOnly: isReadOnly}}
	}
}

// drawCopiedMounts draws at most one volume, preferably that of a deallocated VM.
func (c *client) drawCopiedMounts() (mounts []*blixardv1.VolumeMount) {
	r := c.choice
	if r.IntN(3) == 0 {
		mounts = []*blixardv1.VolumeMount{{Volume: c.drawCopiedVolume(), ReadOnly: r.IntN(4) == 0}}
	}

	for _, vm := range world.SortedValues(c.w.Newest.VMs) {
		if !vm.Deallocated || !strings.HasPrefix(vm.Name, copiedPrefix) {
			continue
		}
		released := vm.WrittenSpec.GetVolumes()
		if len(released) > 0 && r.IntN(4) > 0 {
			mounts = []*blixardv1.VolumeMount{{Volume: released[0].Volume, ReadOnly: r.IntN(3) == 0}}
		}
	}
	return mounts
}

// drawCopiedNix makes spec a NixOS VM or a flake with one or two volumes, so that updates add and drop one.
// The second one may be a scratch volume, so updates and rollbacks also try to change its kind.
func drawCopiedNix(r *rand.Rand, spec *blixardv1.VMSpec, isFlake bool) {
	const diskBytes = 64 * blixardv1.MiB
	version := r.IntN(3)
	images := []string{"a.img", "b.img"}[:1+r.IntN(2)]
	if len(images) > 1 && r.IntN(3) == 0 {
		spec.ScratchVolumes = images[1:]
	}
	if version > 0 {
		spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
	}

	if !isFlake {
		nixos := &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{versionModule(version)}}
		for _, image := range images {
			nixos.Disks = append(nixos.Disks, &blixardv1.NixosDisk{Path: image, SizeBytes: diskBytes})
		}
		spec.Source = &blixardv1.VMSpec_Nixos{Nixos: nixos}
		return
	}

	config := &blixardv1.MicrovmConfig{Hypervisor: spec.Hypervisor, Vcpus: 1, MemoryBytes: spec.MemoryBytes}
	for _, image := range images {
		config.Volumes = append(config.Volumes, &blixardv1.MicrovmVolume{Image: image, SizeBytes: diskBytes})
		config.DiskBytes += diskBytes
	}
	spec.Source = flakeOfVersion(version, config)
}
