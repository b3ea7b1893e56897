package core

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file tells hosts when the dependencies of a VM let it start: see vmm/dependencies.go. Nothing of it is stored.

// trackDependencyWait keeps the list for Heartbeat.starting. A new entry is sent at once, so that a VM whose dependencies run
// waits only for one round trip.
func (h *host) trackDependencyWait(uid string, waits bool) {
	before := len(h.starting)
	h.starting = withUID(h.starting, uid, waits)
	if len(h.starting) > before {
		h.needsGrant = true
	}
}

// takeDependencyStatuses passes on the dependency statuses in the answer to a heartbeat that was sent at askedAt.
func (h *host) takeDependencyStatuses(grant *logv1.Grant, askedAt int64) {
	for _, status := range grant.Dependencies {
		if unit := h.units[status.Uid]; unit != nil {
			unit.SetDependencyStatus(h.now.Boot, askedAt, status)
			h.planVM(status.Uid)
		}
	}
}

// lastReport is what the newest heartbeat of a host shows about its guests.
type lastReport struct {
	at           int64
	epoch        uint64 // 0 if the host had no lease, so that its guests may be suspended or unreported
	observations []*logv1.Observation
}

func (l *leader) noteReport(view *hostView, heartbeat *logv1.Heartbeat) {
	view.lastReport = lastReport{at: l.now.Boot, observations: heartbeat.Observations}
	if !heartbeat.Lapsed {
		view.lastReport.epoch = heartbeat.Epoch
	}
}

// hasCurrentStatus reports whether the host of a placed VM has just confirmed its status. After a power cut of all
// machines, the state shows each VM as running until its host returns or is suspect.
func (l *leader) hasCurrentStatus(vm *logv1.VM) bool {
	view := l.hosts[vm.Placement.NodeId]
	host := l.state.Node(vm.Placement.NodeId).GetHost()
	if view == nil || view.lastReport.epoch != host.GetEpoch() || l.hasMissedRenewal(view.lastReport.at) {
		return false
	}

	isUnrecorded := func(o *logv1.Observation) bool { return o.Uid == vm.Uid && o.Sequence > host.GetSequence() }
	return !slices.ContainsFunc(view.lastReport.observations, isUnrecorded)
}

// dependencyStatusesFor returns Grant.dependencies. A host is not trusted, so it gets one answer for each VM, and only for its own.
func (l *leader) dependencyStatusesFor(heartbeat *logv1.Heartbeat) (statuses []*logv1.DependencyStatus) {
	previous := ""
	for _, uid := range heartbeat.Starting {
		vm := l.state.VMByUID(uid)
		if uid > previous && vm.GetPlacement().GetNodeId() == heartbeat.NodeId {
			statuses = append(statuses, l.state.DependencyStatusOf(vm, l.hasCurrentStatus))
			previous = uid
		}
	}
	return statuses
}
