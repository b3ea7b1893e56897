package cluster

import (
	"cmp"
	"fmt"
	"strings"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A host that does not respond is in one of three situations:
//
//	silent   its VMs end with their leases, and restart elsewhere if they may
//	lost     an operator has removed it, and it never returns as this node
//	off      an operator has confirmed that its machine was off since its last Sync
//
// A lost node gives up its vote and its name immediately, because neither protects its VMs. Each VM
// that may still run stays placed on the node until the usual fences release it. So no VM runs
// twice, even if only the network was cut. The node keeps its id under a new name, gets no more
// epochs or leases, and is deleted with its last VM. None of this needs the host's help, so a host that
// still responds is evicted in the same way.
//
// Confirming that a machine was off replaces the wait, also for VMs without a lease. The state only
// records the confirmation. The leader turns it into a fence if it receives no Syncs from the host.
// A host that responds clears the confirmation. As with any fence, the leader grants nothing after
// proposing it.

// isRemnant reports whether a node is lost and has no vote. Such a record remains only for the VMs
// that may still run there.
func isRemnant(n *logv1.Node) bool {
	return n.Lost && n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED
}

// isResponding reports whether the boot that owns the host's epoch sends Syncs.
func isResponding(n *logv1.Node) bool {
	h := n.GetHost()
	if h.GetEpoch() == 0 {
		return false
	}

	missesSyncs := h.Suspect && !h.Lapsed
	return !missesSyncs && (n.Lost || h.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE)
}

// refuseResponding returns the refusal of an operation that requires an unresponsive host.
func (s *State) refuseResponding(n *logv1.Node) *logv1.Response {
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.StillResponds, n.Name, 4*s.meta.Settings.GetRenewMs()/1000+1)
}

