package check

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// neededRoles returns the lowest role that may be allowed to send a command, and the lowest that must be (docs/spec/security.md).
// They differ where the model doesn't follow how a change could arrive at a VM that reaches its host.
func neededRoles(records newest.Records, cmd *logv1.Command) (least, enough logv1.Role) {
	role := logv1.Role_ROLE_EDITOR
	reach := &hostReach{Records: records}
	kind, name := record.SubjectOf(cmd)

	switch op := newest.OpOf(cmd).(type) {
	case *logv1.PowerOp:
		replacesDisks := len(op.NewDisks) > 0
		deletesVM := !op.Run && records.VM(name).GetSpec().GetDeleteAfterEnd()
		if !replacesDisks {
			role = logv1.Role_ROLE_OPERATOR
		}
		if replacesDisks || deletesVM {
			reach.addResource(kind, name)
		}
	case *logv1.SessionOp: // only an admin may act on the session of another user, or lock a project
		role = logv1.Role_ROLE_OPERATOR
		session := records.Session(op.Id)
		isForeign := session != nil && session.Owner != cmd.Principal
		reach.certain = isForeign || strings.HasPrefix(op.Lock, "project/")
	case *logv1.PauseOp, *logv1.MigrateVMOp, *logv1.CancelMigrationOp, *logv1.CordonOp, *logv1.DrainOp, *logv1.RequestBackupsOp:
		role = logv1.Role_ROLE_OPERATOR
	case *logv1.CreateVMOp:
		reach.addNewVM(op.Name, op.Spec)
		reach.addMounts(op.Spec)
	case *logv1.CloneSnapshotOp:
		reach.addNewVM(op.Vm, records.Snapshot(name).GetSpec())
		reach.addResource(logv1.Kind_KIND_SNAPSHOT, name)
	case *logv1.UpdateVMOp:
		if !op.Merge {
			reach.addWrittenVolumes(op.Spec)
		}
		reach.addSpec(op.Spec)
		reach.addSpec(records.VM(name).GetSpec())
		reach.addResource(kind, name)
	case *logv1.RollbackVMOp:
		for _, old := range records.History(name) {
			reach.addSpec(old.Spec)
		}
		reach.addResource(kind, name)
	case *logv1.RestoreSnapshotOp:
		spec := records.Snapshot(name).GetSpec()
		reach.addSpec(spec)
		for _, mount := range spec.GetVolumes() {
			reach.addResource(logv1.Kind_KIND_VOLUME, mount.Volume)
		}
		reach.addResource(kind, name)
	case *logv1.CreateSnapshotOp:
		reach.addResource(logv1.Kind_KIND_VM, op.Vm)
	case *logv1.DeleteVMOp, *logv1.DeleteSnapshotOp, *logv1.PatchTagsOp, *logv1.TagImageOp, *logv1.AddContainerOp, *logv1.DeleteImageOp,
		*logv1.GrowVolumeOp, *logv1.DeleteVolumeOp, *logv1.SetCopyCountOp, *logv1.RecoverVolumeOp, *logv1.RepairVolumeOp, *logv1.SetVolumeBackupOp:
		reach.addResource(kind, name)
	case *logv1.PutSecretOp:
		reach.certain = vmspec.FilesNumber(op.Name) > 0
		reach.possible = newest.Any(records, reach.hasReached)
		reach.addVMs(func(vm *logv1.VM) bool { return mountsSecret(vm.Spec, op.Name) })
	case *logv1.CreateVolumeOp, *logv1.VerifyVolumeOp, *logv1.DeleteSecretOp, *logv1.SetKernelOp:
	// An editor may always send these.
	default:
		return adminRole, adminRole
	}

	switch {
	case reach.certain:
		return adminRole, adminRole
	case reach.possible:
		return role, adminRole
	}
	return role, role
}

// hostReach collects whether a command certainly or possibly requires the right reach-host, which only admins have.
type hostReach struct {
	newest.Records
	certain, possible bool
}

func reachesHost(s *blixardv1.VMSpec) bool {
	runsCodeOnHost := s.GetProcess() != nil || s.GetNixos() != nil || s.GetFlake() != nil
	hasShare := slices.ContainsFunc(bootspec.Containers(s), func(container bootspec.Container) bool { return len(container.Spec.GetShares()) > 0 })
	return runsCodeOnHost || hasShare || len(s.GetDevices()) > 0
}

// guards reports whether an effective spec, which may be nil, closes its VM to editors. checkProjects covers the networks of projects.
func (r *hostReach) guards(project, vm string, spec *blixardv1.VMSpec) bool {
	return reachesHost(spec) || (project == "" && spec != nil && r.HasNetworkPrivilege(vm, vmspec.AsRequest(spec)))
}

// hasReached reports whether any spec of a VM guards it.
func (r *hostReach) hasReached(vm *logv1.VM) bool {
	if r.guards(vm.GetProject(), vm.GetName(), vm.GetSpec()) {
		return true
	}
	return slices.ContainsFunc(r.History(vm.GetName()), func(old *logv1.Generation) bool { return r.guards(vm.Project, vm.Name, old.Spec) })
}

