package check

import (
	"math"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// FencedForReason is the promise that time alone ends no epoch.
const FencedForReason = "a fence has a reason"

// ReturnGrace is how long a host that has returned is no reason for the fence of another one (docs/spec/leases.md).
const ReturnGrace = 30 * time.Second

// fencesChecker checks that the leader ends an epoch only if something may wait for that: a new boot, the removal of the
// host, an order for one of its VMs, or another host that could take a VM or a copy. The convergence checks that
// whatever waits gets its fence.
//
// The leader decides some time before its entry is applied, so any reason since the last Grant counts.
type fencesChecker struct {
	silent  map[uint64]*silentHost // by node id: the active hosts that are suspect, or were since their last Grant
	returns map[uint64]hostReturn  // by node id: the last one
	// hasOtherBoot has the epochs during which a server has got a Sync of another boot.
	hasOtherBoot map[hostEpoch]bool
}

type hostEpoch struct{ node, epoch uint64 }

// silentHost has the logged times from which a fence has a reason, or never.
type silentHost struct {
	suspectAt uint64 // the index of the entry
	current   uint64 // in the newest state
	earliest  uint64 // in any state since the last Grant
}

const never = math.MaxUint64

// hostReturn is the entry by which a host responds again, or begins a later epoch.
type hostReturn struct{ index, loggedTime uint64 }

func (ck *fencesChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = fencesChecker{silent: map[uint64]*silentHost{}, returns: map[uint64]hostReturn{}, hasOtherBoot: map[hostEpoch]bool{}}
	})
	on(w, func(e world.NodeStepped) { ck.onStep(w, &e) })
	w.onEntry(ck.onEntry)
}

func (ck *fencesChecker) onStep(w *env, step *world.NodeStepped) {
	if in, ok := step.Input.(core.Receive); ok && in.Envelope.GetSync() != nil {
		sync := in.Envelope.GetSync()
		if host := w.Newest.Nodes[sync.NodeId].GetHost(); host != nil && host.BootId != sync.BootId {
			ck.hasOtherBoot[hostEpoch{sync.NodeId, host.Epoch}] = true
		}
	}

	if len(ck.silent) == 0 {
		return
	}
	for i := range step.Output.Messages {
		grant := step.Output.Messages[i].Envelope.GetGrant()
		if silent := ck.silent[grant.GetNodeId()]; silent != nil && grant.Granted {
			silent.earliest = silent.current
		}
	}
}

func (ck *fencesChecker) onEntry(w *env, latest *newest.State) {
	for _, id := range latest.ChangedNodes {
		ck.followHost(w, w.before.Node(id), latest.Nodes[id])
	}

	for id, silent := range ck.silent { // any order: each alike
		node := latest.Nodes[id]
		silent.current = never
		if node.GetHost().GetSuspect() {
			silent.current = ck.awaitedFrom(latest, node, silent.suspectAt)
		}
		silent.earliest = min(silent.earliest, silent.current)

		if !hasActiveEpoch(node) || (!node.Host.Suspect && silent.earliest == never) {
			delete(ck.silent, id)
		}
	}
}

// followHost compares the records of a node before and after the newest entry. Each may be nil.
func (ck *fencesChecker) followHost(w *env, old, node *logv1.Node) {
	was := old.GetHost()
	host := node.GetHost()
	if was.GetEpoch() == 0 || host == nil {
		return
	}

	latest := &w.Newest
	switch {
	case host.Epoch != was.Epoch:
		delete(ck.silent, node.Id)
		ck.returns[node.Id] = hostReturn{latest.Index, latest.Meta.LoggedTime}
	case hasActiveEpoch(old) && host.EpochState == logv1.EpochState_EPOCH_STATE_FENCED:
		ck.checkFence(w, old)
	case was.Suspect && !host.Suspect:
		ck.returns[node.Id] = hostReturn{latest.Index, latest.Meta.LoggedTime}
	case host.Suspect && host.HeardRevision == latest.Index:
		if ck.silent[node.Id] == nil {
			ck.silent[node.Id] = &silentHost{earliest: never}
		}
		ck.silent[node.Id].suspectAt = latest.Index
	}
}