// confirmOff records that a host's machine was off since its last Sync.
func (tx *tx) confirmOff(op *logv1.ConfirmOffOp) *logv1.Response {
	old := tx.NodeByName(op.Name)
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	switch {
	case old == nil:
		return noNode(op.Name)
	case old.Host.GetEpoch() == 0:
		return refuse(code, text.NeverRanVMs, op.Name)
	case op.Epoch != 0 && op.Epoch != old.Host.Epoch:
		return refuse(code, text.HostReturned, op.Name)
	case isResponding(old):
		return tx.refuseResponding(old)
	case old.Host.Off || old.Host.EpochState == logv1.EpochState_EPOCH_STATE_OFF:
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

// loseNode removes a node that does not respond or is evicted. The copy n is modified, and then stored or deleted.
func (tx *tx) loseNode(n *logv1.Node, off bool) {
	tx.addEvent(vocab.EventNodeLost, "", n.Name, text.NodeLost.With())
	n.Lost = true
	tx.deleteLocalUsers(n.Id)
	tx.revokeTokens(func(t *logv1.Token) bool { return ActsAtNode(t.Creator, n.Name) })

	mayBeMarkedOff := n.Host.GetEpoch() != 0 && n.Host.RefusedBoot == "" && n.Host.EpochState != logv1.EpochState_EPOCH_STATE_OFF
	if off && mayBeMarkedOff {
		tx.markOff(n)
	}

	n.Name = tx.freeName(n.Name, "-lost")
	tx.putRecord(nodeKey(n.Id), n)
	n = clone(n) // the stored record is immutable
	tx.raiseLevel()
	tx.propagateNodeName(n)

	for _, vm := range tx.placedOn(n.Id) {
		if record.IsMigrating(vm) && record.IsStandbyOn(vm, n.Id) { // the migration must not switch to this node
			vm = copyVM(vm)
			tx.abortMigration(vm, n, text.RemovedAsLost.With(n.Name))
			tx.putRecord(vmKey(vm.Name), vm)
		}
	}
	tx.releaseLost(n)
}

// releaseLost releases the fenced VMs of a lost host, and retires the host after the last one. The
// copy n is modified, and then stored or deleted.
//
// A VM that was bound to the host has lost its disks. Such a VM is left stopped, so its owner can
// decide whether to start it without them.
func (tx *tx) releaseLost(n *logv1.Node) {
	for _, vm := range tx.placedOn(n.Id) {
		if !tx.isFencedFor(n, vm) {
			continue
		}

		vm, _ = tx.cancelRestore(vm, n, text.RestoreHostLost)
		why := text.GoneWithHost.With(n.Name)
		if record.IsStandbyOn(vm, n.Id) {
			tx.releaseStandby(copyVM(vm), n, why)
			continue
		}

		losesData := record.WaitsForHost(vm) && len(vm.CopyNodes) == 0
		if !vm.Deleting && losesData {
			vm = clone(vm)
			vm.Run = false
			clearPause(vm)
			tx.loseDisksOn(vm, n)
			why += ", " + text.DataLostToo.With(vm.Name)
		}
		tx.releasePlacement(vm, n, why)
	}

	if n.Host.GetInstances() > 0 {
		tx.putRecord(nodeKey(n.Id), n)
		return
	}
	tx.retireNode(n)
}

// retireNode deletes a node that has no placements, and modifies n. A server's record stays until it
// has left the Raft configuration.
func (tx *tx) retireNode(n *logv1.Node) {
	tx.loseSnapshots(n)
	wasHost := n.Host != nil
	if wasHost {
		tx.loseVolumes(n)
	}

	n.Host = nil
	n.Cordoned = true
	n.Drain = nil
	if n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		tx.deleteNodeRecord(n.Id)
	} else {
		tx.putRecord(nodeKey(n.Id), n)
	}

	if wasHost && tx.hostCount == 1 { // a single host needs no leases
		tx.updateLeases()
	}
}

// freeName returns a name that no node has: name+suffix, name+suffix-2, and so on.
func (s *State) freeName(name, suffix string) string {
	for i := 1; ; i++ {
		if i == 100 { // many machines have this name
			i += s.idx.NodeByID.Len()
		}
		end := suffix
		if i > 1 {
			end += fmt.Sprintf("-%d", i)
		}
		free := name + end
		if len(free) > vmspec.MaxName {
			free = strings.TrimRight(name[:vmspec.MaxName-len(end)], "-") + end
		}
		if s.NodeByName(free) == nil {
			return free
		}
	}
}

// explainHostWait returns what a VM on an unresponsive host waits for, and until when.
func (s *State) explainHostWait(vm *logv1.VM, n *logv1.Node) string {
	if why := s.Refused(n); why != "" {
		return fmt.Sprintf("the host %s responds, but gets no lease: %s", n.Name, why)
	}

	why := text.HostSilent.With(n.Name, record.DescribeSilence(n))
	if n.Lost {
		why += ", and was removed as lost"
	}
	lease := record.EnforcedLease(vm, n)
	confirm := fmt.Sprintf("; if its machine is off, 'blixard node confirm-off %s' ends the wait", n.Name)
	switch {
	case n.Host.Off:
		return why + "; an operator has confirmed that its machine is off, which takes effect in a few seconds"
	case !n.Lost && record.WaitsForHost(vm):
		why += fmt.Sprintf("; the VM has its %s there, so it is not started elsewhere", localDataOf(vm))
		if s.isFencedFor(n, vm) {
			return why
		}
		return why + ", and may still run there"
	case lease == logv1.LeaseClass_LEASE_CLASS_NONE:
		return why + "; the VM may still run there, and no lease ends it" + confirm
	case !n.Lost && lease == logv1.LeaseClass_LEASE_CLASS_LONG:
		return why + "; the VM may still run there until the long lease has expired" + confirm
	}

	long := lease == logv1.LeaseClass_LEASE_CLASS_LONG
	why += "; the VM may still run there until its lease has certainly expired" + s.windowEndClause(n, long)
	if record.WaitsForHost(vm) {
		return why + ", and stays stopped then" + confirm
	}
	return why + ", and starts on another host then" + confirm
}

// windowEndClause returns a clause with the estimated end of an unresponsive host's window, or "".
func (s *State) windowEndClause(n *logv1.Node, long bool) string {
	t := cmp.Or(n.Host.WindowStart, n.Host.SilentSince)
	if t == nil {
		return ""
	}
	end := &timestamppb.Timestamp{Seconds: t.Seconds + s.WindowOf(n, long)/record.Second + 1}
	return ", " + text.AboutTime.With(record.DescribeTime(end))
}
