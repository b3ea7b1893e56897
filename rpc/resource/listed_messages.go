package resource

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// The message about a failure may quote a health check, a hypervisor, Nix or the ingress, and they repeat their arguments.
// So a viewer reads a message only if its reason or type is listed here.

// listedReasons have a message that quotes nothing.
var listedReasons = []vocab.VMReason{
	vocab.Created, vocab.StartAsked, vocab.RestoreAsked, vocab.Uncordoned, vocab.Placed, vocab.Released, vocab.NoHostFits,
	vocab.NoHostCan, vocab.DiskMissing, vocab.ShareMissing, vocab.RestoreUnconfirmed, vocab.DisksSearched, vocab.DisksRestoring,
	vocab.HostSilent, vocab.Suspended, vocab.HostRefused, vocab.HostLost, vocab.HostReturned, vocab.HostDrained, vocab.HostShutdown,
	vocab.NoLease, vocab.DiskFull, vocab.DiskHung, vocab.Building, vocab.Cancelled, vocab.Waiting, vocab.Starting, vocab.Restoring,
	vocab.Booting, vocab.Switching, vocab.BootOverdue, vocab.Degraded, vocab.Running, vocab.Paused, vocab.Stopping, vocab.Stopped,
	vocab.NotAssigned, vocab.Abandoned, vocab.Removed, vocab.Moving, vocab.Incoming, vocab.HandedOver, vocab.Switched,
	vocab.TakingOver, vocab.OutOfMemory, vocab.Rebooted, vocab.Lapsed, vocab.BootTimedOut, vocab.OriginalOn, vocab.PortTaken,
	vocab.Starved, vocab.Displaced, vocab.HostRestarted,
}

// reasonsWithCause have a message that begins with a sentence of Blixard.
var reasonsWithCause = []vocab.VMReason{vocab.Exited, vocab.Unhealthy, vocab.Panicked, vocab.Killed, vocab.Deleting}

// listedEvents have a message that quotes nothing.
var listedEvents = []vocab.EventType{
	vocab.EventVMStartRequested, vocab.EventVMStopRequested, vocab.EventVMRestartRequested, vocab.EventVMPauseRequested,
	vocab.EventVMResumeRequested, vocab.EventVMUpdated, vocab.EventVMRolledBack, vocab.EventVMRefreshed, vocab.EventVMKernelChanged,
	vocab.EventVMDeleted, vocab.EventVMPlaced, vocab.EventVMReleased, vocab.EventVMHeld, vocab.EventVMUnreachable,
	vocab.EventVMHostLost, vocab.EventVMSuspended, vocab.EventVMContinued, vocab.EventVMExited, vocab.EventVMKilled,
	vocab.EventVMCrashLoop, vocab.EventVMHealthy, vocab.EventVMPaused, vocab.EventVMResumed, vocab.EventVMMoving,
	vocab.EventVMMigrating, vocab.EventVMHandedOver, vocab.EventVMSwitched, vocab.EventVMMigrated, vocab.EventDiskMissing,
	vocab.EventDiskFound, vocab.EventDisksReplaced, vocab.EventDisksOrphaned, vocab.EventDisksGivenUp, vocab.EventShareGivenUp,
	vocab.EventPathImported, vocab.EventSnapshotRequested, vocab.EventSnapshotTaken, vocab.EventSnapshotFailed,
	vocab.EventSnapshotDeleted, vocab.EventRestoreRequested, vocab.EventRestoreLost, vocab.EventDataRestored, vocab.EventVMRestored,
	vocab.EventTrashPurged,
	vocab.EventVolumeCreated, vocab.EventVolumeProvisioned, vocab.EventVolumeGrown, vocab.EventVolumeMoved, vocab.EventVolumeFailed,
	vocab.EventVolumeLost, vocab.EventVolumeDeleted, vocab.EventVolumeFound, vocab.EventVolumeAccepted, vocab.EventCopyPlanned,
	vocab.EventCopyStalled, vocab.EventCopyAdded, vocab.EventCopyDropped, vocab.EventCopyPromoted, vocab.EventCopyFailed,
	vocab.EventCopyLost, vocab.EventCopyOutdated, vocab.EventCopyRemoved, vocab.EventCopyHealed, vocab.EventCopyVerified,
	vocab.EventCopyDiffers, vocab.EventCopyRepaired, vocab.EventRepairCancelled, vocab.EventRecoveryRequested,
	vocab.EventRecoveryCancelled, vocab.EventVolumeRecovered, vocab.EventHostEpoch, vocab.EventHostRefused, vocab.EventHostCloned,
	vocab.EventHostSuspect, vocab.EventHostResponding, vocab.EventHostFenced, vocab.EventHostOff, vocab.EventHostNotOff,
	vocab.EventHostShuttingDown, vocab.EventHostShutDown, vocab.EventHostShutdownCancelled, vocab.EventHostDiskHung,
	vocab.EventHostDiskResponds, vocab.EventHostCorrected, vocab.EventNodeAdded, vocab.EventNodeMoved, vocab.EventNodeCordoned,
	vocab.EventNodeUncordoned, vocab.EventNodeDraining, vocab.EventNodeDrained, vocab.EventNodeRemoved, vocab.EventNodeLost,
	vocab.EventNodeReadmitted, vocab.EventNodePromoted, vocab.EventNodeDemoted, vocab.EventServerAbsent, vocab.EventServerReturned,
	vocab.EventVoteGained, vocab.EventVoteLost, vocab.EventNodeAddressFound, vocab.EventNodeAddressAccepted, vocab.EventNetworkCreated,
	vocab.EventNetworkDeleted, vocab.EventHostPortsAllowed, vocab.EventHostPortsClosed, vocab.EventAddressAdded,
	vocab.EventAddressUpdated, vocab.EventAddressDeleted, vocab.EventAddressAssigned, vocab.EventAddressUnassigned,
	vocab.EventAddressInUse, vocab.EventAddressVerified, vocab.EventUserLoggedIn, vocab.EventUserChanged, vocab.EventUserRemoved,
	vocab.EventTokenCreated, vocab.EventTokenRevoked, vocab.EventAuthorityReplaced, vocab.EventAccessReviewed, vocab.EventVMEntered,
	vocab.EventDataExported, vocab.EventSecretCreated, vocab.EventSecretReplaced, vocab.EventSecretGranted, vocab.EventSecretDeleted,
	vocab.EventSettingsChanged, vocab.EventBackupsEnabled, vocab.EventBackupsDisabled, vocab.EventBackupsMissing,
	vocab.EventBackupsGivenUp, vocab.EventPruningResumed, vocab.EventBackupsDeleted, vocab.EventWebhookChanged, vocab.EventPinsSet,
	vocab.EventKernelSet, vocab.EventImageDeleted, vocab.EventArtifactCollected, vocab.EventClusterVersionRaised,
	vocab.EventClusterRestored, vocab.EventOldClusterOff,
}

