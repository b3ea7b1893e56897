package cluster

import (
	"fmt"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A host that does not respond is in one of three situations:
//
//	silent   its VMs are suspended or end with their leases, and restart elsewhere if they may
//	lost     an operator has removed it, and it never returns as this node
//	off      an operator has confirmed that its machine was off since its last heartbeat
//
// A lost node gives up its vote and its name immediately, because neither protects its VMs. Each VM
// that may still run stays placed on the node until the usual fences release it. So no VM runs
// twice, even if only the network was cut. The node keeps its id under a new name, gets no more
// epochs or leases, and is deleted with its last VM. None of this needs the host's help, so a host that
// still responds is evicted in the same way.
//
// Confirming that a machine was off replaces the wait, also for VMs without a lease. The state only
// records the confirmation. The leader turns it into a fence if it receives no heartbeats from the host.
// A host that responds clears the confirmation. As with any fence, the leader grants nothing after
// proposing it.

// isRemnant reports whether a node is lost and has no vote. Such a record remains only for the VMs
// that may still run there.
func isRemnant(n *logv1.Node) bool {
	return n.Lost && n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED
}

// isResponding reports whether the boot that owns the host's epoch sends heartbeats.
func isResponding(n *logv1.Node) bool {
	host := n.GetHost()
	if host.GetEpoch() == 0 {
		return false
	}

	missesHeartbeats := host.Suspect && !host.Lapsed
	mayOwnEpoch := n.Lost || host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE // a lost host is fenced even if it responds
	return mayOwnEpoch && !missesHeartbeats
}

// refuseResponding returns the refusal of an operation that requires an unresponsive host.
func (s *State) refuseResponding(n *logv1.Node) *logv1.Response {
	// A host that has just failed is marked as suspect within this time.
	suspectAfterSeconds := 4*s.meta.Settings.GetRenewMs()/1000 + 1
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.StillResponds, n.Name, suspectAfterSeconds)
}

// confirmOff records that a host's machine was off since its last heartbeat.
func (tx *tx) confirmOff(op *logv1.ConfirmOffOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	old := tx.NodeByName(op.Name)
	if old == nil {
		return noNode(op.Name)
	}
	if old.Host.GetEpoch() == 0 {
		return refuse(code, text.NeverRanVMs, op.Name)
	}

	// The confirmation is about one outage. A host that has returned since, or that responds, may run VMs.
	if op.Epoch != 0 && op.Epoch != old.Host.Epoch {
		mark.Reach("leases: a host has returned before it is declared off")
		return refuse(code, text.HostReturned, op.Name)
	}
	if isResponding(old) {
		return tx.refuseResponding(old)
	}

	isConfirmed := old.Host.Off || old.Host.EpochState == logv1.EpochState_EPOCH_STATE_OFF
	if isConfirmed {
		return nodeResponse(old)
	}

	n := clone(old)
	tx.markOff(n)
	tx.putRecord(nodeKey(n.Id), n)
	return nodeResponse(n)
}

// markOff records the confirmation in n, which the caller stores.
func (tx *tx) markOff(n *logv1.Node) {
	n.Host.Off = true
	tx.addEvent(vocab.EventHostOff, "", n.Name, text.HostOff.With())
}

// loseNode removes a node that does not respond or is evicted. node must be a copy, and is stored or deleted.
func (tx *tx) loseNode(node *logv1.Node, isOff bool) {
	tx.addEvent(vocab.EventNodeLost, "", node.Name, text.NodeLost.With())
	node.Lost = true
	tx.deleteLocalUsers(node.Id)
	tx.revokeTokens(func(t *logv1.Token) bool { return ActsAtNode(t.Creator, node.Name) })

	if isOff && mayBeMarkedOff(node.Host) {
		tx.markOff(node)
	}

	node.Name = tx.freeName(node.Name, "-lost")
	tx.putRecord(nodeKey(node.Id), node)
	node = clone(node) // the stored record is immutable
	tx.propagateNodeName(node)

	// No migration may switch to this node.
	for _, vm := range tx.placedOn(node.Id) {
		if record.IsMigrating(vm) && record.IsMigrationStandbyOn(vm, node.Id) {
			mark.Reach("migrations: the target is removed as lost")
			vm = copyVM(vm)
			tx.abortMigration(vm, text.RemovedAsLost.With(node.Name))
			tx.putRecord(vmKey(vm.Name), vm)
		}
	}

	tx.releaseLost(node)
	tx.retryPending() // a VM may have waited for a disk there, and gets its new host before one with a lower priority
}

