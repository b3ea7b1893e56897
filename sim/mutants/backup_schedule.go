package mutants

import (
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
)

// scheduleBugs are the bugs of scheduled backups.
var scheduleBugs = []Mutant{
	scheduleBug("UnusedVolumeNotSaved", "a volume without a VM is neither saved nor reported", check.BackupReported, check.BackupHappens),
	scheduleBug("OverdueNeedsWorker", "a late backup is reported only while a server works", check.BackupReported),
	scheduleBug("FailedBackupNotRepeated", "a failed backup waits for a request", check.BackupHappens),
	scheduleBug("EachServerTakesBackups", "servers with different clocks repeat each other's backups", check.BackupIsDue),
	scheduleBug("OptOutNotListed", "a volume whose backups are off seems to be covered", check.GapListed),
	scheduleBug("DeletedVolumePruned", "a deleted volume loses its last backup", check.LastBackupKept),
	scheduleBug("PrunesBesideOtherWriter", "two living generations prune one repository", check.PrunesAlone),
	scheduleBug("UnconfirmedClusterSaves", "a restored cluster writes to the repository before the confirmation", check.RestoreComesFirst),
}

func scheduleBug(name, what string, caught ...string) Mutant {
	return Mutant{Name: name, What: what, Caught: caught, Harder: sim.ScheduledBackups}
}
