package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// hostBoot starts a new epoch for one boot of a host's kernel.
//
// The first epoch starts immediately. A later one usually requires a fence of the previous one, even
// after a reboot: the new boot could be a clone of a running machine. Package member has the rules.
func (tx *tx) hostBoot(op *logv1.HostBootOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old.GetHost() == nil || op.BootId == "" {
		return nil
	}

	// A lost host never returns as this node (lost.go).
	if old.Lost {
		return nil
	}

	// A repeated or late op must not end the epoch that has begun since its proposal.
	if old.Host.Epoch != op.Epoch {
		mark.Reach("leases: the entry of a boot names an ended epoch")
		return nil
	}

	// VMs of the previous boot may still run on another machine, before the fence and with longer leases also after it.
	isReboot := old.Host.BootId != op.BootId
	machineIDs := op.Facts.GetMachineIds()
	if tx.NeedsFence(old, op.BootId, machineIDs) {
		return nil
	}
	if why := tx.MayNotBoot(old, op.BootId, machineIDs); why != "" {
		mark.Reach("leases: a boot is refused after the fence, because earlier VMs may run")
		tx.recordRefusedBoot(old, vocab.EventHostRefused, op, why)
		return nil
	}

	// The new epoch ends a confirmation that the machine is off, and the operator must learn if the same boot still runs.
	if old.Host.Off && !isReboot {
		tx.addEvent(vocab.EventHostNotOff, "", old.Name, text.HostNotOff.With())
	}

	node := clone(old)
	host := node.Host
	tx.startHostEpoch(host, op.BootId)
	if op.Facts != nil {
		tx.recordDiskHang(node, op.Facts)
		tx.recordPurges(node, op.Facts.Purges)
		host.Facts = op.Facts
	}

	// The host gets its list of snapshots again. Only a list that is newer than a snapshot can show that its files are gone.
	if isReboot && len(tx.snapshotsAt(node.Id)) > 0 {
		tx.outdated.addHost(node.Id, snapshotList)
	}

	tx.carryOverVMs(node, isReboot)
	tx.updateLeasesForFacts(old, op.Facts)
	tx.addEvent(vocab.EventHostEpoch, "", node.Name, text.HostEpoch.With(host.Epoch, host.BootId))
	return nodeResponse(node)
}

// startHostEpoch gives a boot the next epoch of host, and clears the fields that describe the previous one.
func (tx *tx) startHostEpoch(host *logv1.HostState, boot string) {
	if host.Epoch != 0 {
		host.ReturnedAt = tx.meta.LoggedTime
	}
	host.BootId = boot
	host.Epoch++
	host.EpochState = logv1.EpochState_EPOCH_STATE_ACTIVE
	host.LivenessRevision = tx.index
	host.Sequence = 0
	host.VolumeSequence = 0

	member.ForgetRefusal(host)
	host.Suspect = false
	host.Lapsed = false
	host.Off = false
	host.Shutdown = nil
	host.SilentSince = nil
	host.SilentEarlier = false
	host.WindowStart = nil
	host.FenceGraceUntil = 0
}

// MayNotBoot returns why a boot gets no epoch although the previous epoch is fenced, or "". The
// reason is always that VMs from before may still be running.
func (s *State) MayNotBoot(n *logv1.Node, boot string, machine []string) string {
	host := n.GetHost()
	if host.GetEpoch() == 0 || host.BootId == boot { // no other boot has had a lease
		return ""
	}
	return s.previousEpoch(n).Refusal(boot, machine)
}

// NeedsFence reports whether a boot gets no new epoch before the host's current one is fenced.
func (s *State) NeedsFence(n *logv1.Node, boot string, machine []string) bool {
	return n.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE && s.previousEpoch(n).NeedsFence(boot, machine)
}

// previousEpoch describes the current epoch of a host to package member, which decides on the next one.
func (s *State) previousEpoch(n *logv1.Node) member.PreviousBoot {
	previous := member.PreviousBoot{
		Node:          n,
		VMs:           map[logv1.LeaseClass]string{},
		OnlyVoter:     slices.Equal(s.meta.Voters, []uint64{n.Id}),
		LongWindowEnd: s.windowEndClause(n, true),
	}
	for _, vm := range s.placedOn(n.Id) {
		previous.VMs[record.EnforcedLease(vm, n)] = vm.Name
	}
	return previous
}

// isAboutToGetLease reports whether a host responds, and the reason for which it got no lease has ended.
func (s *State) isAboutToGetLease(n *logv1.Node) bool {
	wasRefused := n.GetHost().GetRefusedBoot() != ""
	return wasRefused && !n.Lost && s.Refused(n) == ""
}

// Refused returns why a host that responds gets no lease. The result is "" if the host does not respond,
// or has its lease.
func (s *State) Refused(n *logv1.Node) string {
	if n.GetHost().GetRefusedBoot() == "" {
		return ""
	}
	return s.MayNotBoot(n, n.Host.RefusedBoot, n.Host.RefusedMachineIds)
}