// listedAlerts have a message that quotes nothing, like the alerts about backups.
var listedAlerts = []string{
	"NoQuorum", "HostLost", "DiskFull", "DiskSlow", "CopyMissing", "CopyDiffers", "VMDegraded", "SystemMissing", "NoFailoverHost",
	"Superseded", "VolumeFull", "VolumeDamaged", "TokenExpiring", "NodeCertificateExpiring", "CAExpiring", "KernelOutdated",
	"UpgradeUnfinished",
}

// alertsWithCause have a message that begins with a sentence of Blixard.
var alertsWithCause = []string{"VMDown", "VMUnhealthy", "KernelFailed", "CertificateMissing", "CertificateExpiring", "OriginalActive", "OriginalNotBlocked"}

// withoutCause returns a message of the form "PROBLEM: CAUSE" with a hidden cause.
func withoutCause(message string) string {
	problem, _, hasCause := strings.Cut(text.Sentence(message), ": ")
	if !hasCause {
		return problem
	}
	return problem + ": " + vmspec.HiddenValue
}

func statusMessage(status proto.Message, _, message string) string {
	return ofReason(vocab.VMReason(status.(interface{ GetReason() string }).GetReason()), message)
}

// ofReason returns what a viewer reads of the message in a VM's status or failure.
func ofReason(reason vocab.VMReason, message string) string {
	switch {
	case slices.Contains(listedReasons, reason):
		return message
	case slices.Contains(reasonsWithCause, reason):
		return withoutCause(message)
	}
	return vmspec.HiddenValue
}

func migrationMessage(migration proto.Message, _, message string) string {
	return ofMigration(logv1.MigrationState(migration.(*blixardv1.VMMigration).State), message)
}

// ofMigration shows the message of a move that has not failed.
func ofMigration(state logv1.MigrationState, message string) string {
	switch state {
	case logv1.MigrationState_MIGRATION_STATE_PREPARING, logv1.MigrationState_MIGRATION_STATE_SENDING,
		logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, logv1.MigrationState_MIGRATION_STATE_SWITCHED,
		logv1.MigrationState_MIGRATION_STATE_DONE, logv1.MigrationState_MIGRATION_STATE_LEAVING:
		return message
	}
	return vmspec.HiddenValue
}

func eventMessage(event proto.Message, _, message string) string {
	if slices.Contains(listedEvents, vocab.TypeOf(event.(*blixardv1.Event))) {
		return message
	}
	return vmspec.HiddenValue
}

func alertMessage(alert proto.Message, _, message string) string {
	kind := alert.(*blixardv1.Alert).Type
	switch {
	case slices.Contains(listedAlerts, kind), strings.HasPrefix(kind, "Backup"):
		return message
	case slices.Contains(alertsWithCause, kind):
		return withoutCause(message)
	}
	return vmspec.HiddenValue
}
