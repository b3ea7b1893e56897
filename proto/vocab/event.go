package vocab

// EventType says what an event of the cluster reports. The message of the event has the details.
type EventType string

// TypeOf returns the type of an event. The result is empty for a nil event.
func TypeOf(event interface{ GetType() string }) EventType { return EventType(event.GetType()) }

// The events of requests for a VM.
const (
	EventVMStartRequested   EventType = "VMStartRequested"
	EventVMStopRequested    EventType = "VMStopRequested"
	EventVMRestartRequested EventType = "VMRestartRequested"
	EventVMPauseRequested   EventType = "VMPauseRequested"
	EventVMResumeRequested  EventType = "VMResumeRequested"
	EventVMUpdated          EventType = "VMUpdated"
	EventVMRolledBack       EventType = "VMRolledBack"
	EventVMRefreshed        EventType = "VMRefreshed"     // the VM is built again from the same spec
	EventVMKernelChanged    EventType = "VMKernelChanged" // a start that a user has asked for takes another kernel or agent
	EventVMKernelFailed     EventType = "VMKernelFailed"  // the new kernel did not boot, and the VM returns to its previous one
	EventVMDeleted          EventType = "VMDeleted"
)

// The events of a VM's placement and health.
const (
	EventVMPlaced      EventType = "VMPlaced"
	EventVMReleased    EventType = "VMReleased"    // the VM has no host any more
	EventVMNotStarted  EventType = "VMNotStarted"  // the start failed; another host tries it
	EventVMHeld        EventType = "VMHeld"        // the VM is stopped and stays on a host that is being drained
	EventVMUnreachable EventType = "VMUnreachable" // the VM stays on a host that does not respond
	EventVMHostLost    EventType = "VMHostLost"    // the VM stays on a host that was fenced
	EventVMSuspended   EventType = "VMSuspended"   // the host gets no lease, so it freezes the VM, unless its machine is off
	EventVMContinued   EventType = "VMContinued"   // the host has reported the end of a suspension
	EventVMExited      EventType = "VMExited"      // an attempt has ended by itself with exit code 0
	EventVMKilled      EventType = "VMKilled"      // the host has killed the guest after its grace period, or at the end of its lease
	EventVMFailed      EventType = "VMFailed"
	EventVMCrashLoop   EventType = "VMCrashLoop"
	EventVMUnhealthy   EventType = "VMUnhealthy"
	EventVMHealthy     EventType = "VMHealthy"
	EventVMPaused      EventType = "VMPaused"  // the host's disk is full
	EventVMResumed     EventType = "VMResumed" // the host's disk has space again
)

// The events of a VM's move to another host.
const (
	EventVMMoving      EventType = "VMMoving"     // the cluster has decided that the VM leaves its host
	EventVMMigrating   EventType = "VMMigrating"  // a move has begun
	EventVMHandedOver  EventType = "VMHandedOver" // the guest has stopped permanently on the source
	EventVMSwitched    EventType = "VMSwitched"   // the VM is assigned to the target
	EventVMMigrated    EventType = "VMMigrated"
	EventVMNotMigrated EventType = "VMNotMigrated"
)

// The events of a VM's own disks and shared directories.
const (
	EventDiskMissing   EventType = "DiskMissing"
	EventDiskFound     EventType = "DiskFound"
	EventDisksReplaced EventType = "DisksReplaced" // the VM starts with empty disks because its host was lost
	EventDisksOrphaned EventType = "DisksOrphaned" // a host keeps the disks that the VM has left
	EventDisksGivenUp  EventType = "DisksGivenUp"
	EventShareGivenUp  EventType = "ShareGivenUp"
	EventPathImported  EventType = "PathImported" // a disk has replaced a share or an image of the host
)

