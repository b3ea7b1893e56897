package access

import (
	"iter"
	"net/netip"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// Only admins may change a guarded VM: see IsPrivileged. This file has the changes that arrive at such a VM
// without a new spec: through its labels, through something that it uses, or through an admin's later command.

// VMResources are the records that a VM uses.
type VMResources interface {
	Usage() *index.Usage
	Volume(name string) *logv1.ClusterVolume
	VolumeUses(uid string) iter.Seq2[*logv1.VM, bool]
	Image(name string) *logv1.ArtifactRecord
	Secret(name string) *logv1.Secret
	Network(name string) *logv1.ClusterNetwork
	HostKey(vm string) *logv1.HostKey
}

// deployAnnotations make 'blixard deploy', which only admins run, take over or delete a VM.
var deployAnnotations = []string{vmspec.RecordAnnotation, vmspec.ContainerAnnotation}

// IsGuarded reports whether a VM has a privileged spec, or still runs with one. The VM may be nil.
func IsGuarded(s Records, vm *logv1.VM) bool {
	if guards(s, vm.GetProject(), vm.GetName(), vm.GetSpec()) {
		return true
	}

	// The host may run any generation from the reported one on.
	running := vm.GetStatus().GetSpecGeneration()
	if running == 0 || running == vm.SpecGeneration {
		return false
	}
	return slices.ContainsFunc(s.History(vm.Name), func(g *logv1.Generation) bool {
		return g.SpecGeneration >= running && guards(s, vm.Project, vm.Name, g.Spec)
	})
}

// affectsGuarded reports whether a command changes a guarded VM, something that it uses, or what an admin will make of it.
func affectsGuarded(s Records, cmd *logv1.Command) bool {
	for _, key := range deployAnnotations {
		if _, isSet := cmd.GetTags().GetAnnotations()[key]; isSet {
			return true
		}
	}

	if _, changes := changesImageOf(s, cmd, func(vm *logv1.VM) bool { return IsGuarded(s, vm) }); changes {
		return true
	}

	switch op := cmd.Op.(type) {
	case *logv1.Command_CreateVm: // the VM would get the SSH host key that an admin has prepared, and delete it
		return s.HostKey(op.CreateVm.GetName()) != nil || oversteps(s, op.CreateVm.GetSpec(), nil)
	case *logv1.Command_CloneSnapshot:
		return s.HostKey(op.CloneSnapshot.GetVm()) != nil || isGuarded(s, logv1.Kind_KIND_SNAPSHOT, op.CloneSnapshot.GetName())
	case *logv1.Command_UpdateVm:
		return updateOversteps(s, op.UpdateVm)
	case *logv1.Command_RollbackVm:
		vm := s.VM(op.RollbackVm.GetName())
		return IsGuarded(s, vm) || rollbackOversteps(s, vm)
	case *logv1.Command_RestoreSnapshot:
		return revertAffectsGuarded(s, s.Snapshot(op.RestoreSnapshot.GetName()))
	case *logv1.Command_DeleteVm:
		return isGuarded(s, logv1.Kind_KIND_VM, op.DeleteVm.GetName())
	case *logv1.Command_Power:
		return discardsData(s, op.Power) && isGuarded(s, logv1.Kind_KIND_VM, op.Power.GetName())
	case *logv1.Command_PatchTags:
		return isGuarded(s, op.PatchTags.GetKind(), op.PatchTags.GetName())
	case *logv1.Command_CreateSnapshot:
		return isGuarded(s, logv1.Kind_KIND_VM, op.CreateSnapshot.GetVm())
	case *logv1.Command_DeleteSnapshot:
		return isGuarded(s, logv1.Kind_KIND_SNAPSHOT, op.DeleteSnapshot.GetName())
	case *logv1.Command_GrowVolume:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, op.GrowVolume.GetName())
	case *logv1.Command_DeleteVolume:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, op.DeleteVolume.GetName())
	case *logv1.Command_SetVolumeBackup:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, op.SetVolumeBackup.GetName())
	case *logv1.Command_SetCopyCount:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, op.SetCopyCount.GetName())
	case *logv1.Command_RecoverVolume:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, op.RecoverVolume.GetName())
	case *logv1.Command_RepairVolume:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, op.RepairVolume.GetName())
	case *logv1.Command_PutSecret:
		return isGuardedSecret(s, op.PutSecret.GetName())
	}
	return false
}

// readsGuardedData reports whether a command adds the data of a guarded VM to a spec.
func readsGuardedData(s Records, cmd *logv1.Command) bool {
	for _, change := range specChanges(s, cmd) {
		if slices.ContainsFunc(change.newClaims(s), func(claim index.Claim) bool { return IsGuardedData(s, claim) }) {
			return true
		}
	}
	return false
}

// IsGuardedData reports whether a claim is a volume, a secret or an uploaded file of a guarded VM. Editors can't enter
// that VM, so they must not read its keys and passwords in another way. A deployed flake without a name has no project that would protect them.
func IsGuardedData(s Records, claim index.Claim) bool {
	switch claim.Kind {
	case index.ClaimVolume:
		return isGuarded(s, logv1.Kind_KIND_VOLUME, claim.Name) || IsGuarded(s, s.VMByUID(s.Volume(claim.Name).GetOwner()))
	case index.ClaimSecret:
		return isGuardedSecret(s, claim.Name)
	case index.ClaimImage:
		return anyVM(s, s.Usage().OfUpload(claim.Name), func(vm *logv1.VM) bool { return IsGuarded(s, vm) })
	}
	return false
}

