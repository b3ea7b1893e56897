package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// dispatchOp checks the command, and applies its operation. A nil response is a success without a result.
func (tx *tx) dispatchOp() *logv1.Response {
	if refusal := tx.checkCommand(); refusal != nil {
		return refusal
	}
	if resp, ok := tx.dispatchVMOp(); ok {
		return resp
	}
	if resp, ok := tx.dispatchNodeOp(); ok {
		return resp
	}
	if resp, ok := tx.dispatchStorageOp(); ok {
		return resp
	}
	if resp, ok := tx.dispatchBackupOp(); ok {
		return resp
	}
	if resp, ok := tx.dispatchClusterOp(); ok {
		return resp
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.OperationUnknown)
}

// checkCommand runs the checks that all operations share, and returns the first refusal, or nil.
func (tx *tx) checkCommand() *logv1.Response {
	if tx.meta.ClusterId == "" && tx.cmd.GetInit() == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NotInitialised)
	}
	if refusal := tx.checkRequestID(); refusal != nil {
		return refusal
	}
	if refusal := checkKnown(tx.cmd); refusal != nil {
		return refusal
	}

	// The caller's rights and sessions are checked here, because it may have lost them since the command was proposed.
	if err := tx.AllowedCommand(tx.cmd); err != nil {
		return &logv1.Response{Error: err}
	}
	for _, session := range []uint64{tx.cmd.GetSession(), tx.cmd.GetIfSession()} {
		if refusal := tx.checkSession(session); refusal != nil {
			return refusal
		}
	}

	if refusal := tx.checkClusterVersion(tx.cmd); refusal != nil {
		return refusal
	}
	if refusal := tx.checkPreconditions(tx.cmd); refusal != nil {
		return refusal
	}
	if refusal := tx.checkProject(tx.cmd); refusal != nil {
		return refusal
	}
	if err := tx.CheckQuota(tx.cmd); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// dispatchVMOp applies the operations on VMs, secrets and sessions. ok is false for all others.
func (tx *tx) dispatchVMOp() (_ *logv1.Response, ok bool) {
	switch op := tx.cmd.GetOp().(type) {
	case *logv1.Command_CreateVm:
		return tx.createVM(op.CreateVm), true
	case *logv1.Command_UpdateVm:
		return tx.updateVM(op.UpdateVm), true
	case *logv1.Command_RollbackVm:
		return tx.rollbackVM(op.RollbackVm), true
	case *logv1.Command_BuildVm:
		return tx.buildVM(op.BuildVm), true
	case *logv1.Command_DeleteVm:
		return tx.deleteVM(op.DeleteVm), true
	case *logv1.Command_Power:
		return tx.powerVM(op.Power), true
	case *logv1.Command_Pause:
		return tx.pauseVM(op.Pause), true
	case *logv1.Command_MigrateVm:
		return tx.migrateVM(op.MigrateVm), true
	case *logv1.Command_CancelMigration:
		return tx.cancelMigration(op.CancelMigration), true
	case *logv1.Command_Switchover:
		return tx.switchOver(op.Switchover), true
	case *logv1.Command_Place:
		// Each entry ends by placing VMs and advancing drains, so a plain PlaceOp has nothing else to do.
		if op.Place.GetReplan() {
			tx.replan()
		}
		tx.roots.vms = append(tx.roots.vms, op.Place.GetStandbysOf()...) // each entry also ends with chooseStandbys
		return nil, true
	case *logv1.Command_SetHostKey:
		return tx.setHostKey(op.SetHostKey), true
	case *logv1.Command_PutSecret:
		return tx.putSecret(op.PutSecret), true
	case *logv1.Command_ResealSecret:
		return tx.resealSecret(op.ResealSecret), true
	case *logv1.Command_DeleteSecret:
		return tx.deleteSecret(op.DeleteSecret.GetName()), true
	case *logv1.Command_SessionOp:
		return tx.applySessionOp(op.SessionOp), true
	case *logv1.Command_RecordAuditEvent:
		return tx.recordAuditEvent(op.RecordAuditEvent), true
	case *logv1.Command_PatchTags:
		return tx.patchTags(op.PatchTags), true
	}
	return nil, false
}