// reachesNow reports whether the newest spec of a VM, or the one that runs, guards it.
func (r *hostReach) reachesNow(vm *logv1.VM) bool {
	if r.guards(vm.Project, vm.Name, vm.Spec) {
		return true
	}
	return slices.ContainsFunc(r.History(vm.Name), func(old *logv1.Generation) bool {
		return old.SpecGeneration == vm.Status.GetSpecGeneration() && r.guards(vm.Project, vm.Name, old.Spec)
	})
}

// addVMs adds the VMs that a command affects.
func (r *hostReach) addVMs(isAffected func(*logv1.VM) bool) {
	if !r.possible {
		r.possible = newest.Any(r.Records, func(vm *logv1.VM) bool { return isAffected(vm) && r.hasReached(vm) })
	}
	if !r.certain {
		r.certain = newest.Any(r.Records, func(vm *logv1.VM) bool { return isAffected(vm) && r.reachesNow(vm) })
	}
}

// addNewVM adds a VM that a command creates. It would get the host key that is stored under its name.
func (r *hostReach) addNewVM(name string, s *blixardv1.VMSpec) {
	r.certain = newest.Named[*logv1.HostKey](r.Records, name) != nil
	r.addSpec(s)
}

func (r *hostReach) addSpec(s *blixardv1.VMSpec) {
	if reachesHost(s) {
		r.certain = true
	}
	for _, container := range bootspec.Containers(s) {
		if len(container.Spec.GetVolumes()) > 0 || container.Spec.GetHealth() != nil {
			r.possible = true
		}
		for _, mount := range container.Spec.GetSecrets() {
			r.possible = r.possible || r.hasHad(func(m bootspec.Container) bool { return mountsSecret(m.Spec, mount.Secret) })
		}
	}

	files := filesOf(s)
	isInSpec := func(digest string) bool { return slices.Contains(files, digest) }
	r.possible = r.possible || r.hasHad(func(m bootspec.Container) bool {
		hasUploads := len(m.Spec.GetBoot().GetProgram().GetFilePaths()) > 0 || len(bootspec.NixArtifacts(m.Spec)) > 0
		return hasUploads && slices.ContainsFunc(filesOf(m.Spec), isInSpec)
	})
}

// filesOf returns the digests of the files that a written or an effective spec names.
func filesOf(s *blixardv1.VMSpec) (digests []string) {
	for _, container := range bootspec.Containers(s) {
		for _, file := range slices.Concat(record.SpecArtifacts(s), record.SpecArtifacts(container.Spec)) {
			digests = append(digests, file.GetDigest())
		}
		for _, files := range container.Spec.GetImage().GetFiles() {
			digests = append(digests, files.GetSource().GetDigest())
		}
	}
	return digests
}

// hasHad reports whether a VM that has reached its host has a matching container in any of its specs.
func (r *hostReach) hasHad(matches func(bootspec.Container) bool) bool {
	has := func(spec *blixardv1.VMSpec) bool { return slices.ContainsFunc(bootspec.Containers(spec), matches) }
	had := func(old *logv1.Generation) bool { return has(old.Spec) }
	return newest.Any(r.Records, func(vm *logv1.VM) bool {
		return r.hasReached(vm) && (has(vm.Spec) || slices.ContainsFunc(r.History(vm.Name), had))
	})
}

// addMounts adds the volumes and the secrets that a new VM would read.
func (r *hostReach) addMounts(s *blixardv1.VMSpec) {
	for _, mount := range s.GetVolumes() {
		r.addResource(logv1.Kind_KIND_VOLUME, mount.Volume)
	}
	for _, mount := range s.GetSecrets() {
		r.addVMs(func(vm *logv1.VM) bool { return mountsSecret(vm.Spec, mount.Secret) })
	}
}

func (r *hostReach) addWrittenVolumes(s *blixardv1.VMSpec) {
	for _, mount := range s.GetVolumes() {
		if !mount.ReadOnly {
			r.addResource(logv1.Kind_KIND_VOLUME, mount.Volume)
		}
	}
}

func (r *hostReach) addResource(kind logv1.Kind, name string) {
	switch kind {
	case logv1.Kind_KIND_NODE, logv1.Kind_KIND_NETWORK:
		r.certain = true
	case logv1.Kind_KIND_VM:
		r.addVMs(func(vm *logv1.VM) bool { return vm.Name == name })
	case logv1.Kind_KIND_VOLUME:
		r.addVMs(func(vm *logv1.VM) bool { return newest.Holds(vm, r.Volume(name)) })
	case logv1.Kind_KIND_SNAPSHOT:
		snapshot := r.Snapshot(name)
		r.addVMs(func(vm *logv1.VM) bool { return vm.Uid == snapshot.GetVmUid() })
		if r.guards(snapshot.GetProject(), snapshot.GetVm(), snapshot.GetSpec()) || r.hasReached(r.VM(snapshot.GetVm())) {
			r.possible = true
		}
	case logv1.Kind_KIND_IMAGE:
		r.possible = newest.Any(r.Records, r.hasReached)
	}
}
