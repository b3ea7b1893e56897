package check

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client/backups"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
)

// The promises about the schedule of backups.
const (
	BackupReported = "a due backup happens or is reported"
	BackupHappens  = "a healed cluster takes its backups"
	BackupIsDue    = "a backup is taken only when it is due"
	GapListed      = "what no backup covers is listed"
)

// backupsChecker compares what the repositories have really got with what the cluster reports. It takes no time and no
// result from the statuses in the state.
//   - Two periods after its last backup, each VM, each volume and the cluster has a newer one, or is reported.
//   - A healed cluster saves all that it can read, and not more often than the schedule requires.
type backupsChecker struct {
	system *backups.System // nil in a run without scheduled backups
	// starts has the real times at which the stored backups of a uid began.
	starts map[backupKey][]int64
	// changedAt is when a uid has got its data or its schedule, and configuredAt when the cluster has.
	changedAt    map[string]int64
	configuredAt int64
	// wallOffsets has each error that a wall clock has had.
	wallOffsets []int64
}

type backupKey struct{ repository, uid string }

// backupDuty is a VM, a volume or the cluster, with the schedule that applies to it.
type backupDuty struct {
	uid, name, schedule string
	writer              *logv1.VM
}

// period returns the period of the duty in nanoseconds, or 0 if its backups are off.
func (d backupDuty) period() int64 {
	period, _ := time.ParseDuration(strings.TrimPrefix(d.schedule, "every "))
	return int64(period)
}

func (ck *backupsChecker) subscribe(w *env) {
	ck.starts = map[backupKey][]int64{}
	ck.changedAt = map[string]int64{}

	on(w, func(e backups.Started) {
		ck.system = e.System
		ck.checkEachSecond(w)
	})
	on(w, func(e backups.Saved) { ck.onSaved(w, e) })
	on(w, func(e backups.Begun) { checkTask(w, e) })
	on(w, func(e backups.Compared) { checkComparison(w, e) })
	deletedBackups{}.subscribe(w)
	r := w.Stream("retention")
	on(w, func(e backups.Pruned) {
		ck.onPruned(w, e)
		if len(e.Listed) > 0 {
			tryRetention(w, r, e.State, e.Listed)
		}
	})
	on(w, func(e world.EntryApplied) { ck.onEntry(w, e.Changes) })
	w.onGap(func(*cluster.State) { ck.configuredAt = w.Now })
}

func (ck *backupsChecker) onEntry(w *env, entry []cluster.Change) {
	cmd := w.access.acceptedCommand(entry)
	checkBackupSettings(w, cmd, entry)
	checkBackupRequests(w, cmd, entry)
	if cmd.GetEnableBackups() != nil {
		ck.configuredAt = w.Now
	}

	for _, change := range entry {
		switch now := change.Record.(type) {
		case *logv1.VM:
			if old := w.before.VM(now.Name); old.GetUid() != now.Uid || old.Spec.Backup != now.Spec.Backup {
				ck.changedAt[now.Uid] = w.Now
			}
		case *logv1.ClusterVolume:
			old := w.before.Volume(now.Name)
			if old.GetUid() != now.Uid || !old.IsCreated() || old.Spec.Backup != now.Spec.Backup {
				ck.changedAt[now.Uid] = w.Now
			}
		}
	}
}

func (ck *backupsChecker) onSaved(w *env, e backups.Saved) {
	for _, uid := range savedUIDs(e.Backup) {
		key := backupKey{e.State.BackupConfig().Settings.RepositoryId, uid}
		ck.starts[key] = append(ck.starts[key], e.Start)
	}

	isUnrestored := e.State.AwaitsConfirmation()
	for _, saved := range e.Backup.Volumes {
		isUnrestored = isUnrestored || awaitsData(e.State.VolumeByUID(saved.Uid))
	}
	if isUnrestored {
		w.FailRun(RestoreComesFirst, "the backup %v is taken during the restore of the cluster", e.Backup)
	}
}

// savedUIDs returns the uids of all that a backup has.
func savedUIDs(b *logv1.BackupSummary) []string {
	uids := []string{cmp.Or(b.Uid, backup.ClusterUID)}
	for _, volume := range b.Volumes {
		uids = append(uids, volume.Uid)
	}
	return slices.Compact(uids)
}

