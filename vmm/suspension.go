package vmm

import (
	"math"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/shim"
)

// The shim suspends and continues an instance by itself, as its lease page says. That leaves two things to the manager:
// it ends an instance that can never continue, and it doesn't hold the lost time against the guest.

func (u *Unit) isSuspended() bool { return u.Seen.Liveness == Alive && u.Seen.Suspension.Since != 0 }

// isSuspendedForGood reports whether the instance is suspended under the lease of an earlier epoch, which is never extended.
func (u *Unit) isSuspendedForGood(c Context) bool {
	return u.isSuspended() && u.Seen.Epoch != c.Host.Epoch
}

// planKillSuspended kills an instance that can never continue. The VM then starts again, whatever its restart policy.
func (u *Unit) planKillSuspended(now int64, c Context) *Action {
	u.setStatus(logv1.Phase_PHASE_PENDING, vocab.Lapsed, fencedWhileSuspended)
	u.wasFenced = true
	return u.planKill(now, c)
}

const fencedWhileSuspended = "its host was fenced while the VM was suspended, so the VM could not continue"

// discountSuspension moves the guest's time limits by the suspensions that have ended between u.Seen and the next report.
func (u *Unit) discountSuspension(now int64, next shim.Suspension) {
	previous := u.Seen.Suspension
	if next == previous {
		return
	}

	u.lease.unreportedUntil = 0
	for m := range u.workloads {
		m.ignorePendingProbes(now)
	}
	if next.Total <= previous.Total {
		return
	}
	lost := int64(next.Total - previous.Total)

	times := []*int64{&u.aliveAt, &u.migration.takeOverAt}
	for m := range u.workloads {
		times = append(times, &m.readyAt, &m.health.bootingAt)
	}

	// A daemon that has started during the suspension has counted only a part of it.
	for _, at := range times {
		if *at != 0 {
			*at = min(*at+lost, now)
		}
	}
	if u.stopDeadline != 0 {
		u.stopDeadline = min(u.stopDeadline+lost, now+u.stopGrace)
	}
}

// ignorePendingProbes discards the results of the probes that are under way, because they may have waited for a frozen guest.
func (m *workload) ignorePendingProbes(now int64) {
	m.health.probeID = 0
	if m.replica.inspectID != 0 {
		m.replica.inspectID = 0
		m.replica.nextInspectAt = now
	}
}

// mayBeFrozen reports whether the lease of the live instance has ended, and if so marks the unit as starved. The report
// of a suspension can come much later than a failed probe, because only the report waits for a hung disk.
func (u *Unit) mayBeFrozen(now int64, c Context) bool {
	if u.Seen.Lease == logv1.LeaseClass_LEASE_CLASS_NONE {
		return false
	}

	deadline := c.Deadline(u.Seen.LeaseMs)
	margin := shim.FreezeMargin(uint64(u.Seen.LeaseMs) * milli)
	if u.waitsUntil(now, deadline-int64(margin)) {
		u.lease.unreportedUntil = min(u.lease.unreportedUntil, now+int64(u.Seen.LeaseMs)*milli)
		return u.waitsUntil(now, u.lease.unreportedUntil)
	}

	if deadline != 0 { // a restarted daemon may not know the lease yet
		u.lease.unreportedUntil = math.MaxInt64
	}
	u.starved = true
	return true
}

// suspensionsReport returns Observation.Suspensions.
func (u *Unit) suspensionsReport() *logv1.Suspensions {
	s := u.Seen.Suspension
	if s.Count == 0 {
		return nil
	}
	return &logv1.Suspensions{Count: s.Count, LastMs: s.Last / milli, LongestMs: s.Longest / milli}
}
