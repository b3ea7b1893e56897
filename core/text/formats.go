package text

// The next steps for data in a format that this version no longer reads. The state does not store these sentences.
const (
	// OldDataAdvice is for a data directory, or a cluster that still runs the old version.
	OldDataAdvice = "nothing was changed: with the old version, first " + leaveOldVersion

	// OldBackupAdvice is for the file of 'cluster save-state', and for a repository.
	OldBackupAdvice = "nothing was changed: with the old version, first restore the backup if its cluster is gone, " + leaveOldVersion +
		"; new backups need an empty target"

	leaveOldVersion = "stop all VMs and export the volumes ('blixard volume export NAME FILE.tar'), " +
		"and keep the disks in 'blixard disk list' as docs/spec/upgrade.md describes; " +
		"then create a new cluster with empty data directories, and import them"
)
