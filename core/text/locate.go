package text

// The waits of a restored cluster.
var (
	RestoreUnconfirmed = define("RestoreUnconfirmed",
		"the cluster was restored, and a machine of the old cluster may still run VMs; 'blixard cluster confirm-off' ends the wait", "")
	VolumeUnlocated = define("VolumeUnlocated",
		"the cluster was restored, and none of its files has been chosen yet; 'blixard cluster accept-disks' lists them", "")
	DisksApart = define("DisksApart", "the volume %[1]s is on %[2]s, and %[3]s is on %[4]s; a VM needs all its disks on one host, "+
		"so remove one of them from the VM, or give them 2 copies until it runs", "")
	DiskUnlocated = define("DiskUnlocated", "the VM waits for its disk %[1]s: %[2]s", "")
)

// Why locating a volume does not end by itself.
var (
	LocateUnconfirmed  = define("LocateUnconfirmed", "a machine of the old cluster may still write it", "")
	LocateAwaitsHost   = define("LocateAwaitsHost", "the host %[1]s has not reported its disks", "")
	LocateLacksReports = define("LocateLacksReports", "a machine that is off or was removed may have newer data", "")
	LocateFoundNothing = define("LocateFoundNothing", "no host has reported a complete file", "")
	LocateLacksLabel   = define("LocateLacksLabel", "a file has no readable label, so its age is unknown", "")
	LocateFoundOther   = define("LocateFoundOther", "the volume was created again after the backup", "")
	LocateFoundOlder   = define("LocateFoundOlder", "the labels or the backup show a later writer than the newest complete file", "")
	LocateLacksCopy    = define("LocateLacksCopy", "the label names a copy that was not found, and that may be newer", "")
	LocateFoundRivals  = define("LocateFoundRivals", "two files were written independently of each other", "")
	LocateMayReplace   = define("LocateMayReplace", "its VM has on_host_loss replace, and may have got a new disk since", "")
)

// The refusals and events of locating.
var (
	AcceptUnconfirmed = define("AcceptUnconfirmed", "no disk can be accepted while a machine of the old cluster may still write it",
		"confirm the old machines first, with 'blixard cluster confirm-off'")
	AcceptAlreadyLocated = define("AcceptAlreadyLocated", "the volume %[1]s does not wait for a choice, or is named twice",
		"'blixard cluster accept-disks' lists the volumes that wait")
	AcceptNotFound = define("AcceptNotFound", "the chosen file of the volume %[1]s is incomplete, or its host has not reported it",
		"'blixard cluster accept-disks' lists the files that were found")
	VolumeStillUnlocated = define("VolumeStillUnlocated", "the cluster was restored, and no file of the volume %[1]s has been chosen yet",
		"choose one with 'blixard cluster accept-disks'")
	NodeHasFoundFiles = define("NodeHasFoundFiles", "the cluster was restored, and the host %[1]s may have the newest file of a volume",
		"finish the restore with 'blixard cluster restore'; if the machine is gone, run 'blixard node remove --lost %[1]s'")
	NodeHasLastSystem = define("NodeHasLastSystem", "only the host %[1]s has a Nix system of %[2]s",
		"try again when another host with Nix has copied it, or delete %[2]s; if the machine is gone, run 'blixard node remove --lost %[1]s'")

	VolumeFound    = define("VolumeFound", "the volume %[1]s continues with its newest file, on %[2]s", "")
	VolumeAccepted = define("VolumeAccepted", "an operator has accepted the file on %[2]s for the volume %[1]s", "")
	VolumeEmptied  = define("VolumeEmptied", "an operator has accepted that the volume %[1]s begins again without its data", "")
)

// The volumes that get their data from a backup.
var (
	BackupAccepted   = define("BackupAccepted", "an operator has accepted a backup for the volume %[1]s", "")
	PopulateWaits    = define("PopulateWaits", "the data are queued for the copy from their backup to a host that fits", "")
	PopulateProgress = define("PopulateProgress", "the data are being copied from the backup to %[1]s: %[2]s percent", "")
	PopulateFailed   = define("PopulateFailed", "the copy from the backup has failed, and is tried again: %[1]s", "")

	NothingToPopulate = define("NothingToPopulate", "no volume with the uid %[1]s waits for the data of a backup",
		"'blixard cluster restore' lists the volumes that wait")
	NoHostToPopulate = define("NoHostToPopulate", "no host is suitable for the volume %[1]s and its VM",
		"add a host with 'blixard node invite'")
	VolumeStillUnpopulated = define("VolumeStillUnpopulated", "the cluster was restored, and the volume %[1]s does not have the data of its backup yet",
		"wait for the data; 'blixard cluster restore' shows the progress")
)