// The events of snapshots.
const (
	EventSnapshotRequested EventType = "SnapshotRequested"
	EventSnapshotTaken     EventType = "SnapshotTaken"
	EventSnapshotFailed    EventType = "SnapshotFailed"
	EventSnapshotDeleted   EventType = "SnapshotDeleted"
	EventRestoreRequested  EventType = "RestoreRequested"
	EventRestoreLost       EventType = "RestoreLost"  // the VM starts without the snapshot that it should resume from
	EventDataRestored      EventType = "DataRestored" // a VM or a volume has the data of a backup, or of an orphaned or deleted disk
	EventVMRestored        EventType = "VMRestored"
)

// The events of volumes.
const (
	EventVolumeCreated     EventType = "VolumeCreated"     // the cluster has recorded the volume
	EventVolumeProvisioned EventType = "VolumeProvisioned" // a host has created its file
	EventVolumeGrown       EventType = "VolumeGrown"
	EventVolumeMoved       EventType = "VolumeMoved"
	EventVolumeFailed      EventType = "VolumeFailed"
	EventVolumeLost        EventType = "VolumeLost"
	EventVolumeDeleted     EventType = "VolumeDeleted"
	EventTrashPurged       EventType = "TrashPurged"    // a host has purged deleted disks early, to free space
	EventVolumeFound       EventType = "VolumeFound"    // a restored cluster has found the volume on a host
	EventVolumeAccepted    EventType = "VolumeAccepted" // a user has chosen the data of a volume after a restore
)

// The events of the copies of a volume.
const (
	EventCopyPlanned       EventType = "CopyPlanned"
	EventCopyStalled       EventType = "CopyStalled"  // the copy does not catch up
	EventCopyAdded         EventType = "CopyAdded"    // the copy is in sync
	EventCopyDropped       EventType = "CopyDropped"  // the copy is not in sync any more
	EventCopyPromoted      EventType = "CopyPromoted" // the copy is the writer now
	EventCopyFailed        EventType = "CopyFailed"
	EventCopyLost          EventType = "CopyLost"
	EventCopyOutdated      EventType = "CopyOutdated" // the file has gone back in time or has writes that the writer has lost
	EventCopyRemoved       EventType = "CopyRemoved"
	EventCopyHealed        EventType = "CopyHealed" // unreadable blocks were replaced from another copy
	EventCopyVerified      EventType = "CopyVerified"
	EventCopyDiffers       EventType = "CopyDiffers"
	EventCopyRepaired      EventType = "CopyRepaired"
	EventRepairCancelled   EventType = "RepairCancelled"
	EventRecoveryRequested EventType = "RecoveryRequested"
	EventRecoveryCancelled EventType = "RecoveryCancelled"
	EventVolumeRecovered   EventType = "VolumeRecovered" // the volume continues with a copy that was not in sync
)

// The events of a host and its leases.
const (
	EventHostEpoch             EventType = "HostEpoch"      // a boot of the host has got an epoch
	EventHostRefused           EventType = "HostRefused"    // a boot gets no epoch because it may run on another machine
	EventHostCloned            EventType = "HostCloned"     // a boot runs at the same time as the boot with the epoch
	EventHostSuspect           EventType = "HostSuspect"    // the host has missed renewals or the Grants don't reach it
	EventHostResponding        EventType = "HostResponding" // a suspect host responds again
	EventHostFenced            EventType = "HostFenced"     // the epoch has ended: its VMs may start elsewhere
	EventHostOff               EventType = "HostOff"        // an operator has confirmed that the machine is off
	EventHostNotOff            EventType = "HostNotOff"     // such a machine responds
	EventHostShuttingDown      EventType = "HostShuttingDown"
	EventHostShutDown          EventType = "HostShutDown"
	EventHostShutdownCancelled EventType = "HostShutdownCancelled"
	EventHostDiskHung          EventType = "HostDiskHung"
	EventHostDiskResponds      EventType = "HostDiskResponds"
	EventHostCorrected         EventType = "HostCorrected" // the assignments on a host differed from the state
)

