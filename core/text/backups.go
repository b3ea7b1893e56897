package text

const scheduleForms = "hourly, daily, weekly, a time such as 03:00 or 'sun 03:00', or an interval that divides a day, such as 'every 6h'"

// The sentences about scheduled backups and the webhook. No argument is a credential or the webhook's URL.
var (
	BackupsEnabled  = define("BackupsEnabled", "backups are enabled, with the schedule %[1]s, in %[2]s", "")
	BackupsDisabled = define("BackupsDisabled", "backups are disabled", "")
	BackupsMissing  = define("BackupsMissing", "backups have vanished from the repository: %[1]s", "")
	BackupsGivenUp  = define("BackupsGivenUp", "missing backups are given up: %[1]s", "")
	PruningResumed  = define("PruningResumed", "generation %[2]s of the cluster %[1]s is confirmed to write no more backups", "")
	WebhookSet      = define("WebhookSet", "alerts have a new webhook", "")
	WebhookRemoved  = define("WebhookRemoved", "alerts have no webhook", "")

	BackupAwaitsRestore = define("BackupAwaitsRestore",
		"backups wait for the restore of the cluster",
		"'blixard cluster status' shows what the restore waits for")
	BackupOfOwnDisk = define("BackupOfOwnDisk",
		"the volume %[1]s is a disk of the VM %[2]s, and is backed up with it",
		"use 'blixard vm update %[2]s --backup SCHEDULE'")
	BackupPolicyInvalid   = define("BackupPolicyInvalid", "%[1]q is not a schedule", "use off, "+scheduleForms)
	BackupServerMissing   = define("BackupServerMissing", "the cluster has no server named %[1]q", "'blixard node list' shows the servers")
	BackupSettingMissing  = define("BackupSettingMissing", "backups require this setting", "give it a value")
	BackupWithoutLock     = define("BackupWithoutLock", "the session does not have the lock of the backups", "create a session with that lock")
	RepositoryStillNeeded = define("RepositoryStillNeeded",
		"the repository can't be changed, because volumes still wait for their data from the present one",
		"'blixard cluster restore' lists them; add hosts for them, or delete them")
	BackupsNotEnabled = define("BackupsNotEnabled", "backups are not enabled", "run 'blixard backup enable TARGET'")
	NotBackedUp       = define("NotBackedUp",
		"%[1]s has no data yet, or is excluded from backups",
		"'blixard backup status' shows what is not covered")
	NoBackupMissing = define("NoBackupMissing",
		"no backup is recorded as missing",
		"'blixard backup create' compares the repository with the backups that it should have")
	ScheduleInvalid = define("ScheduleInvalid", "%[1]q is not a schedule", "use "+scheduleForms)
	SettingTooLong  = define("SettingTooLong", "the value has %[1]s bytes", "use at most %[2]s")
)
