package text

// In the sentences about one copy, the first argument is the volume and the second its host.
var (
	CopiesNeedHosts = define("CopiesNeedHosts", "%[1]s copies require as many hosts, and the cluster has %[2]s",
		"add a machine with 'blixard node invite', or ask for fewer copies")
	CopiesNeedDisks = define("CopiesNeedDisks", "the disks of %[1]s are missing, or are being restored",
		"see 'blixard vm explain %[1]s', and try again when it runs")
	CopiesNeedConfig = define("CopiesNeedConfig", "copies require the list of the flake's volumes, which the spec lacks",
		"name the VM's NixOS configuration with --flake, and not a package that is a runner")
	CopiesNeedVolume = define("CopiesNeedVolume", "a flake with copies needs at least one volume",
		"add a volume, or use on_host_loss replace for a VM without data")
	CopiesOfImageName = define("CopiesOfImageName", "the volume %[1]q can't have copies",
		"give it a size, and a file name of its own with at most 64 letters, digits, dots, - and _")
	CopiesOfOtherStorage = define("CopiesOfOtherStorage", "the VM uses %[1]q, which can't have copies",
		"use a raw volume that the runner creates in the VM's directory, or remove copies")
	TooLargeToMirror = define("TooLargeToMirror", "the volume %[1]s has grown above 4 TiB, and still has the block server of its copies", "")
	StopOnce         = define("StopOnce", "stop the VM once with 'blixard vm stop %[1]s', which ends the block server", "")
	CopiesBelowSpec  = define("CopiesBelowSpec", "the VM %[1]s writes the volume, and its spec requires %[2]s copies of each disk",
		"run 'blixard vm update %[1]s --copies %[3]s'")
	CopiesOfProcess   = define("CopiesOfProcess", "a process has no disks that could have copies", "remove copies from the spec")
	CopiesOfOwnDisk   = define("CopiesOfOwnDisk", "the volume %[1]s is a disk of the VM %[2]s", "change that VM with 'blixard vm update %[2]s'")
	CopiesTooLarge    = define("CopiesTooLarge", "a disk with copies can have at most 4 TiB", "use several smaller disks")
	CopiesUnsupported = define("CopiesUnsupported", "the volume %[1]s has copies, which the VM's hypervisor can't write",
		"use QEMU, or attach the volume read-only")
	CopiesWithDevices = define("CopiesWithDevices", "a VM with PCI devices can't have copies", "remove the devices, or copies")
	CopiesWithReplace = define("CopiesWithReplace", "a VM with copies starts elsewhere with its data, and on_host_loss replace would start it with empty disks",
		"remove on_host_loss, or copies")
	CopiesToDelete = define("CopiesToDelete",
		"a copy is still to be deleted on %[1]s; if that machine is permanently lost, run 'blixard node remove --lost %[1]s'", "")
	NodeHasReplica = define("NodeHasReplica", "%[1]s has a copy of the volume %[2]s",
		"'blixard node drain %[1]s' moves its copies; if no other host can take them, add one, clear 'disk list --orphaned', or lower --copies")
	NodeHasRetiringCopy = define("NodeHasRetiringCopy", "%[1]s has a copy of the volume %[2]s, which is deleted after a last comparison with %[3]s",
		"start %[1]s and %[3]s if they are off, and repeat the command when 'blixard volume list' no longer shows that copy. "+
			"If the machine is permanently lost: 'blixard node remove --lost %[1]s'")
	CopyAdded    = define("CopyAdded", "the copy of %[1]s on %[2]s is up to date", "")
	CopyDropped  = define("CopyDropped", "the copy of %[1]s on %[2]s is not up to date any more", "")
	CopyFailed   = define("CopyFailed", "the copy of %[1]s on %[2]s has failed: %[3]s", "")
	CopyInTheWay = define("CopyInTheWay", "%[2]s gets no copy of %[1]s, because it has another file of that volume: 'blixard disk list --orphaned'", "")
	CopyLost     = define("CopyLost", "the copy of %[1]s on %[2]s has disappeared", "")
	CopyPlanned  = define("CopyPlanned", "%[2]s gets a copy of %[1]s", "")
	CopyPromoted = define("CopyPromoted", "the copy of %[1]s on %[2]s is the writer now", "")
	CopyRemoved  = define("CopyRemoved", "the copy of %[1]s on %[2]s is removed", "")

	CopiesCatchUp    = define("CopiesCatchUp", "the copies on %[1]s are catching up", "")
	CopyOnTargetLost = define("CopyOnTargetLost", "a copy on %[1]s is not up to date any more", "")
	LeavesFailedDisk = define("LeavesFailedDisk", "the VM moves to a host with an in-sync copy of its disks", "")
	NoInSyncCopy     = define("NoInSyncCopy", "has no in-sync copy of %[1]s", "")

	NoCopyBesideReader = define("NoCopyBesideReader",
		"has no in-sync copy of %[1]s, and a VM that reads a volume moves live only to such a copy: run 'blixard vm stop %[2]s' first", "")
	HostHasNoDiskFiles = define("HostHasNoDiskFiles", "lacks root or FUSE, which the copies of a NixOS VM require", "")

	RecoverFromSilent    = define("RecoverFromSilent", "%[2]s, which has the copy of %[1]s, does not respond", "wait for that host, or choose another one")
	RecoverHasInSyncCopy = define("RecoverHasInSyncCopy", "%[1]s has an in-sync copy, so nothing has to be given up for the one on %[2]s",
		"'blixard vm explain' shows if another disk of its VM needs a recovery")
	RecoverNeedless = define("RecoverNeedless", "the writer of %[1]s is on %[3]s, so the copy on %[2]s is not needed", "see 'blixard volume get %[1]s'")
	RecoverPartial  = define("RecoverPartial", "the copy of %[1]s on %[2]s is only partly caught up, so its file system may be damaged",
		"bring the writer's host back, choose another copy, or restore a backup")
	RecoverWithoutCopy = define("RecoverWithoutCopy", "%[2]s has reported no copy of %[1]s", "'blixard volume get %[1]s' lists the copies")
	RecoveryCancelled  = define("RecoveryCancelled", "%[1]s is not recovered from %[2]s, because its copies have changed", "")
	RecoveryRequested  = define("RecoveryRequested", "%[1]s is recovered from %[2]s as soon as no instance can use it", "")
	TakeOverWithCopies = define("TakeOverWithCopies", "a VM can't have copies while it takes over a directory", "add the copies afterwards")
	VolumeRecovered    = define("VolumeRecovered", "%[1]s continues with the copy on %[2]s; newer copies become orphaned disks", "")
)

