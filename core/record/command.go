package record

import (
	"maps"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file answers the questions about a command of the log that need no state.

// SubjectOf returns the existing resource that an operation changes; kind is 0 for none.
func SubjectOf(cmd *logv1.Command) (kind logv1.Kind, name string) {
	switch op := cmd.GetOp().(type) {
	case *logv1.Command_DeleteVm:
		return logv1.Kind_KIND_VM, op.DeleteVm.GetName()
	case *logv1.Command_UpdateVm:
		return logv1.Kind_KIND_VM, op.UpdateVm.GetName()
	case *logv1.Command_RollbackVm:
		return logv1.Kind_KIND_VM, op.RollbackVm.GetName()
	case *logv1.Command_BuildVm:
		return logv1.Kind_KIND_VM, op.BuildVm.GetName()
	case *logv1.Command_Power:
		return logv1.Kind_KIND_VM, op.Power.GetName()
	case *logv1.Command_Pause:
		return logv1.Kind_KIND_VM, op.Pause.GetName()
	case *logv1.Command_MigrateVm:
		return logv1.Kind_KIND_VM, op.MigrateVm.GetName()
	case *logv1.Command_CancelMigration:
		return logv1.Kind_KIND_VM, op.CancelMigration.GetName()

	case *logv1.Command_AcceptAddresses:
		return logv1.Kind_KIND_NODE, op.AcceptAddresses.GetName()
	case *logv1.Command_Cordon:
		return logv1.Kind_KIND_NODE, op.Cordon.GetName()
	case *logv1.Command_Drain:
		return logv1.Kind_KIND_NODE, op.Drain.GetName()
	case *logv1.Command_ConfirmOff:
		return logv1.Kind_KIND_NODE, op.ConfirmOff.GetName()
	case *logv1.Command_SetVoter:
		return logv1.Kind_KIND_NODE, op.SetVoter.GetName()
	case *logv1.Command_RemoveNode:
		return logv1.Kind_KIND_NODE, op.RemoveNode.GetName()

	case *logv1.Command_SetCopyCount:
		return logv1.Kind_KIND_VOLUME, op.SetCopyCount.GetName()
	case *logv1.Command_SetVolumeBackup:
		return logv1.Kind_KIND_VOLUME, op.SetVolumeBackup.GetName()
	case *logv1.Command_RecoverVolume:
		return logv1.Kind_KIND_VOLUME, op.RecoverVolume.GetName()
	case *logv1.Command_VerifyVolume:
		return logv1.Kind_KIND_VOLUME, op.VerifyVolume.GetName()
	case *logv1.Command_RepairVolume:
		return logv1.Kind_KIND_VOLUME, op.RepairVolume.GetName()
	case *logv1.Command_GrowVolume:
		return logv1.Kind_KIND_VOLUME, op.GrowVolume.GetName()
	case *logv1.Command_DeleteVolume:
		return logv1.Kind_KIND_VOLUME, op.DeleteVolume.GetName()

	case *logv1.Command_AllowHostPorts:
		return logv1.Kind_KIND_NETWORK, op.AllowHostPorts.GetName()
	case *logv1.Command_DeleteNetwork:
		return logv1.Kind_KIND_NETWORK, op.DeleteNetwork.GetName()

	case *logv1.Command_DeleteSnapshot:
		return logv1.Kind_KIND_SNAPSHOT, op.DeleteSnapshot.GetName()
	case *logv1.Command_RestoreSnapshot:
		return logv1.Kind_KIND_SNAPSHOT, op.RestoreSnapshot.GetName()
	case *logv1.Command_CloneSnapshot:
		return logv1.Kind_KIND_SNAPSHOT, op.CloneSnapshot.GetName()

	case *logv1.Command_AddContainer:
		return logv1.Kind_KIND_IMAGE, op.AddContainer.GetDigest()
	case *logv1.Command_DeleteImage:
		return logv1.Kind_KIND_IMAGE, op.DeleteImage.GetName()
	case *logv1.Command_TagImage:
		return logv1.Kind_KIND_IMAGE, op.TagImage.GetDigest()

	case *logv1.Command_PatchTags:
		return op.PatchTags.GetKind(), op.PatchTags.GetName()
	}
	return 0, ""
}

// ApplyTags returns a copy of old with c applied.
func ApplyTags(old *logv1.Tags, c *logv1.TagChange, index uint64) *logv1.Tags {
	next := &logv1.Tags{
		Labels:         PatchMap(old.GetLabels(), c.GetRemoveLabels(), c.GetLabels()),
		Annotations:    PatchMap(old.GetAnnotations(), c.GetRemoveAnnotations(), c.GetAnnotations()),
		LabelsRevision: old.GetLabelsRevision(),
	}
	if !maps.Equal(old.GetLabels(), next.Labels) {
		next.LabelsRevision = index
	}
	return next
}

// PatchMap returns a copy of old without the keys in remove, and with those of set. The key "*" removes all.
func PatchMap(old map[string]string, remove []string, set map[string]string) map[string]string {
	next := map[string]string{}
	maps.Copy(next, old)
	for _, k := range remove {
		if k == "*" {
			clear(next)
		}
		delete(next, k)
	}
	maps.Copy(next, set)
	return next
}

// AddsData reports whether commands of this kind can enlarge the state without another limit.
func AddsData(cmd *logv1.Command) bool {
	switch cmd.Op.(type) {
	case *logv1.Command_CreateVm, *logv1.Command_UpdateVm, *logv1.Command_RollbackVm, *logv1.Command_BuildVm, *logv1.Command_SetHostKey,
		*logv1.Command_CreateSnapshot, *logv1.Command_CloneSnapshot, *logv1.Command_RestoreSnapshot,
		*logv1.Command_StageVolumes, *logv1.Command_RestoreBackup,
		*logv1.Command_CreateVolume, *logv1.Command_CreateNetwork, *logv1.Command_TagImage, *logv1.Command_AddContainer, *logv1.Command_PutSecret:
		return true
	}
	return len(cmd.Tags.GetLabels()) > 0 || len(cmd.Tags.GetAnnotations()) > 0
}

// RequestRevision returns the revision in a request id, or false if the id is not in canonical form.
func RequestRevision(id string) (revision uint64, ok bool) {
	digits, random, _ := strings.Cut(id, "-")
	revision, err := strconv.ParseUint(digits, 10, 64)
	isCanonicalNumber := err == nil && strconv.FormatUint(revision, 10) == digits

	const randomDigits = 32
	isLowerHex := strings.Trim(random, "0123456789abcdef") == ""
	return revision, isCanonicalNumber && isLowerHex && len(random) == randomDigits
}
