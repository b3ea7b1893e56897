package vmm

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A VM with copies leaves a disk that hangs or is full. A hung disk keeps processes in the kernel, where no signal
// ends them, and it keeps the VM's files. So the host acknowledges the removal earlier than usual:
//
//	Assignment.Abandon ──► Abandon ──► Done ──► the kill time passes ──► Observation.Removed
//
// The argument is that of a fence: the shim was killed, and the kill time later no guest code runs. As after a fence,
// the host removes the processes and files when it can. Until then they keep their volumes from all other uses.

// abandonment tracks the Abandon of one incarnation.
type abandonment struct {
	incarnation *logv1.Incarnation // nil unless an Abandon was issued
	actionID    uint64             // of the Abandon in progress, or 0
	retryAt     int64
	killedAt    int64 // when the Abandon has succeeded, or 0
	isSettled   bool  // the kill time has passed since then
}

// planAbandon returns the Abandon that is due, or nil. An Abandon does not wait for other actions, because they may hang.
func (u *Unit) planAbandon(now int64, c Context) *Action {
	state := &u.abandonment
	if state.actionID != 0 {
		return nil
	}
	if !u.hasIssuedAbandon() {
		*state = abandonment{}
	}

	if !u.Want.GetAbandon() || u.Removed() {
		return nil
	}

	if state.killedAt != 0 {
		state.isSettled = !u.waitsUntil(now, state.killedAt+c.KillTime())
		return nil
	}
	if u.waitsUntil(now, state.retryAt) {
		return nil
	}

	if u.Seen.Liveness == Alive {
		mark.Reach("copies: a live instance is abandoned on a stalled disk")
		u.stopDeadline = now // the exit is not a failure
		u.killedAt = now
	}
	if u.pendingVerb == Start {
		u.startCancelledAt = now // nor is the error of the Start
	}
	u.setStatus(logv1.Phase_PHASE_DELETING, vocab.Abandoned, "the VM is killed, because the disk of its host hangs or is full")

	action := u.newAction(c, Abandon)
	state.incarnation = u.Want.Incarnation
	state.actionID = action.ID
	return action
}

func (u *Unit) finishAbandon(now int64, d Done) {
	u.abandonment.actionID = 0
	if d.Err != "" {
		u.abandonment.retryAt = now + killRetry
		return
	}
	u.abandonment.killedAt = now
}

// hasIssuedAbandon reports whether the newest Abandon was for the present assignment.
func (u *Unit) hasIssuedAbandon() bool {
	return u.Want.GetAbandon() && logv1.Equal(u.abandonment.incarnation, u.Want.Incarnation)
}

// isAbandoned reports whether the VM was to be abandoned, and no guest of it can execute here any more.
func (u *Unit) isAbandoned() bool { return u.hasIssuedAbandon() && u.abandonment.isSettled }

// awaitsAbandon reports whether all other actions must wait. A late Abandon would kill a later instance, and a Kill adds nothing to it.
func (u *Unit) awaitsAbandon() bool {
	return u.abandonment.actionID != 0 || (u.hasIssuedAbandon() && u.Seen.Liveness == Alive)
}

// FullVolumes returns the uids of the replicated volumes for which the guest is paused, because the disk is full.
// An abandoned VM keeps its list, so that the cluster does not place it here again.
func (u *Unit) FullVolumes() []string { return u.disks.fullVolumes }

func (u *Unit) updateFullVolumes() {
	if u.Want.GetAbandon() {
		return
	}
	u.disks.fullVolumes = nil
	if !u.Seen.DiskFull {
		return
	}

	for _, config := range u.Want.GetVolumes() {
		if config.Volume.GetReplication().GetWriter() && !config.ReadOnly {
			u.disks.fullVolumes = append(u.disks.fullVolumes, config.Volume.Uid)
		}
	}
}