// The events of the members of the cluster.
const (
	EventNodeAdded      EventType = "NodeAdded"
	EventNodeMoved      EventType = "NodeMoved" // the node has another address
	EventNodeCordoned   EventType = "NodeCordoned"
	EventNodeUncordoned EventType = "NodeUncordoned"
	EventNodeDraining   EventType = "NodeDraining"
	EventNodeDrained    EventType = "NodeDrained"
	EventNodeRemoved    EventType = "NodeRemoved"
	EventNodeLost       EventType = "NodeLost"       // the node was removed as lost
	EventNodeReadmitted EventType = "NodeReadmitted" // the node has joined the restored cluster
	EventNodePromoted   EventType = "NodePromoted"
	EventNodeDemoted    EventType = "NodeDemoted"
	EventServerAbsent   EventType = "ServerAbsent"
	EventServerReturned EventType = "ServerReturned"
	EventVoteGained     EventType = "VoteGained"
	EventVoteLost       EventType = "VoteLost"
)

// The events of the addresses that nodes report.
const (
	EventNodeAddressFound    EventType = "NodeAddressFound" // the address is outside the node's known subnets
	EventNodeAddressAccepted EventType = "NodeAddressAccepted"
)

// The events of networks and floating addresses.
const (
	EventNetworkCreated    EventType = "NetworkCreated"
	EventNetworkDeleted    EventType = "NetworkDeleted"
	EventHostPortsAllowed  EventType = "HostPortsAllowed"
	EventHostPortsClosed   EventType = "HostPortsClosed"
	EventAddressAdded      EventType = "AddressAdded"
	EventAddressUpdated    EventType = "AddressUpdated"
	EventAddressDeleted    EventType = "AddressDeleted"
	EventAddressAssigned   EventType = "AddressAssigned"
	EventAddressUnassigned EventType = "AddressUnassigned"
	EventAddressInUse      EventType = "AddressInUse"    // another machine answers for the address
	EventAddressVerified   EventType = "AddressVerified" // no other machine answers for the address
)

// The events of users, tokens and secrets.
const (
	EventUserLoggedIn      EventType = "UserLoggedIn"
	EventUserChanged       EventType = "UserChanged"
	EventUserRemoved       EventType = "UserRemoved"
	EventTokenCreated      EventType = "TokenCreated"
	EventTokenRevoked      EventType = "TokenRevoked"
	EventAuthorityReplaced EventType = "AuthorityReplaced" // the cluster has a new CA
	EventAccessReviewed    EventType = "AccessReviewed"    // the users and tokens of a backup work again
	EventVMEntered         EventType = "VMEntered"         // a user has begun an exec, a copy or a console
	EventDataExported      EventType = "DataExported"      // a user has got keys, a disk or an image
	EventSecretCreated     EventType = "SecretCreated"
	EventSecretReplaced    EventType = "SecretReplaced"
	EventSecretGranted     EventType = "SecretGranted" // the spec of a VM has gained a secret
	EventSecretDeleted     EventType = "SecretDeleted"
)

// The events of the cluster as a whole.
const (
	EventDecisionFailed       EventType = "DecisionFailed" // the leader has discarded a decision because of a bug
	EventSettingsChanged      EventType = "SettingsChanged"
	EventBackupsEnabled       EventType = "BackupsEnabled" // also for new settings
	EventBackupsDisabled      EventType = "BackupsDisabled"
	EventBackupsMissing       EventType = "BackupsMissing" // backups have vanished from the repository
	EventBackupsGivenUp       EventType = "BackupsGivenUp" // an admin has accepted their loss
	EventPruningResumed       EventType = "PruningResumed" // an admin has confirmed that another writer of the repository has ended
	EventBackupsDeleted       EventType = "BackupsDeleted" // an admin has requested their deletion
	EventWebhookChanged       EventType = "WebhookChanged"
	EventPinsSet              EventType = "PinsSet"
	EventKernelSet            EventType = "KernelSet"
	EventImageDeleted         EventType = "ImageDeleted"
	EventArtifactCollected    EventType = "ArtifactCollected"    // an unused file was deleted
	EventClusterVersionRaised EventType = "ClusterVersionRaised" // a request has needed a newer cluster version
	EventClusterRestored      EventType = "ClusterRestored"
	EventOldClusterOff        EventType = "OldClusterOff" // each machine from before the restore has rejoined or stays off
)
