package vmm

import "github.com/blixard/blixard/proto/vocab"

// A host knows from its record of a VM which run it has begun. If that record is unreadable, the assigned run looks
// new, and a service simply starts again. A one-off must not, so its assigned run counts as begun.
//
// Suppose that job has appended to a ledger on n2, and a power cut damages the record. n2 then finds a directory that
// belongs to no instance. It reports the run as interrupted, and keeps the directory until the cluster has recorded
// that. Otherwise the next daemon would find nothing of job, and start it.

// lacksRecord reports whether the VM has files whose record is lost.
func (r Report) lacksRecord() bool {
	isOnlyBuilt := r.Instance.Index != 0 && r.Instance.Attempt == 0
	return r.Liveness != Absent && r.RunGeneration == 0 && !isOnlyBuilt
}

// assumeRunHasBegun counts the assigned run of a one-off without a record as begun. A later request starts it again.
func (u *Unit) assumeRunHasBegun() {
	knowsRun := u.runGeneration != 0 || !u.Seen.lacksRecord()
	if knowsRun || !u.Want.GetSpec().GetOneOff() || u.isMigrationTarget() {
		return
	}
	u.runGeneration = u.Want.RunGeneration

	// Without a reboot, the run directory still has the instance and its exit.
	if u.Seen.Instance.Attempt > 0 {
		return
	}
	u.attempt = 1
	u.exitedAttempt = u.attempt
	u.incarnation = u.Want.GetIncarnation().GetIndex()
	u.specGeneration = u.Want.SpecGeneration
	u.lastExit = &Exit{
		Code:    codeSIGKILL,
		Reason:  vocab.HostRestarted,
		Message: "the host has lost its record of the VM, which may have run",
	}
}
