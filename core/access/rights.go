package access

import (
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Right is a kind of request that a principal may make.
type Right string

// The rights of users. docs/spec/security.md describes them.
const (
	View       Right = "view"
	Operate    Right = "operate"
	Edit       Right = "edit"
	Exec       Right = "exec"
	Deploy     Right = "deploy"
	ReachHost  Right = "reach-host"
	Administer Right = "administer"
)

// The rights that do not depend on a role.
const (
	// Known is the right of every principal in the state.
	Known Right = "known"
	// AsNode and AsServer are the rights of members.
	AsNode   Right = "node"
	AsServer Right = "server"
	// Join and Login are the rights of an invitation, and of the key that has spent it.
	Join  Right = "join"
	Login Right = "login"
)

// Role returns the lowest role that has the right, or 0 if no role has it.
func (r Right) Role() logv1.Role {
	switch r {
	case View:
		return logv1.Role_ROLE_VIEWER
	case Operate:
		return logv1.Role_ROLE_OPERATOR
	case Edit, Exec:
		return logv1.Role_ROLE_EDITOR
	case Deploy, ReachHost, Administer:
		return logv1.Role_ROLE_ADMIN
	}
	return logv1.Role_ROLE_UNSPECIFIED
}

// Records are the records that decide whether a command reaches a host or a project.
type Records interface {
	VMResources
	VM(name string) *logv1.VM
	History(vm string) []*logv1.Generation
	Snapshot(name string) *logv1.VMSnapshot
	VMByUID(uid string) *logv1.VM
	HasProject(name string) bool
	Settings() *logv1.Settings
}

// RightFor returns the right that a command requires. An operation that is not listed is for admins.
func RightFor(s Records, cmd *logv1.Command) Right {
	right := RightForAdmin(s, cmd)
	if (right == Operate || right == Edit) && (affectsGuarded(s, cmd) || readsGuardedData(s, cmd)) {
		return ReachHost
	}
	return right
}

// RightForAdmin returns the right for an operation alone. The affected VMs can only add ReachHost, which each admin has.
func RightForAdmin(s Records, cmd *logv1.Command) Right {
	specOf := func(vm string) *blixardv1.VMSpec { return s.VM(vm).GetSpec() }

	switch op := cmd.Op.(type) {
	// Invitations and members.
	case *logv1.Command_AddNode, *logv1.Command_Readmit:
		return Join
	case *logv1.Command_Login:
		return Login
	case *logv1.Command_SetAddress, *logv1.Command_AnnounceArtifact, *logv1.Command_PopulateVolume, *logv1.Command_RecordAuditEvent:
		return AsServer

	// Backups and alerts.
	case *logv1.Command_RecordBackup, *logv1.Command_SetDeliveredAlerts, *logv1.Command_ResealSetting:
		return AsServer
	case *logv1.Command_RequestBackups:
		return Operate
	case *logv1.Command_SetVolumeBackup:
		return Edit
	case *logv1.Command_SessionOp:
		if op.SessionOp.GetLock() == backup.Lock { // its holder could prevent all backups
			return AsServer
		}
		if isProjectLock(op.SessionOp.GetLock()) {
			return Deploy
		}
		return Operate

	// Whether and where VMs run.
	case *logv1.Command_Power:
		if len(op.Power.GetNewDisks()) > 0 { // new disks discard data
			return rightToEdit(specOf(op.Power.Name))
		}
		return Operate
	case *logv1.Command_Pause, *logv1.Command_MigrateVm, *logv1.Command_CancelMigration,
		*logv1.Command_Cordon, *logv1.Command_Drain:
		return Operate

	// The specs of VMs. Both the old spec and the new one count.
	case *logv1.Command_CreateVm:
		return rightToEdit(op.CreateVm.GetSpec())
	case *logv1.Command_UpdateVm:
		return rightToEdit(op.UpdateVm.GetSpec(), specOf(op.UpdateVm.GetName()))
	case *logv1.Command_DeleteVm:
		return rightToEdit(specOf(op.DeleteVm.GetName()))
	case *logv1.Command_BuildVm:
		return ReachHost
	case *logv1.Command_RollbackVm:
		specs := []*blixardv1.VMSpec{specOf(op.RollbackVm.GetName())}
		for _, g := range s.History(op.RollbackVm.GetName()) {
			specs = append(specs, g.Spec)
		}
		return rightToEdit(specs...)
	case *logv1.Command_CloneSnapshot:
		return rightToEdit(s.Snapshot(op.CloneSnapshot.GetName()).GetSpec())
	case *logv1.Command_RestoreSnapshot:
		snapshot := s.Snapshot(op.RestoreSnapshot.GetName())
		return rightToEdit(snapshot.GetSpec(), specOf(snapshot.GetVm()))

	// Other resources.
	case *logv1.Command_PatchTags:
		if kind := op.PatchTags.GetKind(); kind == logv1.Kind_KIND_NODE || kind == logv1.Kind_KIND_NETWORK {
			return Administer
		}
		return Edit
	case *logv1.Command_PutSecret:
		if vmspec.FilesNumber(op.PutSecret.GetName()) > 0 { // also before the project exists
			return Deploy
		}
		return Edit
	case *logv1.Command_CreateSnapshot, *logv1.Command_DeleteSnapshot,
		*logv1.Command_CreateVolume, *logv1.Command_GrowVolume, *logv1.Command_DeleteVolume, *logv1.Command_SetCopyCount,
		*logv1.Command_RecoverVolume, *logv1.Command_VerifyVolume, *logv1.Command_RepairVolume,
		*logv1.Command_DeleteSecret,
		*logv1.Command_TagImage, *logv1.Command_AddContainer, *logv1.Command_DeleteImage, *logv1.Command_SetKernel:
		return Edit
	}
	return Administer
}

// rightToEdit returns the right that a change requires if it involves these specs. A spec may be nil.
func rightToEdit(specs ...*blixardv1.VMSpec) Right {
	if slices.ContainsFunc(specs, vmspec.HasHostAccess) {
		return ReachHost
	}
	return Edit
}