// The sentences about copies that are damaged or make no progress.
var (
	CopyHasLostWrites = define("CopyHasLostWrites",
		"the copy of %[1]s on %[2]s has writes that the writer has lost, and becomes an orphaned disk: 'blixard disk list --orphaned'", "")
	CopyHealed = define("CopyHealed",
		"%[2]s could not read blocks of %[1]s, which were replaced from another copy; check the disk of that host", "")
	CopyLacksSource = define("CopyLacksSource",
		"the copy of %[1]s on %[2]s can't catch up, because %[3]s can't read some blocks; "+
			"'blixard volume repair %[1]s --from %[2]s' accepts the version of those blocks on %[2]s, which may be outdated", "")
	CopyOutdated = define("CopyOutdated", "the copy of %[1]s on %[2]s has gone back in time, and is not up to date any more", "")
	CopyTooSlow  = define("CopyTooSlow",
		"the copy of %[1]s on %[2]s is too slow to catch up, and is replaced after %[3]s if another host fits", "")
	CopyUnreachable = define("CopyUnreachable",
		"the copy of %[1]s on %[2]s does not answer the writer on %[3]s, and is replaced after %[4]s if another host fits", "")
	RecoverUnreadable = define("RecoverUnreadable", "the writer of %[1]s is on %[3]s, and needs only its unreadable blocks from %[2]s",
		"'blixard volume repair %[1]s --from %[2]s' accepts the version of those blocks on %[2]s, which may be outdated")
)

// The sentences about verifications and repairs.
var (
	CopiesHaveChanged = define("CopiesHaveChanged", "its copies have changed", "")
	CopyDiffers       = define("CopyDiffers",
		"the copy of %[1]s on %[2]s differs from the writer on %[3]s within %[4]s KiB; "+
			"'blixard volume repair %[1]s --from HOST' keeps the version of one host", "")
	CopyFilled         = define("CopyFilled", "the blocks of %[1]s that %[2]s could not read have the version of %[3]s now", "")
	CopyKept           = define("CopyKept", "the copy of %[1]s on %[2]s differs, so it becomes an orphaned disk: 'blixard disk list --orphaned'", "")
	CopyKeptUnverified = define("CopyKeptUnverified",
		"the copy of %[1]s on %[2]s could not be verified, so it becomes an orphaned disk: 'blixard disk list --orphaned'", "")
	CopyRepaired = define("CopyRepaired",
		"the copy of %[1]s on %[2]s has the version of %[3]s now; the regions that were overwritten are saved on %[2]s: 'blixard disk list --orphaned'", "")
	CopyNoLongerDiffers = define("CopyNoLongerDiffers", "the copy of %[1]s on %[2]s does not differ from the writer any more", "")
	CopyStillDiffers    = define("CopyStillDiffers", "the copy on %[1]s still differs after it was repaired", "")
	CopyVerified        = define("CopyVerified", "the copy of %[1]s on %[2]s is equal to the writer", "")
	RetiredCopyDiffers  = define("RetiredCopyDiffers",
		"the copy of %[1]s on %[2]s, which is being retired, differs from the writer on %[3]s within %[4]s KiB", "")

	RepairCancelled       = define("RepairCancelled", "the repair of %[1]s from %[2]s is cancelled, because %[3]s", "")
	RepairDuringMigration = define("RepairDuringMigration", "the VM that writes %[1]s is moving to another host", "try again when the move has ended")
	RepairNeedless        = define("RepairNeedless", "no in-sync copy of %[1]s is known to differ", "'blixard volume verify %[1]s' compares the copies")
	RepairUnderWay        = define("RepairUnderWay", "%[1]s is being repaired from %[2]s", "'blixard volume get %[1]s' shows the progress")
	RepairWhilePaused     = define("RepairWhilePaused", "the VM that writes %[1]s is paused, and can't restart", "resume or stop that VM")
	RepairWhileRead       = define("RepairWhileRead", "a VM reads %[1]s", "stop the VMs that 'blixard volume get %[1]s' lists")
	RepairWithoutSource   = define("RepairWithoutSource", "%[2]s has no in-sync copy of %[1]s, or does not respond",
		"'blixard volume get %[1]s' lists the copies")
	RestartsForRepair = define("RestartsForRepair", "the VM restarts, because a repair changes data of %[1]s that the guest may have read", "")

	VerifyDuringRestore = define("VerifyDuringRestore", "a snapshot is replacing the content of %[1]s", "try again when its copies have caught up")
	VerifyWithoutCopies = define("VerifyWithoutCopies", "%[1]s has no second in-sync copy to compare", "'blixard volume get %[1]s' lists the copies")
	VerifyWithoutWriter = define("VerifyWithoutWriter", "%[1]s has no usable writer", "'blixard volume get %[1]s' shows the reason")
)
