package check

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// needs returns the lowest role that may be allowed to send a command, and the lowest that must be (docs/security.md).
// They differ where the model doesn't follow how a change could arrive at a VM that reaches its host.
func needs(r newest.Records, cmd *logv1.Command) (least, enough logv1.Role) {
	role := logv1.Role_ROLE_EDITOR
	g := &guard{Records: r}
	kind, name := record.SubjectOf(cmd)
	switch op := newest.OpOf(cmd).(type) {
	case *logv1.PowerOp:
		if len(op.NewDisks) == 0 {
			role = logv1.Role_ROLE_OPERATOR
		}
		if len(op.NewDisks) > 0 || !op.Run && r.VM(name).GetSpec().GetDeleteAfterEnd() {
			g.resource(kind, name)
		}
	case *logv1.SessionOp:
		role = logv1.Role_ROLE_OPERATOR
		g.certain = r.Session(op.Id) != nil && r.Session(op.Id).Owner != cmd.Principal
	case *logv1.PauseOp, *logv1.MigrateVMOp, *logv1.CancelMigrationOp, *logv1.CordonOp, *logv1.DrainOp:
		role = logv1.Role_ROLE_OPERATOR
	case *logv1.CreateVMOp:
		g.newVM(op.Name, op.Spec)
	case *logv1.CloneSnapshotOp:
		g.newVM(op.Vm, r.Snapshot(name).GetSpec())
	case *logv1.UpdateVMOp:
		g.spec(op.Spec)
		g.spec(r.VM(name).GetSpec())
		g.resource(kind, name)
	case *logv1.RollbackVMOp:
		for _, old := range r.History(name) {
			g.spec(old.Spec)
		}
		g.resource(kind, name)
	case *logv1.RestoreSnapshotOp:
		g.spec(r.Snapshot(name).GetSpec())
		for _, mount := range r.Snapshot(name).GetSpec().GetVolumes() {
			g.resource(logv1.Kind_KIND_VOLUME, mount.Volume)
		}
		g.resource(kind, name)
	case *logv1.CreateSnapshotOp:
		g.resource(logv1.Kind_KIND_VM, op.Vm)
	case *logv1.DeleteVMOp, *logv1.DeleteSnapshotOp, *logv1.TagOnlyOp, *logv1.TagOp, *logv1.AddContainerOp, *logv1.DeleteImageOp,
		*logv1.GrowVolumeOp, *logv1.DeleteVolumeOp, *logv1.SetCopiesOp, *logv1.RecoverVolumeOp, *logv1.RepairVolumeOp:
		g.resource(kind, name)
	case *logv1.PutSecretOp:
		g.possible = newest.Any(r, g.hasReached)
		g.users(func(vm *logv1.VM) bool {
			return slices.ContainsFunc(vm.Spec.Secrets, func(m *blixardv1.SecretMount) bool { return m.Secret == op.Name })
		})
	case *logv1.CreateVolumeOp, *logv1.VerifyVolumeOp, *logv1.DeleteSecretOp, *logv1.SetKernelOp:
	default:
		return adminRole, adminRole
	}
	switch {
	case g.certain:
		return adminRole, adminRole
	case g.possible:
		return role, adminRole
	}
	return role, role
}

// guard collects whether a command requires the right reach-host.
type guard struct {
	newest.Records
	certain, possible bool
}

func reachesHost(s *blixardv1.VMSpec) bool {
	return s.GetProcess() != nil || s.GetNixos() != nil || s.GetFlake() != nil || len(s.GetShares())+len(s.GetDevices()) > 0
}

// hasReached reports whether any spec of a VM reaches its host.
func (g *guard) hasReached(vm *logv1.VM) bool {
	return reachesHost(vm.GetSpec()) || slices.ContainsFunc(g.History(vm.GetName()), func(old *logv1.Generation) bool { return reachesHost(old.Spec) })
}

// users adds the VMs that a command affects. Each counts with its newest spec, and with the one that runs.
func (g *guard) users(matches func(*logv1.VM) bool) {
	g.possible = g.possible || newest.Any(g.Records, func(vm *logv1.VM) bool { return matches(vm) && g.hasReached(vm) })
	g.certain = g.certain || newest.Any(g.Records, func(vm *logv1.VM) bool {
		return matches(vm) && (reachesHost(vm.Spec) || slices.ContainsFunc(g.History(vm.Name), func(old *logv1.Generation) bool {
			return old.SpecGeneration == vm.Status.GetSpecGeneration() && reachesHost(old.Spec)
		}))
	})
}

func (g *guard) newVM(name string, s *blixardv1.VMSpec) {
	g.certain = newest.Named[*logv1.HostKey](g.Records, name) != nil
	g.spec(s)
}

func (g *guard) spec(s *blixardv1.VMSpec) {
	g.certain = g.certain || reachesHost(s)
	g.possible = g.possible || len(s.GetVolumes()) > 0 || s.GetHealth() != nil
}

func (g *guard) resource(kind logv1.Kind, name string) {
	switch kind {
	case logv1.Kind_KIND_NODE, logv1.Kind_KIND_NETWORK:
		g.certain = true
	case logv1.Kind_KIND_VM:
		g.users(func(vm *logv1.VM) bool { return vm.Name == name })
	case logv1.Kind_KIND_VOLUME:
		g.users(func(vm *logv1.VM) bool { return newest.Holds(vm, g.Volume(name)) })
	case logv1.Kind_KIND_SNAPSHOT:
		s := g.Snapshot(name)
		g.users(func(vm *logv1.VM) bool { return vm.Uid == s.GetVmUid() })
		g.possible = g.possible || reachesHost(s.GetSpec()) || g.hasReached(g.VM(s.GetVm()))
	case logv1.Kind_KIND_IMAGE:
		g.possible = newest.Any(g.Records, g.hasReached)
	}
}