// mayBeMarkedOff reports whether a host has an epoch that an off fence has yet to end. host may be nil.
func mayBeMarkedOff(host *logv1.HostState) bool {
	if host.GetEpoch() == 0 {
		return false
	}
	if host.RefusedBoot != "" { // a machine responds under this identity
		return false
	}
	return host.EpochState != logv1.EpochState_EPOCH_STATE_OFF
}

// releaseLost releases the fenced VMs of a lost host, and retires the host after the last one.
// node must be a copy, and is stored or deleted.
//
// A VM that was bound to the host has lost its disks. Such a VM is left stopped, so its owner can
// decide whether to start it without them.
func (tx *tx) releaseLost(node *logv1.Node) {
	for _, vm := range tx.placedOn(node.Id) {
		// The removal does not end a VM: the machine may only be cut off.
		if !tx.isFencedFor(node, vm) {
			mark.Reach("leases: a VM may still run on a host that was removed as lost")
			continue
		}

		tx.runTask(task{kind: ReleaseTask, vm: vm.Name}, func() { tx.releaseLostVM(vm, node) })
	}

	// The retirement gives up each volume and snapshot of the host, and a bug there must not undo the releases above.
	retirement := task{kind: RetirementTask}
	if node.Host.GetInstances() > 0 || tx.setAsideBy(retirement) != nil {
		tx.putRecord(nodeKey(node.Id), node)
		return
	}
	tx.runTask(retirement, func() { tx.retireNode(node) })
}

func (tx *tx) releaseLostVM(vm *logv1.VM, node *logv1.Node) {
	vm, _ = tx.cancelRestore(vm, node, text.RestoreHostLost)
	why := text.GoneWithHost.With(node.Name)
	if record.IsMigrationStandbyOn(vm, node.Id) {
		tx.releaseStandby(copyVM(vm), node, why)
		return
	}

	losesData := record.WaitsForHost(vm) && len(vm.CopyNodes) == 0
	if !vm.Deleting && losesData {
		vm = clone(vm)
		vm.Run = false
		vm.Paused = false
		tx.loseDisksOn(vm, node)
		why += ", " + text.DataLostToo.With(vm.Name)
	}
	tx.releasePlacement(vm, node, why)
}

// retireNode deletes a node that has no placements. node must be a copy. A server's record stays until it
// has left the Raft configuration.
func (tx *tx) retireNode(node *logv1.Node) {
	tx.loseSnapshots(node)
	wasHost := node.Host != nil
	if wasHost {
		tx.loseVolumes(node)
		tx.retryPending() // as in loseNode
	}

	node.Host = nil
	node.Cordoned = true
	node.Drain = nil
	if node.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		tx.deleteNodeRecord(node.Id)
	} else {
		tx.putRecord(nodeKey(node.Id), node)
	}

	if wasHost && tx.hostCount == 1 { // a single host needs no leases
		tx.updateLeases()
	}
}

// freeName returns a name that no node has: name+suffix, name+suffix-2, and so on.
func (s *State) freeName(name, suffix string) string {
	const maxCounted = 100
	for i := 1; ; i++ {
		if i == maxCounted { // many machines have this name, so skip the numbers that they probably use
			i += s.idx.NodeByID.Len()
		}

		ending := suffix
		if i > 1 {
			ending += fmt.Sprintf("-%d", i)
		}
		candidate := name + ending
		if len(candidate) > vmspec.MaxName {
			shortened := name[:vmspec.MaxName-len(ending)]
			candidate = strings.TrimRight(shortened, "-") + ending
		}

		if s.NodeByName(candidate) == nil {
			return candidate
		}
	}
}