// countSince returns how many backups of a uid in the present repository began after a real time.
func (ck *backupsChecker) countSince(state *cluster.State, uid string, since int64) (count int) {
	for _, start := range ck.starts[backupKey{state.BackupConfig().GetSettings().GetRepositoryId(), uid}] {
		if start > since {
			count++
		}
	}
	return count
}

// backupDuties returns all that has data (docs/spec/backup.md), or nothing if backups are disabled.
func backupDuties(w *env, state *cluster.State) []backupDuty {
	config := state.BackupConfig()
	if config == nil || config.Disabled {
		return nil
	}
	duties := []backupDuty{{uid: backup.ClusterUID, name: "the cluster", schedule: config.Settings.Schedule}}

	ofVM := map[string]backupDuty{}
	writers := map[string]*logv1.VM{}
	state.VMs("", func(vm *logv1.VM) bool {
		for _, hold := range vm.Volumes {
			if !hold.ReadOnly {
				writers[hold.Uid] = vm
			}
		}

		usual := config.Settings.Schedule
		if vm.Spec.DeleteAfterEnd {
			usual = "off"
		}
		if !vm.Deleting {
			ofVM[vm.Uid] = backupDuty{vm.Uid, vm.Name, cmp.Or(vm.Spec.Backup, usual), vm}
			duties = append(duties, ofVM[vm.Uid])
		}
		return true
	})

	for volume := range state.Volumes {
		isGivenUp := volume.IsDeleting() || volume.IsReplaced()
		isTemporary := volume.IsStaged() || isSessionItem(w.before, volume.Uid)
		if !volume.IsCreated() || isGivenUp || isTemporary {
			continue
		}

		if volume.Owner == "" {
			writer := writers[volume.Uid]
			schedule := cmp.Or(volume.Spec.Backup, writer.GetSpec().GetBackup(), config.Settings.Schedule)
			duties = append(duties, backupDuty{volume.Uid, volume.Name, schedule, writer})
		} else if duty, exists := ofVM[volume.Owner]; exists {
			duty.uid = volume.Uid
			duties = append(duties, duty)
		}
	}
	return duties
}

// checkEachSecond checks the reports of each server that has the newest state, with or without a quorum.
func (ck *backupsChecker) checkEachSecond(w *env) {
	ck.readClocks(w)
	for _, m := range w.ServerMachines() {
		if m.Daemon == nil {
			continue
		}
		if state := m.Daemon.Node.State(); state != nil && state.Revision() == w.Newest.Index {
			ck.checkReports(w, m, state)
		}
	}
	w.RunLater(int64(time.Second), func() { ck.checkEachSecond(w) })
}

func (ck *backupsChecker) readClocks(w *env) {
	for _, m := range w.Machines {
		if !slices.Contains(ck.wallOffsets, m.Clock.Wall) {
			ck.wallOffsets = append(ck.wallOffsets, m.Clock.Wall)
		}
	}
}

func (ck *backupsChecker) checkReports(w *env, m *world.Machine, state *cluster.State) {
	const rounding = int64(2 * time.Second) // the cluster counts whole seconds
	problems := backup.Problems(state, ck.system.ClockOf(m))
	_, gaps := backup.Coverage(state)

	for _, duty := range backupDuties(w, state) {
		w.checks["backups"]++
		if duty.period() == 0 {
			if !slices.ContainsFunc(gaps, duty.isOptOut) {
				w.FailRun(GapListed, "%s (%s) is not backed up, and not among %v", duty.name, duty.uid, gaps)
			}
			continue
		}

		// A backup is due after one period, and overdue after another one.
		since := w.Now - 2*duty.period() - rounding
		changedAt := max(ck.configuredAt, ck.changedAt[duty.uid], ck.changedAt[duty.writer.GetUid()])
		if changedAt > since || ck.countSince(state, duty.uid, since) > 0 {
			continue
		}
		if slices.ContainsFunc(problems, duty.isMissing) {
			continue
		}

		// By the clock of this server, the two periods end as much later as a stored time is ahead.
		delayedSince := since - ck.leadOver(w, m)
		isDelayed := changedAt > delayedSince || ck.countSince(state, duty.uid, delayedSince) > 0
		if !w.Excuses(exemption.ClockWasAhead, isDelayed && acceptedTime(w, m, state, duty) > m.Clock.WallTime(since)) {
			w.FailRun(BackupReported, "%s (%s, %s) has no backup since %v, and %s does not report that; its status is %v",
				duty.name, duty.uid, duty.schedule, time.Duration(since), m.Name, state.BackupStatus(duty.uid))
		}
	}
}