// rollbackOversteps reports whether any earlier spec of a VM oversteps. The VM may be nil.
func rollbackOversteps(s Records, vm *logv1.VM) bool {
	for _, g := range s.History(vm.GetName()) {
		if oversteps(s, g.Spec, vm.GetSpec()) {
			return true
		}
	}
	return false
}

// discardsData reports whether a start or a stop deletes its VM, or replaces its disks.
func discardsData(s Records, op *logv1.PowerOp) bool {
	deletesVM := !op.GetRun() && s.VM(op.GetName()).GetSpec().GetDeleteAfterEnd()
	return deletesVM || len(op.GetNewDisks()) > 0
}

// revertAffectsGuarded is affectsGuarded for a revert to a snapshot, which may be nil.
func revertAffectsGuarded(s Records, snapshot *logv1.VMSnapshot) bool {
	for _, saved := range snapshot.GetVolumes() { // a revert also replaces the volumes that its VM may only read
		if isGuarded(s, logv1.Kind_KIND_VOLUME, saved.Name) {
			return true
		}
	}
	if isGuarded(s, logv1.Kind_KIND_SNAPSHOT, snapshot.GetName()) {
		return true
	}
	return oversteps(s, snapshot.GetSpec(), s.VM(snapshot.GetVm()).GetSpec())
}

// isGuardedSecret reports whether a guarded VM has a secret in one of its specs. A host may still start an earlier one.
func isGuardedSecret(s Records, name string) bool {
	uses := func(spec *blixardv1.VMSpec) bool {
		return slices.Contains(claimsOfKinds(spec, index.ClaimSecret), index.Claim{Kind: index.ClaimSecret, Name: name})
	}
	used := func(g *logv1.Generation) bool { return uses(g.Spec) }

	return anyVM(s, s.Usage().OfSecret(name), func(vm *logv1.VM) bool {
		return IsGuarded(s, vm) && (uses(vm.Spec) || slices.ContainsFunc(s.History(vm.Name), used))
	})
}

// updateOversteps reports whether an update changes a guarded VM, or results in a spec that oversteps.
func updateOversteps(s Records, op *logv1.UpdateVMOp) bool {
	vm := s.VM(op.GetName())
	return IsGuarded(s, vm) || oversteps(s, updatedSpec(vm, op), record.WrittenSpec(vm))
}

// isGuarded reports whether a resource is a guarded VM, or belongs to one.
func isGuarded(s Records, kind logv1.Kind, name string) bool {
	switch kind {
	case logv1.Kind_KIND_VM:
		return IsGuarded(s, s.VM(name))
	case logv1.Kind_KIND_SNAPSHOT:
		snapshot := s.Snapshot(name)
		vm := s.VM(snapshot.GetVm())
		isSameVM := vm.GetUid() == snapshot.GetVmUid() // a later VM may have the same name
		return guards(s, snapshot.GetProject(), snapshot.GetVm(), snapshot.GetSpec()) || (isSameVM && IsGuarded(s, vm))
	case logv1.Kind_KIND_VOLUME:
		for vm := range s.VolumeUses(s.Volume(name).GetUid()) {
			if IsGuarded(s, vm) {
				return true
			}
		}
	}
	return false
}

// anyVM reports whether one of the named VMs matches.
func anyVM(s Records, names iter.Seq[string], matches func(*logv1.VM) bool) bool {
	for name := range names {
		if matches(s.VM(name)) {
			return true
		}
	}
	return false
}

// oversteps reports whether a spec has something that only an admin may add to the spec old, which may be nil.
func oversteps(s Records, spec, old *blixardv1.VMSpec) bool {
	if vmspec.CheckPodSize(spec) != nil { // too large to be checked
		return true
	}

	for _, container := range bootspec.Containers(spec) {
		for _, key := range deployAnnotations {
			value, isSet := container.PodEntry.GetAnnotations()[key]
			oldValue, wasSet := vmspec.ContainerNamed(old, container.Name).GetAnnotations()[key]
			if isSet && (!wasSet || value != oldValue) {
				return true
			}
		}
		if containerOversteps(s, container.Spec, vmspec.ContainerSpec(old, container.Name)) {
			return true
		}
	}
	return false
}

// containerOversteps reports whether a container writes to the volume of a guarded VM, or makes its host call another machine. old may be nil.
func containerOversteps(s Records, spec, old *blixardv1.VMSpec) bool {
	for _, mount := range spec.GetVolumes() {
		if !mount.GetReadOnly() && isGuarded(s, logv1.Kind_KIND_VOLUME, mount.GetVolume()) {
			mark.Reach("access: a spec writes the volume of a VM that reaches its host")
			return true
		}
	}

	// Only an admin can have set such a probe in the old spec, so an editor may keep it.
	health := spec.GetHealth()
	oldHealth := old.GetHealth()
	isApproved := ProbesElsewhere(old) &&
		logv1.Equal(health.GetTcp(), oldHealth.GetTcp()) &&
		logv1.Equal(health.GetHttp(), oldHealth.GetHttp())
	return ProbesElsewhere(spec) && !isApproved
}

// ProbesElsewhere reports whether a health check has an address that is not the VM's own. Package vmspec limits the loopback to published ports.
func ProbesElsewhere(spec *blixardv1.VMSpec) bool {
	health := spec.GetHealth()
	target, err := netip.ParseAddr(health.GetTcp().GetHost() + health.GetHttp().GetHost()) // a check has only one of the two
	if err != nil || target.IsLoopback() || target.IsUnspecified() {
		return false
	}

	hasAddress := func(nic *blixardv1.Interface) bool {
		address, _, _ := strings.Cut(nic.GetAddress(), "/")
		return address == target.String()
	}
	isOwn := target.IsGlobalUnicast() && slices.ContainsFunc(spec.NetworkInterfaces(), hasAddress)
	return !isOwn
}
