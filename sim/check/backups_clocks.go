package check

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/world"
)

// A server accepts a stored time that is up to an hour in its future (docs/spec/backup.md#the-schedule). This file bounds
// the exemption for that: it needs a clock that was really ahead, and such a time in the records of the late subject.

const maxBelievedLead = int64(time.Hour)

// leadOver returns the most by which a clock has been ahead of the present one of a machine, among the leads that it may accept.
func (ck *backupsChecker) leadOver(w *env, m *world.Machine) (lead int64) {
	for _, offset := range ck.wallOffsets {
		// A time that was too far ahead comes within the hour as the run continues.
		if ahead := offset - m.Clock.Wall; ahead <= maxBelievedLead+w.Now {
			lead = max(lead, ahead)
		}
	}
	return lead
}

// acceptedTime returns the latest time that a machine accepts among those on which a duty's schedule depends, in nanoseconds.
func acceptedTime(w *env, m *world.Machine, state *cluster.State, duty backupDuty) (latest int64) {
	status := state.BackupStatus(duty.uid)
	subject, _ := backup.SubjectOf(state, duty.uid)
	stored := []*timestamppb.Timestamp{
		status.GetSaved().GetStartTime(),
		status.GetChangeTime(),
		state.BackupStatus(subject.UID).GetFailed().GetEndTime(),
		state.BackupStatus(duty.writer.GetUid()).GetChangeTime(),
		state.BackupConfig().GetChangeTime(),
		state.VMByUID(duty.uid).GetCreateTime(),
		state.VolumeByUID(duty.uid).GetCreateTime(),
	}

	limit := m.Clock.WallTime(w.Now) + maxBelievedLead + int64(time.Second)
	for _, at := range stored {
		if nanos := at.GetSeconds() * int64(time.Second); nanos <= limit {
			latest = max(latest, nanos)
		}
	}
	return latest
}

// isPostponed reports whether a time from a clock that was ahead keeps the server in charge from saving a duty before a real time.
func (ck *backupsChecker) isPostponed(w *env, state *cluster.State, duty backupDuty, deadline int64) bool {
	const roundTime = int64(10 * time.Second)

	only := state.BackupConfig().GetSettings().GetServer()
	for _, m := range w.ServerMachines() {
		if m.Daemon == nil {
			continue
		}
		status := m.Daemon.Node.Status()
		isInCharge := status.Identity.Name == only || (only == "" && status.Leader == status.Identity.ID)
		if !isInCharge || ck.leadOver(w, m) == 0 {
			continue
		}

		accepted := acceptedTime(w, m, state, duty)
		isAhead := accepted > m.Clock.WallTime(w.Now)
		if isAhead && accepted+2*duty.period()+roundTime > m.Clock.WallTime(deadline) {
			return true
		}
	}
	return false
}
