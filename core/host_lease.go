package core

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/mark"
)

// This file keeps the deadlines of a host's leases. All VMs with the same lease length share one lease, whose
// deadline the executor writes to a lease page. A deadline only moves forward. A lease that has ended is extended
// like any other, because the leader grants nothing in an epoch that has a fence.

// leaseDeadline returns the deadline of the lease with the given length, or 0.
func (h *host) leaseDeadline(lengthMs uint32) int64 { return h.leaseDeadlines[lengthMs] }

// isLapsed reports whether the cluster's short lease has ended on this host, or has not begun in this epoch.
func (h *host) isLapsed() bool { return h.leaseDeadline(h.settings.GetLeaseMs()) <= h.now.Boot }

// extendLeases extends each lease to its length after sentAt, the send time of the granted heartbeat, and tells the
// executor to write the deadlines to the lease pages.
func (h *host) extendLeases(sentAt int64) {
	lengths := h.neededLeaseLengths()
	unused := h.dropUnusedLeases(lengths)

	// An instance may still use a lease that is not needed, so that is renewed until it can be dropped.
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
	// A deadline never moves back.
	if deadline <= h.leaseDeadlines[lengthMs] {
		return false
	}

	if deadline <= h.now.Boot {
		mark.Reach("leases: a Grant takes longer than its lease lasts")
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
// can be using them. An earlier, shorter lease would otherwise keep the renewals frequent.
func (h *host) dropUnusedLeases(needed map[uint32]bool) []uint32 {
	lengths := slices.Sorted(maps.Keys(h.leaseDeadlines))
	unused := slices.DeleteFunc(lengths, func(lengthMs uint32) bool { return needed[lengthMs] })
	if len(unused) == 0 {
		return nil
	}

	// Only the assignments show which lengths are needed, and an instance may still run on an earlier one.
	if !h.hasAssignments {
		return nil
	}
	// any order: one is enough
	for _, unit := range h.units {
		if unit.MayUseOtherLease() {
			mark.Reach("leases: an instance may still use a lease of an earlier length")
			return nil
		}
	}

	for _, lengthMs := range unused {
		delete(h.leaseDeadlines, lengthMs)
	}
	return unused
}

// adoptLeasePages takes over the leases that the previous daemon had in this epoch. Suspended instances wait for those
// that have ended.
func (h *host) adoptLeasePages() {
	for _, page := range h.inheritedPages {
		if page.Host == h.shimIdentity() {
			h.leaseDeadlines[uint32(page.Lease/milli)] = int64(page.Deadline)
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