// explainHostWait returns what a VM on an unresponsive host waits for, and until when. fitsElsewhere is set if another host could run it.
func (s *State) explainHostWait(vm *logv1.VM, node *logv1.Node, fitsElsewhere bool) string {
	if why := s.Refused(node); why != "" {
		return fmt.Sprintf("the host %s responds, but gets no lease: %s", node.Name, why)
	}

	why := describeSuspectHost(node)
	if node.Lost {
		why += ", and was removed as lost"
	}
	if node.Host.Facts.GetRestarting() && node.Host.Shutdown == nil {
		why += ", during a planned restart of its daemon or of the servers"
	}
	isInStatus := s.isShownSuspended(vm, node) // the status message already has this clause
	if s.maySuspend(vm, node) && !node.Host.Off && !isInStatus {
		why += "; " + describeLeaseEnd(vm, node)
	}

	lease := record.EnforcedLease(vm, node)
	confirmAdvice := fmt.Sprintf("; if its machine is off, 'blixard node confirm-off %s' ends the wait", node.Name)
	if node.Host.Lapsed { // the machine is on
		confirmAdvice = ""
	}

	switch {
	case node.Host.Off:
		return why + "; an operator has confirmed that its machine is off, which takes effect in a few seconds"
	case !node.Lost && record.WaitsForHost(vm):
		why += fmt.Sprintf("; the VM's %s are on %s, so no other host starts it", localDataOf(vm), node.Name)
		if s.isFencedFor(node, vm) {
			return why
		}
		return why + ", and it may still run on " + node.Name
	case lease == logv1.LeaseClass_LEASE_CLASS_NONE:
		return why + "; the VM may still run there, and no lease ends it" + confirmAdvice
	case !node.Lost && lease == logv1.LeaseClass_LEASE_CLASS_LONG:
		return why + "; the VM may still run there until the long lease has expired" + confirmAdvice
	case !node.Lost && !s.isFenceComing(node):
		return why + "; " + s.explainStay(vm, node)
	}

	// The fence for the VM's lease class will release it.
	isLong := lease == logv1.LeaseClass_LEASE_CLASS_LONG
	staysStopped := record.WaitsForHost(vm) || !vm.Run
	delay := s.explainFenceDelay(node)
	if start := windowStart(node); start != nil && delay == answeringMachineDelay && fitsElsewhere && !staysStopped {
		return fmt.Sprintf("%s; the VM starts on another host not before %s, and as late as %s if the machine still answers other hosts%s",
			why, describeTimeAfter(start, s.FenceWindowOf(node, isLong)), describeTimeAfter(start, record.FenceGracePeriod), confirmAdvice)
	}

	why += "; the VM may still run there until its lease has certainly expired" + s.windowEndClause(node, isLong)
	switch {
	case staysStopped:
		why += ", and stays stopped then"
	case fitsElsewhere:
		why += ", and starts on another host then"
	default:
		why += ", and waits for a suitable host then"
	}
	return why + delay + confirmAdvice
}

// isFenceComing reports whether the leader fences a host that stays suspect, once the time for the return of hosts is over.
func (s *State) isFenceComing(node *logv1.Node) bool {
	if node.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return true
	}
	return s.isFenceAwaitedIn(node, ReturnGrace)
}

// isFenceAwaitedIn is IsFenceAwaited at a time after the last entry, in nanoseconds. Any goroutine may call it on a frozen state.
func (s *State) isFenceAwaitedIn(node *logv1.Node, delay uint64) bool {
	return s.Fork().IsFenceAwaited(node, s.meta.LoggedTime+delay, 0)
}

// explainStay returns what becomes of a VM with a short lease on a suspect host that the leader has no reason to fence.
func (s *State) explainStay(vm *logv1.VM, node *logv1.Node) string {
	if !vm.Run || record.HasFinished(vm) {
		return "the VM stays there, because it should not run"
	}
	if s.maySuspend(vm, node) {
		return "no other host can run the VM now, so it stays there, and continues when its host has a lease again"
	}
	return "no other host can run the VM now, so it stays there; it ends with its lease, and starts again when its host has a new one"
}

// answeringMachineDelay is the result of explainFenceDelay if only record.FenceGracePeriod may postpone the fence.
const answeringMachineDelay = "; while its machine answers other hosts, the leader waits up to 24 s"

// explainFenceDelay returns a clause about what postpones the coming fence of a host beyond its window, or "".
func (s *State) explainFenceDelay(node *logv1.Node) string {
	isActive := node.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
	switch {
	case node.Lost || !isActive:
		return ""
	case node.Host.Lapsed:
		return "; the leader first waits 24 s for its answers to arrive"
	case !s.isFenceAwaitedIn(node, 0):
		return "; the quorum or other hosts have only just returned, so the leader first waits up to 30 s for this host"
	case s.FenceWindowOf(node, false) < record.FenceGracePeriod:
		return answeringMachineDelay
	}
	return ""
}

// windowEndClause returns a clause with the estimated end of an unresponsive host's window, or "".
func (s *State) windowEndClause(n *logv1.Node, long bool) string {
	start := windowStart(n)
	if start == nil {
		return ""
	}
	return ", " + describeTimeAfter(start, s.FenceWindowOf(n, long))
}

// windowStart returns when the window of an unresponsive host began, or nil if that is unknown.
func windowStart(n *logv1.Node) *timestamppb.Timestamp {
	if n.Host.WindowStart != nil {
		return n.Host.WindowStart
	}
	return n.Host.SilentSince
}

// describeTimeAfter returns the approximate time at which a wait ends. The wait is in nanoseconds.
func describeTimeAfter(start *timestamppb.Timestamp, wait int64) string {
	seconds := wait/record.Second + 1 // rounded up
	end := &timestamppb.Timestamp{Seconds: start.Seconds + seconds}
	return text.AboutTime.With(record.DescribeTime(end))
}
