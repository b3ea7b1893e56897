package restore

import (
	"context"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// A deploy may have given the work of a saved VM to another one. Suppose that the service db was renamed to postgres
// after the backup, or has joined a pod. The new VM then has the volume and the port of db, and would run the new version
// on the restored data, while db could not start. So the restore of a project displaces such a VM.
//
// A displaced VM is deleted if a deploy of the earlier source would delete it too, because it has no disk except its
// writable layer. Any other one is only stopped.

// displace finds the VMs that are in the way of a project's saved VMs, which have some names.
func (p *plan) displace(names []string) error {
	if p.project == nil || !p.isInPlace() {
		return nil
	}

	var saved []*plannedVM
	for _, name := range names {
		backup := p.backupOfResource(kindVM, name)
		if backup == nil {
			continue
		}
		vm, err := p.readVM(backup)
		if err != nil {
			return err
		}
		saved = append(saved, vm)
	}

	for present := range cluster.Find[*logv1.VM](p.state, "", index.OfProject(p.req.Name)) {
		isOneOff := rollout.RecordOf(present.Tags.GetAnnotations()).OneOff // has the spec of a service, but not its work
		if vmspec.DeployedProject(present) != "" && !present.Deleting && !isOneOff {
			p.displaceVM(present, saved)
		}
	}
	return nil
}

// displaceVM decides what happens to one VM of the project.
func (p *plan) displaceVM(present *logv1.VM, saved []*plannedVM) {
	own := slices.IndexFunc(saved, func(vm *plannedVM) bool { return vm.op.Name == present.Name })
	isRestored := own >= 0
	gained := present.Spec.Volumes
	if isRestored {
		gained = mountsBeyond(present.Spec, saved[own].saved.Vm.Spec)
	}

	rival := slices.IndexFunc(saved, func(vm *plannedVM) bool {
		spec := vm.saved.Vm.Spec
		switch {
		case vm.op.Name == present.Name:
			return !p.state.MayRestoreInto(present, spec, slices.ContainsFunc(vm.backup.Volumes, isWritableLayer))
		case sharesWrittenVolume(gained, spec.Volumes):
			return true
		case isRestored: // it gives up its ports with its spec
			return false
		}
		return hasTakenOver(present.Spec, spec)
	})

	switch {
	case rival < 0 && p.project.ProjectVms[present.Name] == "":
		p.note("The VM %s is newer than the backup or has opted out, and stays as it is.", present.Name)
	case rival < 0:
	case isRestored && !p.hasOwnData(present):
		p.deleted = append(p.deleted, present)
		p.note("The VM %s is deleted and created again, because it has changed too much since the backup.", present.Name)
	case isRestored: // the rehearsal shows whether the VM can be restored as it is
	case p.hasOwnData(present):
		p.retired = append(p.retired, present)
		p.note("The VM %s has taken the place of %s, and is stopped. It keeps its own disks.", present.Name, saved[rival].op.Name)
	default:
		p.deleted = append(p.deleted, present)
		p.note("The VM %s has taken the place of %s, and is deleted.", present.Name, saved[rival].op.Name)
	}
}

// hasOwnData reports whether a VM has an own disk other than the writable layer of a container image.
func (p *plan) hasOwnData(vm *logv1.VM) bool {
	return slices.ContainsFunc(p.state.OwnVolumes(vm), func(disk *logv1.ClusterVolume) bool {
		return disk.Disk != bootspec.WritableLayerDisk || !bootspec.HasPrograms(vm.Spec.GetBoot())
	})
}

// mountsBeyond returns the mounts of a spec whose volumes an earlier one lacks.
func mountsBeyond(spec, earlier *blixardv1.VMSpec) []*blixardv1.VolumeMount {
	return slices.DeleteFunc(slices.Clone(spec.Volumes), func(mount *blixardv1.VolumeMount) bool {
		return slices.ContainsFunc(earlier.Volumes, func(other *blixardv1.VolumeMount) bool { return other.Volume == mount.Volume })
	})
}

// sharesWrittenVolume reports whether two lists of mounts have a volume that one of them writes.
func sharesWrittenVolume(a, b []*blixardv1.VolumeMount) bool {
	for _, one := range a {
		for _, other := range b {
			isOnlyRead := one.ReadOnly && other.ReadOnly
			if one.Volume == other.Volume && !isOnlyRead {
				return true
			}
		}
	}
	return false
}

// hasTakenOver reports whether a VM has a service, a domain or a port of a saved one, without being a further replica of it.
func hasTakenOver(present, saved *blixardv1.VMSpec) bool {
	isSaved := func(service string) bool { return slices.Contains(vmspec.Services(saved), service) }
	if slices.ContainsFunc(vmspec.Services(present), isSaved) {
		return bootspec.IsPod(present) || bootspec.IsPod(saved)
	}
	return rollout.SharesDomainOrPort(present, saved)
}

func isWritableLayer(saved *logv1.SavedVolume) bool { return saved.Disk == bootspec.WritableLayerDisk }

// presentVM returns the VM with a name, unless the restore deletes it.
func (p *plan) presentVM(name string) *logv1.VM {
	if vm := p.state.VM(name); !slices.Contains(p.deleted, vm) {
		return vm
	}
	return nil
}

// vmsToStop returns the VMs of a state that must not run while the data are put in place, in the order of their starts.
func (p *plan) vmsToStop(state *cluster.State) []*logv1.VM {
	vms := p.affectedVMs(state)
	for _, displaced := range slices.Concat(p.deleted, p.retired) {
		if vm := state.VMByUID(displaced.Uid); vm != nil && !slices.Contains(vms, vm) {
			vms = append(vms, vm)
		}
	}
	for _, user := range p.usersOfShares(state) {
		if !slices.Contains(vms, user) {
			vms = append(vms, user)
		}
	}
	return inStartOrder(vms)
}

// withoutDisplaced returns those of some VMs that may run again after the restore.
func (p *plan) withoutDisplaced(vms []*logv1.VM) []*logv1.VM {
	displaced := namesOfVMs(slices.Concat(p.deleted, p.retired))
	return slices.DeleteFunc(slices.Clone(vms), func(vm *logv1.VM) bool { return slices.Contains(displaced, vm.Name) })
}

// hostOfDeletedHolder returns the host of a VM that the restore deletes, and that holds a volume of a group, or "".
// With the restored data on another host, that VM would have to be deleted first.
func (p *plan) hostOfDeletedHolder(g *group) string {
	for _, vm := range p.deleted {
		if vm.Placement != nil && slices.ContainsFunc(p.state.HeldVolumes(vm), g.replaces) {
			return vm.Placement.Node
		}
	}
	return ""
}

// toDelete returns the VMs of a state that the restore has yet to delete.
func (p *plan) toDelete(state *cluster.State) (vms []*logv1.VM) {
	for _, planned := range p.deleted {
		if vm := state.VMByUID(planned.Uid); vm != nil {
			vms = append(vms, vm)
		}
	}
	return vms
}

// toDeleteFirst returns the VMs that must be gone before the data are put in place, or the refusal that would follow
// even then. The state has the populated volumes and the stopped VMs.
//
// A deletion can't be undone, so a VM whose name is not needed stays until afterwards, unless the cluster refuses that.
func (p *plan) toDeleteFirst(state *cluster.State) ([]*logv1.VM, error) {
	all := p.toDelete(state)
	namesakes := slices.DeleteFunc(slices.Clone(all), func(vm *logv1.VM) bool {
		return !slices.ContainsFunc(p.vms, func(restored *plannedVM) bool { return restored.op.Name == vm.Name })
	})
	if p.rehearseWithout(namesakes, state) == nil {
		return namesakes, nil
	}
	return all, p.rehearseWithout(all, state)
}

// rehearseWithout puts the data in place in a fork of a state, after the deletion of some VMs.
func (p *plan) rehearseWithout(deleted []*logv1.VM, state *cluster.State) error {
	fork := state.Fork()
	fork.AssumeDisplaced(nil, deleted)
	for _, op := range p.operations() {
		if _, err := applyToFork(fork, p.restoreCommand(op, p.req.Session)); err != nil {
			return err
		}
	}
	return nil
}

// makeWay deletes the VMs that prevent the next step, unless that step would be refused anyway.
func (r *run) makeWay(ctx context.Context) error {
	if len(r.plan.deleted) == 0 {
		return nil
	}

	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	vms, err := r.plan.toDeleteFirst(view)
	if err != nil {
		return err
	}

	if err := context.Cause(ctx); err != nil {
		return err
	}
	return r.deleteVMs(context.WithoutCancel(ctx), vms, r.plan.req.Session)
}

// deleteRemaining deletes the displaced VMs that have stayed while the data were put in place. It needs no session,
// because the caller may have left since.
func (r *run) deleteRemaining(ctx context.Context) error {
	if len(r.plan.deleted) == 0 {
		return nil
	}

	view, err := r.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	const anySession = 0
	return r.deleteVMs(ctx, r.plan.toDelete(view), anySession)
}

// deleteVMs deletes VMs unless a session has ended, and waits until their names and addresses are free.
func (r *run) deleteVMs(ctx context.Context, vms []*logv1.VM, session uint64) error {
	for _, vm := range vms {
		r.setStep("deleting " + vm.Name)
		op := &logv1.Command_DeleteVm{DeleteVm: &logv1.DeleteVMOp{Name: vm.Name, Uid: vm.Uid}}
		if _, err := r.submit(ctx, &logv1.Command{IfSession: session, Op: op}); err != nil {
			return err
		}
		r.stopped = slices.DeleteFunc(r.stopped, func(stopped *logv1.VM) bool { return stopped.Uid == vm.Uid })
		r.gone = append(r.gone, vm.Name)

		if err := r.awaitDeletion(ctx, vm); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) awaitDeletion(ctx context.Context, vm *logv1.VM) error {
	ctx, cancel := context.WithTimeout(ctx, waitTimeout)
	defer cancel()

	for {
		view, err := r.Store.State(ctx, backend.Linearizable)
		if err == nil && view.VMByUID(vm.Uid) == nil {
			return nil
		}
		if !ctxtime.Sleep(ctx, pollInterval) {
			return apierr.FailedPrecondition("the host of "+vm.Name+" has not confirmed its deletion",
				"'blixard vm explain "+vm.Name+"' shows why; then run the restore again")
		}
	}
}
