package restore

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// group is some VMs and named volumes of a restore.
type group struct {
	vms     []*plannedVM
	volumes []*plannedVolume
}

// split divides a group into parts that share no volume. All data of a part must be on one host.
func (g *group) split() (parts []*group) {
	for _, vm := range g.vms {
		parts = append(parts, &group{vms: []*plannedVM{vm}})
	}

	for _, volume := range g.volumes {
		joined := &group{volumes: []*plannedVolume{volume}}
		var others []*group
		for _, part := range parts {
			if part.mounts(volume.op.Name) {
				joined.vms = append(joined.vms, part.vms...)
				joined.volumes = append(joined.volumes, part.volumes...)
			} else {
				others = append(others, part)
			}
		}
		parts = append(others, joined)
	}
	return parts
}

// mounts reports whether a VM of the group mounts a named volume.
func (g *group) mounts(volume string) bool {
	isThatVolume := func(mount *blixardv1.VolumeMount) bool { return mount.Volume == volume }
	return slices.ContainsFunc(g.vms, func(vm *plannedVM) bool { return slices.ContainsFunc(vm.op.Generation.Spec.Volumes, isThatVolume) })
}

// allVolumes returns the named volumes and the own disks.
func (g *group) allVolumes() []*plannedVolume {
	all := slices.Clone(g.volumes)
	for _, vm := range g.vms {
		all = append(all, vm.disks...)
	}
	return all
}

// stage creates a staged volume for each volume of the group. Without a host, the cluster chooses one that suits the spec beside.
func (g *group) stage(to target, host string, beside *blixardv1.VMSpec) error {
	volumes := g.allVolumes()
	op := &logv1.StageVolumesOp{Host: host, Beside: beside}
	for _, volume := range volumes {
		op.Volumes = append(op.Volumes, volume.staged())
	}

	resp, err := to.submit(&logv1.Command{Session: to.session, Op: &logv1.Command_StageVolumes{StageVolumes: op}})
	if err != nil {
		return err
	}
	items := resp.GetSession().GetItems()
	for i, item := range items[len(items)-len(volumes):] {
		volumes[i].op.StagedUid = item.Uid
	}
	return nil
}

// staged returns the request for the staged volume that receives the data.
func (v *plannedVolume) staged() *logv1.StagedVolume {
	return &logv1.StagedVolume{
		SizeMib: max(v.record.Spec.GetSizeMib(), v.saved.GetSizeMib()), // a volume grows only at the next start
		Format:  v.record.Spec.GetFormat(),
		Sparse:  v.record.OvercommitMilli != 0,
		Key:     v.key,
	}
}

// operations returns the operations that put the staged volumes in place. The first one makes all replacements at
// once. An entry can create only one VM, so each further new VM has an operation of its own.
func (g *group) operations() []*logv1.RestoreBackupOp {
	first := &logv1.RestoreBackupOp{}
	for _, volume := range g.volumes {
		first.Volumes = append(first.Volumes, proto.CloneOf(volume.op))
	}

	all := []*logv1.RestoreBackupOp{first}
	hasNewVM := false
	for _, vm := range g.vms {
		restored := proto.CloneOf(vm.op)
		for _, disk := range vm.disks {
			restored.Disks = append(restored.Disks, proto.CloneOf(disk.op))
		}

		isNew := vm.present == nil
		if isNew && hasNewVM {
			all = append(all, &logv1.RestoreBackupOp{Vms: []*logv1.RestoredVM{restored}})
		} else {
			first.Vms = append(first.Vms, restored)
		}
		hasNewVM = hasNewVM || isNew
	}
	return all
}

// affectedVMs returns the VMs of a state that must be stopped while the group is put in place, in the order of their starts.
func (g *group) affectedVMs(state *cluster.State) []*logv1.VM {
	return inStartOrder(state.VMsAffectedBy(g.operations()[0]))
}

// inStartOrder sorts VMs so that each follows its dependencies, and returns them.
func inStartOrder(vms []*logv1.VM) []*logv1.VM {
	slices.SortStableFunc(vms, func(a, b *logv1.VM) int { return cmp.Compare(startOrder(a), startOrder(b)) })
	return vms
}

// runningVMs returns those of affectedVMs that the restore stops, and starts again.
func (g *group) runningVMs(state *cluster.State) []*logv1.VM {
	return onlyRunning(g.affectedVMs(state))
}

func onlyRunning(vms []*logv1.VM) []*logv1.VM {
	return slices.DeleteFunc(slices.Clone(vms), func(vm *logv1.VM) bool { return !shouldRun(vm) })
}

// namesToStart returns the VMs that run after the restore: those that it has stopped, and the new ones that ran at their backups.
func (g *group) namesToStart(stopped []*logv1.VM) []string {
	vms := slices.DeleteFunc(slices.Clone(stopped), g.hasLostShare)
	for _, vm := range g.vms {
		if vm.present == nil && vm.starts {
			vms = append(vms, &logv1.VM{Name: vm.op.Name, Tags: vm.saved.Vm.Tags})
		}
	}

	// A VM does not wait for a dependency that is still stopped.
	return namesOfVMs(inStartOrder(vms))
}

func namesOfVMs(vms []*logv1.VM) (names []string) {
	for _, vm := range vms {
		names = append(names, vm.Name)
	}
	return names
}

func (p *plan) restoreCommand(op *logv1.RestoreBackupOp, session uint64) *logv1.Command {
	op.Temporary = p.req.Isolated
	return &logv1.Command{Session: session, Op: &logv1.Command_RestoreBackup{RestoreBackup: op}}
}

// startCommand starts a VM with the kernel that it has, because the current one may be the reason for the restore.
func startCommand(vm string) *logv1.Command {
	return &logv1.Command{Op: &logv1.Command_Power{Power: &logv1.PowerOp{Name: vm, Run: true, KeepKernel: true}}}
}
