package core

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/vmm"
)

// This file keeps the deadlines of a host's leases. All VMs with the same lease length share one lease, whose
// deadline the runner writes to a lease page. A deadline only moves forward, and only before it has passed.
// The first expired lease ends the epoch for this host.

// leaseDeadline returns the deadline of the lease with the given length. Once any lease has expired
// it returns 0, so nothing more starts in this epoch.
func (h *host) leaseDeadline(lengthMs uint32) int64 {
	if h.lapsed {
		return 0
	}
	return h.leaseDeadlines[lengthMs]
}

// noteExpiredLeases gives up the epoch if one of its leases has expired.
func (h *host) noteExpiredLeases() {
	// any order: one expired lease is enough
	for _, deadline := range h.leaseDeadlines {
		if deadline <= h.now.Boot {
			h.lapsed = true
		}
	}
}

// extendLeases extends each lease to its length after sentAt, the send time of the granted Sync, and orders the
// runner to write the deadlines to the lease pages.
func (h *host) extendLeases(sentAt int64) {
	lengths := h.neededLeaseLengths()
	unused := h.dropUnusedLeases(lengths)

	// Any expired lease ends the epoch, so a lease that is not needed is renewed until it can be dropped.
	// any order: collected in a set
	for lengthMs := range h.leaseDeadlines {
		lengths[lengthMs] = true
	}

	extend := vmm.Action{ID: h.nextActionID(), Verb: vmm.Extend, Host: h.shimIdentity(), Unused: unused}
	for _, lengthMs := range slices.Sorted(maps.Keys(lengths)) {
		deadline := sentAt + int64(lengthMs)*milli
		isExtended := h.extendLease(lengthMs, deadline)
		if isExtended {
			extend.Leases = append(extend.Leases, vmm.Lease{Length: lengthMs, Deadline: deadline})
		}
	}

	if len(extend.Leases) > 0 || len(extend.Unused) > 0 {
		h.out.Actions = append(h.out.Actions, extend)
	}
}

// extendLease moves the end of one lease to deadline, and reports whether it did.
func (h *host) extendLease(lengthMs uint32, deadline int64) bool {
	// An expired lease is never extended, because its VMs may have been killed. The lease page enforces the same rule.
	current := h.leaseDeadlines[lengthMs]
	hasExpired := current != 0 && current <= h.now.Boot
	if hasExpired {
		h.lapsed = true
	}
	if h.lapsed {
		return false
	}

	// A deadline never moves back.
	if deadline <= current {
		return false
	}

	// The Grant has taken longer than this lease lasts. Storing the deadline would end the epoch.
	if deadline <= h.now.Boot {
		return false
	}

	h.leaseDeadlines[lengthMs] = deadline
	return true
}

// neededLeaseLengths returns the set of the cluster's two lease lengths and those of the assigned VMs, in ms.
func (h *host) neededLeaseLengths() map[uint32]bool {
	lengths := map[uint32]bool{h.settings.LeaseMs: true, h.settings.LongLeaseMs: true}
	// any order: collected in a set
	for _, unit := range h.units {
		if lengthMs := unit.Want.GetLeaseMs(); lengthMs != 0 {
			lengths[lengthMs] = true
		}
	}
	return lengths
}

// dropUnusedLeases forgets and returns the lengths of the pages that are not needed, once no instance
// can be using them. An earlier, shorter lease would otherwise still end the epoch in a short outage.
func (h *host) dropUnusedLeases(needed map[uint32]bool) []uint32 {
	lengths := slices.Sorted(maps.Keys(h.leaseDeadlines))
	lengths = append(lengths, h.expiredLengths...)
	unused := slices.DeleteFunc(lengths, func(lengthMs uint32) bool { return needed[lengthMs] })
	if len(unused) == 0 || h.lapsed {
		return nil
	}

	// Only the assignments show which lengths are needed, and an instance may still run on an earlier one.
	if !h.hasAssignments {
		return nil
	}
	// any order: one is enough
	for _, unit := range h.units {
		if unit.MayUseOtherLease() {
			return nil
		}
	}

	for _, lengthMs := range unused {
		delete(h.leaseDeadlines, lengthMs)
	}
	h.expiredLengths = nil
	return unused
}

// adoptLeasePages takes over the unexpired leases that the previous daemon had in this epoch. An expired
// page ends the epoch if it is needed before dropUnusedLeases has deleted it.
func (h *host) adoptLeasePages() {
	for _, page := range h.inheritedPages {
		if page.Host != h.shimIdentity() {
			continue
		}

		lengthMs := uint32(page.Lease / milli)
		if deadline := int64(page.Deadline); deadline > h.now.Boot {
			h.leaseDeadlines[lengthMs] = deadline
		} else {
			h.expiredLengths = append(h.expiredLengths, lengthMs)
		}
	}
	h.inheritedPages = nil
}

// killTime returns the cluster's kill time on the fastest clock that any setting allows, in nanoseconds.
func (h *host) killTime() int64 {
	killMs := int64(record.MaxKillMs)
	if h.settings != nil {
		killMs = int64(h.settings.KillMs)
	}

	const million = 1_000_000
	nominal := killMs * milli
	return nominal + nominal/million*record.MaxDriftPpm
}
