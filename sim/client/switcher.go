package client

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// Switchers run flakes that share the store of their host, and ask for switches without waiting for a standby. Their
// VMs count as those of tenants: one has no data, one has a disk with copies, and one stays on its host.

const switcherVMs = 3

// switchableFlake returns a version of a switcher's VM. Version 0 has another kernel than the others.
func switchableFlake(number, version int) *blixardv1.VMSpec {
	const diskBytes = 64 * blixardv1.MiB
	config := &blixardv1.MicrovmConfig{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Vcpus: 1, MemoryBytes: 128 * blixardv1.MiB}
	flake := world.NewFlake(fmt.Sprint("switch", number, "/", version), config)
	world.AllowSwitches(flake, fmt.Sprint("linux-", min(version, 1)))
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Flake{Flake: flake}, StopGrace: blixardv1.Milliseconds(2000)}

	if number == 0 {
		spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
		spec.Service = "switched"
		return spec
	}
	config.DiskBytes = diskBytes
	config.Volumes = []*blixardv1.MicrovmVolume{{Image: "a.img", SizeBytes: diskBytes}}
	spec.Copies = uint32(number)
	return spec
}

// useSwitches begins the next operation of a switcher.
func (c *client) useSwitches() { c.beginCommand(commandOf(c.drawSwitcherOp())) }

func (c *client) drawSwitcherOp() proto.Message {
	r := c.choice
	number := r.IntN(switcherVMs)
	name := fmt.Sprint(tenantPrefix, "switch-", number)
	vm := c.w.Newest.VMs[name]
	if vm == nil {
		return &logv1.CreateVMOp{Name: name, Spec: switchableFlake(number, 1)}
	}

	update := &logv1.UpdateVMOp{Name: name, Spec: switchableFlake(number, r.IntN(8)), Restart: true, Switch: true}
	hasBooted := vm.Status.GetBoot().GetState() == logv1.BootState_BOOT_STATE_BOOTED
	switch {
	case vm.Paused:
		return &logv1.PauseOp{Name: name}
	case hasBooted && vm.Status.SpecGeneration == vm.SpecGeneration:
		return update
	case r.IntN(5) > 0: // a build and a switch need some time
		return &logv1.PowerOp{Name: name, Run: true, NewDisks: c.missingDisks(vm)}
	}

	return chance.Pick[proto.Message](r,
		update,
		&logv1.UpdateVMOp{Name: name, Spec: switchableFlake(number, 1+r.IntN(7))},
		&logv1.UpdateVMOp{Name: name, Merge: true, Restart: true, Switch: true},
		&logv1.RollbackVMOp{Name: name, Restart: true},
		&logv1.PowerOp{Name: name, Run: true, Restart: true},
		&logv1.PauseOp{Name: name, Paused: true},
		&logv1.MigrateVMOp{Name: name, Offline: true},
		&logv1.CreateSnapshotOp{Name: SnapshotName(name), Vm: name},
		&logv1.RestoreSnapshotOp{Name: SnapshotName(name)},
		&logv1.DeleteSnapshotOp{Name: SnapshotName(name)},
	)
}
