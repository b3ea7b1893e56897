package alert

import "time"

// The names of the types of alerts. Each kind of problem in package core/backup is a type too, with the prefix Backup.
const (
	noQuorum       = "NoQuorum"
	hostLost       = "HostLost"
	diskFull       = "DiskFull"
	diskSlow       = "DiskSlow"
	copyMissing    = "CopyMissing"
	copyDiffers    = "CopyDiffers"
	vmDown         = "VMDown"
	vmDegraded     = "VMDegraded"
	systemMissing  = "SystemMissing"
	noFailoverHost = "NoFailoverHost"
	bugFound       = "DecisionFailed"

	superseded    = "Superseded"
	vmUnhealthy   = "VMUnhealthy"
	volumeFull    = "VolumeFull"
	volumeDamaged = "VolumeDamaged"

	tokenExpiring           = "TokenExpiring"
	nodeCertificateExpiring = "NodeCertificateExpiring"
	caExpiring              = "CAExpiring"

	kernelFailed   = "KernelFailed"
	kernelOutdated = "KernelOutdated"

	upgradeUnfinished = "UpgradeUnfinished"

	originalActive     = "OriginalActive"
	originalNotBlocked = "OriginalNotBlocked"

	certificateMissing  = "CertificateMissing"
	certificateExpiring = "CertificateExpiring"
)

// Type is a type of alert.
type Type struct {
	// GracePeriod is how long a problem must last before it is sent, because restarts and failovers cause it for a while.
	GracePeriod time.Duration
	// Meaning is the description in the manual.
	Meaning string
}

// Types contains all types of alerts, by name.
var Types = map[string]Type{
	noQuorum: {time.Minute, "A server can't reach a majority of the servers. Each such server sends the alert."},
	hostLost: {time.Minute, "A node does not respond."},
	diskFull: {0, "The disk of a host has less than 4 GiB free, or 5% if that is less. VMs whose disks grow may already be paused."},
	diskSlow: {time.Minute, "A voting server writes so slowly that an election could outlast the lease. The advice names a lease that suits its disk."},
	vmDown:   {5 * time.Minute, "A started VM or a container of a pod does not run, or keeps crashing."},
	bugFound: {0, "The leader has discarded a decision because of a bug in Blixard. A request has failed, or the work for one VM or volume is set aside."},

	vmDegraded: {time.Minute, "A NixOS guest has failed units, lacks its address, is in emergency mode or does not finish its boot. Or the disk of a VM hangs."},

	// A program may be unhealthy while its database restarts.
	vmUnhealthy: {3 * time.Minute, "A running VM or container fails its health check, or has not become healthy after its start period."},

	// A host may read a superblock while the guest writes it.
	volumeDamaged: {time.Minute, "The ext4 file system of a volume or a disk has recorded an error, or its superblock is invalid."},
	volumeFull:    {time.Minute, "A volume or a disk that a started VM writes has used 90% of its space or its inodes."},

	tokenExpiring: {0, "An API token expires within 14 days, and is in the last quarter of its life. Tokens of less than a day have no alert."},
	caExpiring:    {0, "The CA of the cluster expires within 90 days."},

	// A node that was off for months renews its certificate after its start.
	nodeCertificateExpiring: {5 * time.Minute, "A node has failed to renew its certificate, which expires within 21 days."},

	superseded: {0, "The cluster was restored on another machine, so a server shuts down its VMs. Each such server sends the alert once, and never resolves it."},

	kernelFailed:   {time.Minute, "A new kernel or agent did not boot, so a VM has returned to its previous one."},
	kernelOutdated: {0, "VMs that are not pinned have lacked the current kernel or agent for 30 days."},

	// The admin who has upgraded the last node may be about to raise the version.
	upgradeUnfinished: {15 * time.Minute, "All nodes are upgraded, but the cluster version is not raised. The message names the repairs that wait for that."},

	originalActive:     {0, "The old service of a VM that was taken over from microvm.nix is active, or its runner was started by hand."},
	originalNotBlocked: {0, "A host can't block the old service of a VM that was taken over from microvm.nix."},

	// By default, an absent copy is replaced after 10 minutes.
	copyMissing: {15 * time.Minute, "A volume has fewer in-sync copies than it should."},
	copyDiffers: {0, "A verification has found a damaged copy of a volume."},

	// An update is copied in seconds, and a new standby gets a whole system in minutes.
	systemMissing:  {10 * time.Minute, "A Nix VM would not start on another host, because none has its built system or can copy it."},
	noFailoverHost: {15 * time.Minute, "A VM would not start on any host that has its copies, for example because other VMs would take the room."},

	certificateMissing:  {15 * time.Minute, "A domain has no certificate."},
	certificateExpiring: {0, "The certificate of a domain should have been renewed. The message says how many days are left."},

	"BackupFailed":       {0, "A backup has failed, or old backups could not be pruned."},
	"BackupOverdue":      {0, "A backup is late by 6 hours, or by a whole period of its schedule."},
	"BackupIncomplete":   {0, "The newest backup of a VM lacks a share or a disk at a path of its host, which has not opted out."},
	"BackupMissedChange": {0, "A complete read of a volume has found a change that may be missing from earlier backups."},
	"BackupMissing":      {0, "Backups have vanished from the repository. Nothing is pruned until they return, or you give them up."},
	"BackupOtherWriter":  {0, "Another cluster has written to the repository. Nothing is pruned until you run `blixard backup resume-pruning`."},
	"BackupExposed":      {0, "A server that had access to the repository was evicted, so you need a new repository."},
	"BackupNoServer":     {0, "The server with the repository's directory has left, so you need a new repository."},
}
