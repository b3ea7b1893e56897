package text

// The texts about the restore of VMs and volumes from backups.
var (
	NoRoomForRestore = define("NoRoomForRestore", "no host has %[1]s MiB of free disk space for the restored data",
		"free some space, or add a host; 'blixard node list' shows the hosts")
	RestoreHostSilent = define("RestoreHostSilent", "the restored data belong on %[1]s, which does not respond",
		"if that host is gone, run 'blixard node remove %[1]s --lost'; or restore beside the original with --name")
	RestoreLacksData    = define("RestoreLacksData", "no host has the restored data for %[1]s", "run the restore again")
	RestoreMalformed    = define("RestoreMalformed", "the VMs, specs and disks of the restore do not fit each other", "choose another backup with --at")
	RestoreNeedsSession = define("RestoreNeedsSession", "a restore requires a session", "create one with SessionService.CreateSession")
	RestoreOfOtherVM    = define("RestoreOfOtherVM", "the backup is of an earlier VM named %[1]s, whose source or image the present one can't get",
		"delete the present VM first; or restore only the volumes, or beside it with --name")
	RestoreOnOtherHost = define("RestoreOnOtherHost", "the restored data are for %[1]s, but the VM %[2]s or one of its volumes is on %[3]s",
		"restore beside the original with --name, or move the VM: 'blixard vm migrate %[2]s --offline --to %[1]s'")
	RestoreOutdated     = define("RestoreOutdated", "%[1]s was deleted or replaced during the restore", "run the restore again")
	RestoreWhileMoving  = define("RestoreWhileMoving", "the VM %[1]s is moving to another host", "run the restore again after the move")
	RestoreWhileRunning = define("RestoreWhileRunning", "the VM %[1]s is not stopped, so it may still use the data that the restore replaces",
		"run 'blixard vm stop %[1]s', and then the restore again")
	VolumeStaged = define("VolumeStaged", "the volume %[1]s is receiving the data of a backup", "wait for the end of the restore")
)