// checkFence checks the fence in the newest entry. node is the record before it.
func (ck *fencesChecker) checkFence(w *env, node *logv1.Node) {
	// The Syncs of a leader's own host are not messages.
	machine := w.ByID(node.Id)
	hasRebooted := machine != nil && machine.BootID != node.Host.BootId
	if node.Lost || hasRebooted || ck.hasOtherBoot[hostEpoch{node.Id, node.Host.Epoch}] {
		return
	}

	w.checks["fences"]++
	latest := &w.Newest
	silent := ck.silent[node.Id]
	switch {
	case silent == nil || silent.earliest == never:
		w.FailRun(FencedForReason, "index %d: %s is fenced, and nothing has waited for that", latest.Index, node.Name)
	case latest.Meta.LoggedTime < silent.earliest:
		w.FailRun(FencedForReason, "index %d: %s is fenced %v before the end of its time to return",
			latest.Index, node.Name, time.Duration(silent.earliest-latest.Meta.LoggedTime))
	}
}

// awaitedFrom returns the logged time from which something may wait for the fence of a suspect host, or never.
func (ck *fencesChecker) awaitedFrom(latest *newest.State, node *logv1.Node, suspectAt uint64) uint64 {
	var movable []*logv1.VM
	for _, vm := range latest.VMs { // any order: only whether one matches counts
		isHere := vm.Placement.GetNodeId() == node.Id || vm.Migration.GetOther().GetNodeId() == node.Id
		if !isHere {
			continue
		}
		if hasOpenOrder(latest, node, vm) {
			return node.Host.SparedUntil
		}

		if vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT && vm.Run {
			movable = append(movable, vm)
		}
		movable = append(movable, waitingForVolumesOf(latest, vm)...)
	}

	earliest := uint64(never)
	for id, other := range latest.Nodes { // any order: computes a minimum
		if !fit.Responds(other) || other.Cordoned {
			continue
		}
		if !couldTakeVM(other, movable) && !couldTakeCopy(latest, node, other) {
			continue
		}

		usableAt := uint64(0)
		if back := ck.returns[id]; back.index > suspectAt {
			usableAt = back.loggedTime + uint64(ReturnGrace)
		}
		earliest = min(earliest, usableAt)
	}
	return max(earliest, node.Host.SparedUntil)
}

// hasOpenOrder reports whether a VM on a silent host may be in a deletion, a move, a stop or a recovery.
func hasOpenOrder(latest *newest.State, node *logv1.Node, vm *logv1.VM) bool {
	if vm.Deleting || vm.Migration.GetOther() != nil || vm.Placement.Leaving {
		return true
	}

	for _, volume := range latest.VolumesOf(vm) {
		if volume.Replication != nil && (volume.NodeId != node.Id || volume.Replication.RecoverFrom != 0) {
			return true
		}
	}

	// A stop frees the resources of a VM.
	hasShortLease := vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT
	isToEnd := !vm.Run || vm.FinishedRun == vm.RunGeneration
	return hasShortLease && isToEnd && (!vm.Deallocated || node.Drain != nil)
}

// waitingForVolumesOf returns the VMs without a host that use one of the volumes of a placed VM.
func waitingForVolumesOf(latest *newest.State, placed *logv1.VM) (waiting []*logv1.VM) {
	for _, volume := range latest.VolumesOf(placed) {
		for _, vm := range latest.Waiting { // any order: only whether one fits counts
			if newest.Holds(vm, volume) {
				waiting = append(waiting, vm)
			}
		}
	}
	return waiting
}

func couldTakeVM(host *logv1.Node, vms []*logv1.VM) bool {
	for _, vm := range vms {
		if fit.HasLabels(host, vm) && fit.HasFeatures(host, vm) {
			return true
		}
	}
	return false
}

// couldTakeCopy reports whether a host lacks a file of a replicated volume that has one on a silent host.
func couldTakeCopy(latest *newest.State, silent, host *logv1.Node) bool {
	for _, volume := range latest.Volumes { // any order: one is enough
		if volume.Replication != nil && hasFileOn(volume, silent.Id) && !hasFileOn(volume, host.Id) {
			return true
		}
	}
	return false
}

func hasFileOn(volume *logv1.ClusterVolume, node uint64) bool {
	for _, c := range volume.Copies {
		if c.NodeId == node {
			return true
		}
	}
	return volume.NodeId == node
}