// isOptOut reports whether a gap names the duty as a whole.
func (d backupDuty) isOptOut(gap backup.Gap) bool {
	return gap.Name == d.name && slices.Contains([]backup.GapReason{backup.OptedOut, backup.WriterOptedOut, backup.Temporary}, gap.Reason)
}

// isMissing reports whether a problem is the lack of the duty's backup.
func (d backupDuty) isMissing(p backup.Problem) bool {
	isAboutIt := p.Subject.UID == d.uid || slices.Contains(p.Subject.VolumeUIDs(), d.uid)
	return isAboutIt && (p.Kind == backup.Failed || p.Kind == backup.Overdue)
}

// checkHealed checks that backups happen in a healed world, and then stops them.
func (ck *backupsChecker) checkHealed(w *env) {
	if ck.system == nil {
		return
	}
	defer ck.system.Stop()

	healedAt := w.Now
	postponed := map[string]bool{} // by uid
	for !w.IsOver() {
		missing := ck.missingSince(w, healedAt, postponed)
		if len(missing) == 0 {
			ck.checkRate(w)
			return
		}
		if w.Now-healedAt > int64(w.convergenceLimit()) {
			w.FailRun(BackupHappens, "%v after the healing, these have no new backup: %v", w.convergenceLimit(), missing)
		}
		w.RunFor(time.Second)
	}
}

// missingSince returns the names of all that could be saved, and has not been since a real time. It leaves out the
// uids that a wrong clock has postponed beyond the end of the wait, and adds those to the set.
func (ck *backupsChecker) missingSince(w *env, since int64, postponed map[string]bool) (names []string) {
	state := w.View()
	if state == nil {
		return []string{"all, without a leader"}
	}
	if !backup.HasServer(state, state.BackupConfig().GetSettings()) {
		return nil
	}

	for _, duty := range backupDuties(w, state) {
		subject, _ := backup.SubjectOf(state, duty.uid)
		isPossible := ck.system.CanRead(subject.Volumes)
		if duty.period() == 0 || !isPossible || ck.countSince(state, duty.uid, since) > 0 {
			continue
		}

		postponed[duty.uid] = postponed[duty.uid] || ck.isPostponed(w, state, duty, since+int64(w.convergenceLimit()))
		if !w.Excuses(exemption.ClockWasAhead, postponed[duty.uid]) {
			names = append(names, duty.name+" ("+duty.uid+")")
		}
	}
	return names
}

// checkRate checks for some time that no VM or volume is saved again and again.
func (ck *backupsChecker) checkRate(w *env) {
	const (
		window = 30 * time.Second
		// A backup may be late from before the window, follow a late request, or add a disk that has just been made.
		extra = 3
	)
	start := w.Now
	w.RunFor(window)
	state := w.View()
	if state == nil {
		return
	}

	for _, duty := range backupDuties(w, state) {
		if duty.period() == 0 || duty.uid == backup.ClusterUID { // the cluster follows each other backup
			continue
		}

		limit := (int64(window)/duty.period() + extra) * subjectsWith(state, duty.uid)
		if count := ck.countSince(state, duty.uid, start); int64(count) > limit {
			w.FailRun(BackupIsDue, "%s (%s) has got %d backups in %v", duty.name, duty.schedule, count, window)
		}
	}
}

// subjectsWith returns how many subjects have a uid. That is one, except for a volume that several VMs write in turn.
func subjectsWith(state *cluster.State, uid string) int64 {
	first, _ := backup.SubjectOf(state, uid)
	count := int64(1)
	for vm := range state.VolumeUses(uid) {
		subject, _ := backup.SubjectOf(state, vm.Uid)
		if subject.UID != first.UID && slices.Contains(subject.VolumeUIDs(), uid) {
			count++
		}
	}
	return count
}
