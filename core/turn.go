package core

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file tells hosts when the dependencies of a VM let it start: see vmm/turn.go. Nothing of it is stored.

// trackTurn keeps the list for Sync.starting. A new entry is sent at once, so that a VM whose dependencies run
// waits only for one round trip.
func (h *host) trackTurn(uid string, waits bool) {
	before := len(h.starting)
	h.starting = withUID(h.starting, uid, waits)
	if len(h.starting) > before {
		h.needsGrant = true
	}
}

// takeTurns passes on the turns in the answer to a Sync that was sent at askedAt.
func (h *host) takeTurns(grant *logv1.Grant, askedAt int64) {
	for _, turn := range grant.Turns {
		if unit := h.units[turn.Uid]; unit != nil {
			unit.TakeTurn(h.now.Boot, askedAt, turn)
			h.planVM(turn.Uid)
		}
	}
}

// lastReport is what the newest Sync of a host shows about its guests.
type lastReport struct {
	at           int64
	epoch        uint64 // 0 if the host had no lease, so that its guests may be suspended or unreported
	observations []*logv1.Observation
}

func (l *leader) noteReport(view *hostView, sync *logv1.Sync) {
	view.lastReport = lastReport{at: l.now.Boot, observations: sync.Observations}
	if !sync.Lapsed {
		view.lastReport.epoch = sync.Epoch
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

// turnsFor returns Grant.turns. A host is not trusted, so it gets one answer for each VM, and only for its own.
func (l *leader) turnsFor(sync *logv1.Sync) (turns []*logv1.Turn) {
	previous := ""
	for _, uid := range sync.Starting {
		vm := l.state.VMByUID(uid)
		if uid > previous && vm.GetPlacement().GetNodeId() == sync.NodeId {
			turns = append(turns, l.state.TurnOf(vm, l.hasCurrentStatus))
			previous = uid
		}
	}
	return turns
}