// Unready returns why a host takes no new VM, with the remedy, or "" if it may take some.
func (s *State) Unready(n *logv1.Node) string {
	host := n.GetHost()
	refused := s.Refused(n)

	switch {
	case host == nil:
		return ""
	case refused != "":
		return "the node responds, but gets no lease: " + refused
	case n.Lost:
		return fmt.Sprintf("the node was removed as lost, and its VMs may still run on the machine; "+
			"if the machine is off, run 'blixard node confirm-off %s'", n.Name)
	case host.Epoch == 0:
		return "the node has not responded since it joined"
	case host.Shutdown.GetComplete():
		return text.NodeShutDown.With()
	case host.Lapsed:
		return "the node responds, but the answers of the servers do not reach it, so its lease has ended; check that its port is open to them"
	case isUnresponsive(n) && host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE:
		return fmt.Sprintf("the node has not responded%s; it keeps its VMs until one of them can start elsewhere; "+
			"if its machine is off, 'blixard node confirm-off %s' releases them at once", record.DescribeSilence(n), n.Name)
	case isUnresponsive(n):
		return fmt.Sprintf("the node has not responded%s; if its machine is off, 'blixard node confirm-off %s' lets its VMs start elsewhere at once",
			record.DescribeSilence(n), n.Name)
	case host.Facts.GetDiskHangs():
		return text.NodeDiskHangs.With()
	case host.Shutdown != nil:
		return text.HostShutsDown.With()
	case n.Drain != nil:
		return fmt.Sprintf("the node is drained until 'blixard node uncordon %s'", n.Name)
	case n.Cordoned:
		return fmt.Sprintf("the node is cordoned until 'blixard node uncordon %s'", n.Name)
	case host.Facts.GetDiskShortage() != nil:
		return fmt.Sprintf("the disk of the node is nearly full; new VMs are placed here when %d MiB are free; "+
			"'blixard disk list --orphaned' and 'blixard disk list --trash' show what can be deleted", host.Facts.DiskShortage.NeededMib)
	}
	return ""
}

// recordDuplicateNode records that two machines use the identity of one host.
func (tx *tx) recordDuplicateNode(op *logv1.RecordDuplicateNodeOp) *logv1.Response {
	n := tx.Node(op.NodeId)
	if n.GetHost() == nil || n.Host.Epoch != op.Epoch {
		return nil
	}
	if n.Host.BootId == op.BootId { // the boot that owns the epoch is not the clone
		return nil
	}

	cloneBoot := &logv1.HostBootOp{BootId: op.BootId}
	tx.recordRefusedBoot(n, vocab.EventHostCloned, cloneBoot, text.TwoMachines.With(n.Host.BootId))
	return nil
}

// recordRefusedBoot records that a boot was refused, with only one event per boot and kind.
func (tx *tx) recordRefusedBoot(old *logv1.Node, kind vocab.EventType, op *logv1.HostBootOp, why string) {
	if member.HasEvent(old, kind, op.BootId) {
		return
	}

	node := clone(old)
	host := node.Host
	host.RefusedBoots = append(host.RefusedBoots, string(kind)+" "+op.BootId)
	if excess := len(host.RefusedBoots) - tx.retention.RefusedBoots; excess > 0 {
		host.RefusedBoots = host.RefusedBoots[excess:]
	}

	// A fenced host whose new boot is refused is shown as responding. The report of a clone does not
	// count, because it may be older than the fence.
	isFenced := host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE
	if isFenced && kind != vocab.EventHostCloned {
		host.Suspect = false
		host.RefusedBoot = op.BootId
		host.RefusedMachineIds = op.Facts.GetMachineIds()
		host.LivenessRevision = tx.index
	}

	tx.putRecord(nodeKey(node.Id), node)
	tx.addEvent(kind, "", node.Name, text.HostRefused.With(op.BootId, why))
}

// carryOverVMs moves the placements on a host into its new epoch, and stores the VMs and the node. A
// VM keeps its incarnation even after a reboot. Otherwise the host would remove its files, including
// the count of attempts.
func (tx *tx) carryOverVMs(node *logv1.Node, isReboot bool) {
	for _, vm := range tx.placedOn(node.Id) {
		vm = clone(vm)
		if record.IsMigrating(vm) {
			mark.Reach("migrations: the epoch of a host ends without a fence")
			tx.runTask(task{kind: ReleaseTask, vm: vm.Name}, func() { tx.abortMigration(vm, text.WasLost.With(node.Name)) })
		}

		placed := record.PlacementOn(vm, node.Id)
		placed.Epoch = node.Host.Epoch
		if isReboot { // no instance with a looser lease is left
			tx.runTask(task{kind: LeaseTask, vm: vm.Name}, func() {
				placed.Lease = 0
				placed.LeaseMs = 0
				tx.setTargetLease(vm, placed, node)
			})
		}
		if isReboot && !record.IsMigrationStandbyOn(vm, node.Id) {
			tx.withdrawKernel(vm)
		}

		// The migration of a standby has ended, so only its removal is left.
		hasStatusFromHost := !record.IsMigrationStandbyOn(vm, node.Id) && !vm.Deleting && !record.HasFinished(vm)
		if hasStatusFromHost {
			tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.HostReturned, text.NewEpochUnreported.With())
		}
		tx.putRecord(vmKey(vm.Name), vm)
	}

	tx.putRecord(nodeKey(node.Id), node)
}

