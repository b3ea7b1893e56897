package check

import (
	"math"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// FencedForReason is the promise that time alone ends no epoch.
const FencedForReason = "a fence has a reason"

// FenceOutlastsLease is the promise that a fence releases a VM only after its lease and the time of a kill.
const FenceOutlastsLease = "a fence outlasts the lease"

// ReturnGrace is how long a host that has returned is no reason for the fence of another one (docs/spec/leases.md).
const ReturnGrace = 30 * time.Second

// fencesChecker checks that the leader ends an epoch only if something may wait for that: a new boot, the removal of the
// host, a request for one of its VMs, or another host that has the data and the free resources for a VM, or the space for a
// copy that is overdue. The convergence checks that whatever waits gets its fence.
//
// The leader decides some time before its entry is applied, so any reason since the last Grant counts.
//
// The checker also checks that a fence waits for the leases that the host has, whatever the leader has recorded of them.
type fencesChecker struct {
	silent  map[uint64]*silentHost // by node id: the active hosts that are suspect, or were since their last Grant
	returns map[uint64]hostReturn  // by node id: the last one
	// hasOtherBoot has the epochs during which a server has got a heartbeat of another boot.
	hasOtherBoot map[hostEpoch]bool
	// renewedAt has the real time at which each host has sent its last heartbeat that was granted, by node id.
	renewedAt map[uint64]int64
}

type hostEpoch struct{ node, epoch uint64 }

// silentHost has the logged times from which a fence has a reason, or never.
type silentHost struct {
	suspectAt uint64 // the index of the entry
	since     uint64 // no later than the host's last heartbeat
	current   uint64 // in the newest state
	earliest  uint64 // in any state since the last Grant
}

const never = math.MaxUint64

// hostReturn is the entry by which a host responds again, or begins a later epoch.
type hostReturn struct{ index, loggedTime uint64 }

func (ck *fencesChecker) subscribe(w *env) {
	w.eachGeneration(func() {
		*ck = fencesChecker{
			silent:       map[uint64]*silentHost{},
			returns:      map[uint64]hostReturn{},
			hasOtherBoot: map[hostEpoch]bool{},
			renewedAt:    map[uint64]int64{},
		}
	})
	on(w, func(e world.NodeStepped) { ck.onStep(w, &e) })
	on(w, func(e world.PageWritten) {
		ck.renewedAt[e.Machine.ID] = e.Machine.Clock.RealTimeOf(int64(e.Page.Deadline - e.Page.Lease))
	})
	w.onEntry(ck.onEntry)
}

func (ck *fencesChecker) onStep(w *env, step *world.NodeStepped) {
	if in, ok := step.Input.(core.Receive); ok && in.Envelope.GetHeartbeat() != nil {
		heartbeat := in.Envelope.GetHeartbeat()
		if host := w.Newest.Nodes[heartbeat.NodeId].GetHost(); host != nil && host.BootId != heartbeat.BootId {
			ck.hasOtherBoot[hostEpoch{heartbeat.NodeId, host.Epoch}] = true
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
			silent.current = ck.awaitedFrom(latest, node, silent)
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
		ck.checkWait(w, old)
		ck.checkFence(w, old)
	case was.Suspect && !host.Suspect:
		ck.returns[node.Id] = hostReturn{latest.Index, latest.Meta.LoggedTime}
	case host.Suspect && host.LivenessRevision == latest.Index:
		if ck.silent[node.Id] == nil {
			ck.silent[node.Id] = &silentHost{earliest: never}
		}
		ck.silent[node.Id].suspectAt = latest.Index
		ck.silent[node.Id].since = ck.silentSince(w, node)
	}
}

// silentSince returns a logged time that is no later than the last heartbeat of a host.
func (ck *fencesChecker) silentSince(w *env, node *logv1.Node) uint64 {
	silence := w.Now - ck.renewedAt[node.Id]
	onFastestClock := uint64(silence + silence/1e6*int64(w.Settings.DriftPpm))
	now := w.Newest.Meta.LoggedTime
	return now - min(now, onFastestClock)
}

// checkWait compares the fence in the newest entry with the last lease that the host has really got. An early fence seldom
// finds a guest that still executes, because most guests stop at once. node is the record before the fence.
func (ck *fencesChecker) checkWait(w *env, node *logv1.Node) {
	renewedAt, hasRenewed := ck.renewedAt[node.Id]
	if !hasRenewed || node.Host.Shutdown.GetComplete() {
		return
	}

	latest := &w.Newest
	waited := time.Duration(w.Now - renewedAt)
	for _, change := range latest.ChangedVMs {
		placed := change.Old.GetPlacement()
		if placed.GetNodeId() != node.Id || placed.Lease != logv1.LeaseClass_LEASE_CLASS_SHORT {
			continue
		}

		if least := time.Duration(placed.LeaseMs+latest.Meta.Settings.KillMs) * time.Millisecond; waited < least {
			w.FailRun(FenceOutlastsLease, "index %d: %s is fenced %v after its last renewal, and %s may execute for %v",
				latest.Index, node.Name, waited, change.Name, least)
		}
	}
}

// checkFence checks the fence in the newest entry. node is the record before it.
func (ck *fencesChecker) checkFence(w *env, node *logv1.Node) {
	// The heartbeats of a leader's own host are not messages.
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
func (ck *fencesChecker) awaitedFrom(latest *newest.State, node *logv1.Node, silent *silentHost) uint64 {
	movableFrom := map[*logv1.VM]uint64{}
	for _, vm := range latest.VMs { // any order: only whether one matches counts
		isHere := vm.Placement.GetNodeId() == node.Id || vm.Migration.GetOther().GetNodeId() == node.Id
		if !isHere {
			continue
		}
		if hasPendingRequest(latest, node, vm) {
			return node.Host.FenceGraceUntil
		}

		movableFrom[vm] = failsOverFrom(latest, vm, silent.since)
		for _, waiting := range waitingForVolumesOf(latest, vm) {
			movableFrom[waiting] = 0
		}
	}

	earliest := uint64(never)
	for id, other := range latest.Nodes { // any order: computes a minimum
		if !fit.Responds(other) || other.Cordoned {
			continue
		}

		usableAt := takesCopyFrom(latest, node, other, silent.since)
		for vm, from := range movableFrom { // any order: computes a minimum
			if from < usableAt && couldTakeVM(latest, other, vm) {
				usableAt = from
			}
		}
		if back := ck.returns[id]; back.index > silent.suspectAt {
			usableAt = max(usableAt, back.loggedTime+uint64(ReturnGrace))
		}
		earliest = min(earliest, usableAt)
	}
	return max(earliest, node.Host.FenceGraceUntil)
}

// failsOverFrom returns the logged time from which a VM on a silent host may wait for a start elsewhere, or never.
func failsOverFrom(latest *newest.State, vm *logv1.VM, silentSince uint64) uint64 {
	shouldRun := vm.Run && vm.FinishedRun != vm.RunGeneration
	if !shouldRun {
		return never
	}
	placed := vm.Placement
	if placed.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		return 0
	}

	// A mirror is in sync, but the host has not acknowledged the short lease. So the long one must end first.
	awaitsShortLease := placed.Lease == logv1.LeaseClass_LEASE_CLASS_LONG && placed.TargetLease == logv1.LeaseClass_LEASE_CLASS_SHORT
	if awaitsShortLease && len(vm.CopyNodes) > 0 {
		return silentSince + uint64(placed.LeaseMs+latest.Meta.Settings.KillMs)*nanosPerMs
	}
	return never
}

// hasPendingRequest reports whether a VM on a silent host may be in a deletion, a move, a stop or a recovery.
func hasPendingRequest(latest *newest.State, node *logv1.Node, vm *logv1.VM) bool {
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

// couldTakeVM reports whether a host has what a VM needs at least: its labels, features, shares and data, and free resources.
func couldTakeVM(latest *newest.State, host *logv1.Node, vm *logv1.VM) bool {
	takesVMs := host.Host.Shutdown == nil && !host.Host.Facts.GetDiskHangs()
	isEquipped := fit.HasLabels(host, vm) && fit.HasFeatures(host, vm) && hasSharesOn(host, vm)
	if !takesVMs || !isEquipped {
		return false
	}
	if !fit.HasFree(host, latest.Meta.Settings, fit.SizeOf(vm.Spec)) {
		return false
	}

	diskMiB := placedMiB(vm.Spec)
	for _, volume := range latest.VolumesOf(vm) {
		mayBeReplaced := volume.Owner != "" && vm.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
		switch {
		case hasDataOn(volume, host.Id):
		case volume.NodeId != 0 && !mayBeReplaced:
			return false
		case !hasFileOn(volume, host.Id):
			diskMiB += fit.ReservedMiB(volume, volume.Spec.SizeMib)
		}
	}
	return diskMiB == 0 || hasFreeDisk(host, diskMiB)
}

// takesCopyFrom returns the logged time from which a host could get a copy of a volume that has a file on a silent host, or never.
func takesCopyFrom(latest *newest.State, silent, host *logv1.Node, silentSince uint64) uint64 {
	earliest := uint64(never)
	for _, volume := range latest.Volumes { // any order: computes a minimum
		isMissing := volume.Replication != nil && hasFileOn(volume, silent.Id) && !hasFileOn(volume, host.Id)
		if isMissing && hasFreeDisk(host, fit.ReservedMiB(volume, volume.Spec.SizeMib)) {
			earliest = min(earliest, needsCopyFrom(latest, volume, silentSince))
		}
	}
	return earliest
}

// needsCopyFrom returns the logged time from which a volume with a file on a silent host needs a further copy.
func needsCopyFrom(latest *newest.State, volume *logv1.ClusterVolume, silentSince uint64) uint64 {
	isStaying := func(id uint64) bool {
		node := latest.Nodes[id]
		return node.GetHost() != nil && !node.Lost && node.Drain == nil
	}

	staying := uint32(0)
	if isStaying(volume.NodeId) && !isLostVolume(volume) {
		staying++
	}
	absentSince := silentSince
	for _, c := range volume.Copies {
		if c.GetMirror() == nil || c.GetMirror().Retiring || !isStaying(c.NodeId) {
			continue
		}
		staying++
		if c.GetMirror().AbsentSince != 0 {
			absentSince = min(absentSince, c.GetMirror().AbsentSince)
		}
	}

	if staying < volume.Spec.CopyCount {
		return 0
	}
	return absentSince + uint64(latest.Meta.Settings.CopyAbsenceMs)*nanosPerMs
}

func hasFreeDisk(host *logv1.Node, mib uint64) bool {
	return host.Host.Allocated.GetDiskMib()+mib <= host.Host.Facts.GetCapacity().GetDiskMib()
}

// hasDataOn reports whether a host has the writer of a volume, or a copy that is in sync.
func hasDataOn(volume *logv1.ClusterVolume, node uint64) bool {
	isThere := func(ref *logv1.CopyRef) bool { return ref.NodeId == node }
	return volume.NodeId == node || slices.ContainsFunc(inSyncCopies(volume), isThere)
}

func hasFileOn(volume *logv1.ClusterVolume, node uint64) bool {
	for _, c := range volume.Copies {
		if c.NodeId == node {
			return true
		}
	}
	return volume.NodeId == node
}