// dispatchNodeOp applies the operations on nodes. ok is false for all others.
func (tx *tx) dispatchNodeOp() (_ *logv1.Response, ok bool) {
	switch op := tx.cmd.GetOp().(type) {
	case *logv1.Command_AddNode:
		return tx.admitNodeAs(tx.index, op.AddNode), true
	case *logv1.Command_SetAddress:
		return tx.setAddress(op.SetAddress), true
	case *logv1.Command_RemoveNode:
		return tx.removeNode(op.RemoveNode), true
	case *logv1.Command_SetVoter:
		return tx.setVote(op.SetVoter), true
	case *logv1.Command_Absence:
		tx.setAbsence(op.Absence)
		return nil, true
	case *logv1.Command_AcceptAddresses:
		return tx.acceptAddresses(op.AcceptAddresses), true
	case *logv1.Command_Cordon:
		return tx.cordonNode(op.Cordon), true
	case *logv1.Command_Drain:
		return tx.startDrain(op.Drain), true
	case *logv1.Command_HostBoot:
		return tx.hostBoot(op.HostBoot), true
	case *logv1.Command_HostReport:
		return tx.hostReport(op.HostReport), true
	case *logv1.Command_Suspect:
		return tx.setSuspect(op.Suspect), true
	case *logv1.Command_MaxClusterVersion:
		return tx.setMaxClusterVersion(op.MaxClusterVersion), true
	case *logv1.Command_RecordDuplicateNode:
		return tx.recordDuplicateNode(op.RecordDuplicateNode), true
	case *logv1.Command_ConfirmOff:
		return tx.confirmOff(op.ConfirmOff), true
	case *logv1.Command_Fence:
		return tx.applyFence(op.Fence), true
	}
	return nil, false
}

// dispatchStorageOp applies the operations on volumes, snapshots and artifacts. ok is false for all others.
func (tx *tx) dispatchStorageOp() (_ *logv1.Response, ok bool) {
	switch op := tx.cmd.GetOp().(type) {
	case *logv1.Command_CreateVolume:
		return tx.createVolume(op.CreateVolume), true
	case *logv1.Command_SetCopyCount:
		return tx.setCopyCount(op.SetCopyCount), true
	case *logv1.Command_RecoverVolume:
		return tx.recoverVolume(op.RecoverVolume), true
	case *logv1.Command_VerifyVolume:
		return tx.verifyVolume(op.VerifyVolume), true
	case *logv1.Command_RepairVolume:
		return tx.repairVolume(op.RepairVolume), true
	case *logv1.Command_RepairCopies:
		// Each entry ends with repairCopies for the touched volumes, so touching them is all that this op does.
		tx.touchedVolumes = slices.Clone(op.RepairCopies.GetVolumes())
		return nil, true
	case *logv1.Command_StageVolumes:
		return tx.stageVolumes(op.StageVolumes), true
	case *logv1.Command_RestoreBackup:
		return tx.restoreBackup(op.RestoreBackup), true
	case *logv1.Command_GrowVolume:
		return tx.growVolume(op.GrowVolume), true
	case *logv1.Command_DeleteVolume:
		return tx.deleteVolume(op.DeleteVolume), true
	case *logv1.Command_CreateSnapshot:
		return tx.createSnapshot(op.CreateSnapshot), true
	case *logv1.Command_DeleteSnapshot:
		return tx.deleteSnapshot(op.DeleteSnapshot), true
	case *logv1.Command_RestoreSnapshot:
		return tx.restoreSnapshot(op.RestoreSnapshot), true
	case *logv1.Command_CloneSnapshot:
		return tx.cloneSnapshot(op.CloneSnapshot), true
	case *logv1.Command_AnnounceArtifact:
		return tx.announceArtifact(op.AnnounceArtifact), true
	case *logv1.Command_TagImage:
		return tx.tagArtifact(op.TagImage), true
	case *logv1.Command_PruneArtifacts:
		return tx.collectGarbage(), true
	case *logv1.Command_AddContainer:
		return tx.addContainer(op.AddContainer), true
	case *logv1.Command_DeleteImage:
		return tx.deleteImage(op.DeleteImage), true
	case *logv1.Command_SetKernel:
		return tx.setKernel(op.SetKernel), true
	}
	return nil, false
}

