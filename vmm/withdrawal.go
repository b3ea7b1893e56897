package vmm

import (
	"github.com/blixard/blixard/vmm/mark"
)

// This file withdraws replicas before they stop: see service.go.

// withdrawal is the progress of a replica that is to stop.
type withdrawal struct {
	begunAt     int64 // when the withdrawal began, or 0
	confirmedAt int64 // when no host led connections to the replica any more
	idle        bool  // the guest had no connections after that
}

const withdrawingMessage = "the replica gets no new connections, and finishes its open ones"

// planWithdrawals reports whether the stop of the VM must wait for one of its workloads, and returns an action for that
// time, or nil. All members are withdrawn at once.
func (u *Unit) planWithdrawals(now int64, c Context) (_ *Action, waits bool) {
	for m := range u.workloads {
		action, workloadWaits := m.planWithdrawal(now, c, u.withdrawalLimit(m, c))
		if action != nil {
			return action, true
		}
		waits = waits || workloadWaits
	}
	return nil, waits
}

// cancelWithdrawals returns the workloads of a VM that is to keep running to their services, unless they must stop themselves.
func (u *Unit) cancelWithdrawals() {
	u.whole.replica.withdrawal = withdrawal{}
	for _, container := range u.containers {
		if container.state() != containerStopping {
			container.replica.withdrawal = withdrawal{}
		}
	}
}

// planWithdrawal reports whether the stop of a replica must wait, and returns an action for that time, or nil.
// limit is how long the whole withdrawal may take.
func (m *workload) planWithdrawal(now int64, c Context, limit int64) (_ *Action, waits bool) {
	if !m.needsWithdrawal() {
		return nil, false
	}

	u := m.unit
	r := &m.replica
	if r.begunAt == 0 {
		r.begunAt = now
	}
	if r.idle || !u.waitsUntil(now, r.begunAt+limit) {
		return nil, false
	}

	// For a migration that the cluster has ended, planSend issues CancelMigration.
	hasStaleSend := u.isMigratingOut() && u.Want.Migration == nil
	if hasStaleSend && !u.isBusy() {
		return u.planSend(now, c), true
	}

	// The number of connections means nothing while other hosts may add to it, and a frozen guest can't tell it.
	if r.confirmedAt == 0 || u.isSuspended() {
		mark.ReachIf(r.confirmedAt != 0, "services: a withdrawn replica is suspended")
		return nil, true
	}
	return m.planInspect(now, c), true
}

// needsWithdrawal reports whether the workload is a replica that may finish connections before its stop.
func (m *workload) needsWithdrawal() bool {
	if !m.isReplica() || len(m.spec().NetworkInterfaces()) == 0 {
		return false
	}
	if !m.mayBeAlive() || m.wasAskedToStop() {
		return false
	}
	if m.health.mustRestart || m.unit.whole.health.mustRestart {
		return false
	}
	return !m.unit.Seen.Paused || m.unit.mayResume()
}

// mayResume reports whether a guest that is reported as paused may continue without another action.
func (u *Unit) mayResume() bool {
	wasResumed := u.pause.retryAt != 0 && !u.pause.requested // a Resume is answered before its report
	if wasResumed || u.isMigratingOut() {
		return true
	}

	// The executor resumes a guest as soon as its disk has space again.
	return u.pause.snapshotResumes || u.Seen.DiskFull
}

// withdrawalLimit returns how long the withdrawal of a workload may delay the stop of the VM.
func (u *Unit) withdrawalLimit(m *workload, c Context) int64 {
	limit := int64(m.spec().StopGraceMs()) * milli
	if request := u.stopRequest(); request != nil {
		limit = int64(request.GetStopGraceMs()) * milli
	}
	if c.ShutdownAt != 0 {
		limit = min(limit, shortWithdrawal)
	}
	return limit
}

func (m *workload) isWithdrawing() bool { return m.replica.begunAt != 0 && !m.wasAskedToStop() }

func (m *workload) awaitsConfirmation() bool { return m.isWithdrawing() && m.replica.confirmedAt == 0 }

// AwaitedWithdrawals returns the names of the workloads whose stops wait for ConfirmWithdrawal. A whole VM has the empty name.
func (u *Unit) AwaitedWithdrawals() (names []string) {
	for m := range u.workloads {
		if m.awaitsConfirmation() {
			names = append(names, m.name)
		}
	}
	return names
}

// ConfirmWithdrawal records that no host leads new connections to a workload. The leader was asked at askedAt.
func (u *Unit) ConfirmWithdrawal(now, askedAt int64, name string) {
	for m := range u.workloads {
		// An answer to an earlier question confirms an earlier withdrawal.
		if m.name != name || !m.awaitsConfirmation() || askedAt < m.replica.begunAt {
			mark.ReachIf(m.name == name && m.awaitsConfirmation(), "services: the confirmation of an earlier withdrawal arrives during a later one")
			continue
		}

		// A handshake may still be on its way, and the ingress keeps an answer for 100 ms. So only a later inspection counts.
		m.replica.confirmedAt = now
		m.replica.inspectID = 0
		m.replica.nextInspectAt = now + inspectInterval
	}
}