// setSuspect marks a host that has missed its heartbeats or lost its lease, or clears the mark. A suspect host gets no new
// VMs, but keeps those that it has. A recorded refusal is cleared, so that the host is shown as
// unresponsive instead.
func (tx *tx) setSuspect(op *logv1.SuspectOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old.GetHost() == nil || old.Host.Epoch != op.Epoch {
		return nil
	}

	// After the fence, the report of an expired lease only shows that the host responds.
	isActive := old.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
	if op.Lapsed && !isActive {
		op = &logv1.SuspectOp{Epoch: op.Epoch}
	}
	if old.Host.Suspect == op.Suspect && old.Host.Lapsed == op.Lapsed {
		if isActive && op.AfterOutage {
			tx.spareAgain(old)
		}
		return nil
	}

	node := clone(old)
	host := node.Host
	host.Suspect = op.Suspect
	host.LivenessRevision = tx.index
	if isActive {
		tx.recordSilence(host, op)
	}

	// A machine that responds is on, and an off fence would release VMs that still run there.
	responds := !op.Suspect || op.Lapsed
	if responds && host.Off {
		mark.Reach("leases: a host responds after it was declared off")
		host.Off = false
		tx.addEvent(vocab.EventHostNotOff, "", node.Name, text.HostNotOff.With())
	}

	if host.RefusedBoot != "" {
		member.ForgetRefusal(host)
		tx.retryPending() // VMs that have waited for its lease come before new ones
	}
	tx.putRecord(nodeKey(node.Id), node)
	for _, volume := range slices.Concat(tx.volumesOf(node.Id), tx.copiesOf(node.Id)) {
		tx.releaseName(volume)
	}

	switch {
	case op.Lapsed:
		tx.addEvent(vocab.EventHostSuspect, "", node.Name, text.HostLapsed.With())
	case op.Suspect:
		tx.addEvent(vocab.EventHostSuspect, "", node.Name, text.HostSuspect.With())
	default:
		tx.addEvent(vocab.EventHostResponding, "", node.Name, text.HostResponds.With())
	}
	if isActive && !old.Host.Suspect {
		tx.addEventsOfSuspectVMs(node)
	}
	return nil
}

// spareAgain gives a host that was suspect before an outage of the quorum its time to return.
func (tx *tx) spareAgain(old *logv1.Node) {
	node := clone(old)
	node.Host.LivenessRevision = tx.index
	node.Host.FenceGraceUntil = tx.meta.LoggedTime + ReturnGrace
	tx.putRecord(nodeKey(node.Id), node)
}

// recordSilence records in host since when it has not responded, or that it responds again. The times are
// estimates, and the safety of a fence does not depend on them.
func (tx *tx) recordSilence(host *logv1.HostState, op *logv1.SuspectOp) {
	host.Lapsed = op.Lapsed
	host.SilentSince = nil
	host.SilentEarlier = op.UnknownOutage
	host.WindowStart = nil
	host.FenceGraceUntil = 0

	if op.AfterOutage {
		host.FenceGraceUntil = tx.meta.LoggedTime + ReturnGrace
	}
	if !op.Suspect {
		host.ReturnedAt = tx.meta.LoggedTime
	}

	isSilent := op.Suspect && !op.Lapsed
	if isSilent {
		const missedHeartbeats = 3 // after so many, the leader marks a host as suspect
		missedNs := missedHeartbeats * int64(tx.meta.Settings.GetRenewMs()) * record.Millisecond
		host.SilentSince = tx.timeBefore(missedNs + op.OutageNs)
		host.WindowStart = tx.timeBefore(missedNs)
	}
}

// cordonNode begins a cordon, or ends a cordon and the drain that may belong to it.
func (tx *tx) cordonNode(op *logv1.CordonOp) *logv1.Response {
	old := tx.NodeByName(op.Name)
	if old == nil {
		return noNode(op.Name)
	}
	if old.Drain != nil && !op.Cordoned {
		return tx.endDrain(old)
	}
	if old.Cordoned == op.Cordoned {
		return nodeResponse(old)
	}

	node := clone(old)
	node.Cordoned = op.Cordoned
	tx.putRecord(nodeKey(node.Id), node)

	if op.Cordoned {
		tx.addEvent(vocab.EventNodeCordoned, "", node.Name, text.NodeCordoned.With())
	} else {
		tx.addEvent(vocab.EventNodeUncordoned, "", node.Name, text.NodeUncordoned.With())
	}
	return nodeResponse(node)
}
