package core

import (
	"slices"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// InstanceSuspension describes the suspensions of a live instance on this host. The cluster can't report the present
// one, because a host suspends its VMs only while it is cut off.
type InstanceSuspension struct {
	UID string
	// Name is empty if the daemon has had no assignment of the VM since its start.
	Name string
	shim.Suspension
}

// IsSuspended reports whether the instance is suspended now.
func (s InstanceSuspension) IsSuspended() bool { return s.Since != 0 }

// CountSuspended returns the number of VMs that this host has suspended now.
func (s Status) CountSuspended() (count int) {
	for _, instance := range s.Suspensions {
		if instance.IsSuspended() {
			count++
		}
	}
	return count
}

// noteSuspension updates the entry of a unit in h.suspensions. Earlier statuses share that list, so it is replaced.
func (h *host) noteSuspension(unit *vmm.Unit) {
	entry := InstanceSuspension{UID: unit.UID, Name: unit.Want.GetName(), Suspension: unit.Seen.Suspension}
	isListed := unit.Seen.Liveness == vmm.Alive && entry.Suspension != shim.Suspension{}
	isOfUnit := func(s InstanceSuspension) bool { return s.UID == unit.UID }
	if !isListed && !slices.ContainsFunc(h.suspensions, isOfUnit) {
		return
	}

	h.suspensions = slices.DeleteFunc(slices.Clone(h.suspensions), isOfUnit)
	if isListed {
		h.suspensions = append(h.suspensions, entry)
	}
}