// dispatchBackupOp applies the operations on scheduled backups and the webhook. ok is false for all others.
func (tx *tx) dispatchBackupOp() (_ *logv1.Response, ok bool) {
	switch op := tx.cmd.GetOp().(type) {
	case *logv1.Command_DisableBackups:
		tx.disableBackups()
		return nil, true
	case *logv1.Command_EnableBackups:
		return tx.enableBackups(op.EnableBackups), true
	case *logv1.Command_RequestBackups:
		return tx.requestBackups(op.RequestBackups), true
	case *logv1.Command_AcceptBackupLoss:
		return tx.acceptBackupLoss(op.AcceptBackupLoss), true
	case *logv1.Command_ResumePruning:
		return tx.resumePruning(op.ResumePruning), true
	case *logv1.Command_RecordBackup:
		return tx.recordBackup(op.RecordBackup), true
	case *logv1.Command_SetVolumeBackup:
		return tx.setVolumeBackup(op.SetVolumeBackup), true
	case *logv1.Command_SetWebhook:
		return tx.setWebhook(op.SetWebhook), true
	case *logv1.Command_SetDeliveredAlerts:
		return tx.setDeliveredAlerts(op.SetDeliveredAlerts), true
	case *logv1.Command_ResealSetting:
		return tx.resealSetting(op.ResealSetting), true
	}
	return nil, false
}

// dispatchClusterOp applies the operations on settings, networks, users and the restore of a backup. ok is false for all others.
func (tx *tx) dispatchClusterOp() (_ *logv1.Response, ok bool) {
	switch op := tx.cmd.GetOp().(type) {
	case *logv1.Command_Init:
		return tx.initCluster(op.Init), true
	case *logv1.Command_SetSettings:
		return tx.setSettings(op.SetSettings), true
	case *logv1.Command_SetPins:
		return tx.setPins(op.SetPins), true
	case *logv1.Command_CreateNetwork:
		return tx.createNetwork(op.CreateNetwork), true
	case *logv1.Command_AllowHostPorts:
		return tx.allowHostPorts(op.AllowHostPorts), true
	case *logv1.Command_DeleteNetwork:
		return tx.deleteNetwork(op.DeleteNetwork), true
	case *logv1.Command_AddFloatingAddress:
		return tx.addFloatingAddress(op.AddFloatingAddress.GetAddress(), op.AddFloatingAddress.GetService()), true
	case *logv1.Command_UpdateFloatingAddress:
		return tx.updateFloatingAddress(op.UpdateFloatingAddress.GetAddress(), op.UpdateFloatingAddress.GetService()), true
	case *logv1.Command_DeleteFloatingAddress:
		return tx.deleteFloatingAddress(op.DeleteFloatingAddress.GetAddress()), true
	case *logv1.Command_CreateToken:
		return tx.createToken(op.CreateToken), true
	case *logv1.Command_DeleteToken:
		return tx.deleteToken(op.DeleteToken), true
	case *logv1.Command_Login:
		return tx.login(), true
	case *logv1.Command_SetRole:
		return tx.setRole(op.SetRole), true
	case *logv1.Command_DeleteUser:
		return tx.deleteUser(op.DeleteUser), true
	case *logv1.Command_SetAuthority:
		return tx.setAuthority(op.SetAuthority), true
	case *logv1.Command_Restore:
		return tx.restoreCluster(op.Restore), true
	case *logv1.Command_AcceptVolumes:
		return tx.acceptVolumes(op.AcceptVolumes), true
	case *logv1.Command_PopulateVolume:
		return tx.populateVolume(op.PopulateVolume), true
	case *logv1.Command_ReviewAccess:
		return tx.reviewAccess(), true
	case *logv1.Command_Readmit:
		return tx.readmitNode(op.Readmit), true
	case *logv1.Command_ConfirmOldOff:
		return tx.confirmOldOff(op.ConfirmOldOff), true
	}
	return nil, false
}
