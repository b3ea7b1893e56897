package text

// The sentences about the deletion of backups on request.
var (
	BackupsDeleted = define("BackupsDeleted", "%[1]s has requested the deletion of backups: %[2]s", "")

	BackupNameAmbiguous = define("BackupNameAmbiguous",
		"%[1]q matches the id of a backup, and also another id or a name",
		"use more digits of the ids, which 'blixard backup list -o json' shows")
	DeletionAwaitsRestore = define("DeletionAwaitsRestore",
		"no backup is deleted while a restore needs the repository",
		"repeat the command after the restore")
	DeletionBesideOtherWriter = define("DeletionBesideOtherWriter",
		"no backup is deleted, because another cluster has written to the repository",
		"'blixard backup status' shows how the pruning continues")
	DeletionWhileMissing = define("DeletionWhileMissing",
		"no backup is deleted while others are missing, because their data would be lost too",
		"'blixard backup list' shows them")
	NewestStateStays = define("NewestStateStays",
		"the newest backup of the cluster can't be deleted, because a recovery begins with it",
		"make a newer one first: 'blixard backup create'")
	NoBackupNamed = define("NoBackupNamed",
		"no backup of this cluster has the id %[1]q, or a project, a VM or a volume with that name",
		"'blixard backup list' shows the backups")
)
