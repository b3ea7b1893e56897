package text

// The waits of a restored cluster.
var (
	RestoreUnconfirmed = define("RestoreUnconfirmed",
		"the cluster was restored, and a machine of the old cluster may still run VMs; 'blixard cluster confirm-off' ends the wait", "")
	VolumeUnlocated = define("VolumeUnlocated",
		"the cluster was restored, and none of its disks has been chosen yet; 'blixard cluster accept-disks' lists them", "")
	DisksApart = define("DisksApart", "the volume %[1]s is on %[2]s, and %[3]s is on %[4]s; a VM needs all its disks on one host, "+
		"so remove one of them from the VM, or give them 2 copies until it runs", "")
	DiskUnlocated = define("DiskUnlocated", "the VM waits for its disk %[1]s: %[2]s", "")
)

// Why locating a volume does not end by itself.
var (
	LocateUnconfirmed  = define("LocateUnconfirmed", "a machine of the old cluster may still write to the volume", "")
	LocateAwaitsHost   = define("LocateAwaitsHost", "the host %[1]s has not reported its disks", "")
	LocateLacksReports = define("LocateLacksReports", "a machine that is off or was removed may have newer data", "")
	LocateFoundNothing = define("LocateFoundNothing", "no host has reported a complete disk", "")
	LocateLacksLabel   = define("LocateLacksLabel", "the age of one of its disks is unknown", "")
	LocateFoundOther   = define("LocateFoundOther", "the volume was created again after the backup", "")
	LocateFoundOlder   = define("LocateFoundOlder", "the volume had later writes than the newest complete disk has", "")
	LocateLacksCopy    = define("LocateLacksCopy", "another copy of the volume was not found, and may be newer", "")
	LocateFoundRivals  = define("LocateFoundRivals", "two of its disks were written independently of each other", "")
	LocateMayReplace   = define("LocateMayReplace", "its VM has on_host_loss replace, and may have got a new disk since", "")
)

// The refusals and events of locating.
var (
	AcceptUnconfirmed = define("AcceptUnconfirmed", "no disk can be accepted while a machine of the old cluster may still write it",
		"confirm the old machines first, with 'blixard cluster confirm-off'")
	AcceptAlreadyLocated = define("AcceptAlreadyLocated", "the volume %[1]s does not wait for a choice, or is named twice",
		"'blixard cluster accept-disks' lists the volumes that wait")
	AcceptNotFound = define("AcceptNotFound", "the chosen disk of the volume %[1]s is incomplete, or its host has not reported it",
		"'blixard cluster accept-disks' lists the disks that were found")
	VolumeStillUnlocated = define("VolumeStillUnlocated", "the cluster was restored, and no disk of the volume %[1]s has been chosen yet",
		"choose one with 'blixard cluster accept-disks'")
	NodeHasFoundFiles = define("NodeHasFoundFiles", "the cluster was restored, and the host %[1]s may have the newest disk of a volume",
		"finish the restore with 'blixard cluster restore'; if the machine is gone, run 'blixard node remove --lost %[1]s'")
	NodeHasLastSystem = define("NodeHasLastSystem", "only the host %[1]s has a Nix system of %[2]s",
		"try again when another host with Nix has copied it, or delete %[2]s; if the machine is gone, run 'blixard node remove --lost %[1]s'")

	VolumeFound    = define("VolumeFound", "the volume %[1]s continues with its newest disk, on %[2]s", "")
	VolumeAccepted = define("VolumeAccepted", "an operator has accepted the disk on %[2]s for the volume %[1]s", "")
	VolumeEmptied  = define("VolumeEmptied", "an operator has accepted that the volume %[1]s begins again without its data", "")
)

// The volumes that get their data from a backup.
var (
	BackupAccepted   = define("BackupAccepted", "an operator has accepted a backup for the volume %[1]s", "")
	PopulateWaits    = define("PopulateWaits", "not restored yet; it waits for its turn, or for a host with room for it and its VM", "")
	PopulateProgress = define("PopulateProgress", "being restored to %[1]s: %[2]s percent", "")
	PopulateFailed   = define("PopulateFailed", "its restore from the backup has failed, and is tried again: %[1]s", "")

	NothingToPopulate = define("NothingToPopulate", "no volume with the uid %[1]s waits for the data of a backup",
		"'blixard cluster restore' lists the volumes that wait")
	NoHostToPopulate = define("NoHostToPopulate", "no host is suitable for the volume %[1]s and its VM",
		"add a host with 'blixard node invite'")
	VolumeStillUnpopulated = define("VolumeStillUnpopulated", "the cluster was restored, and the volume %[1]s does not have the data of its backup yet",
		"wait for the data; 'blixard cluster restore' shows the progress")
)
