package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// hostBoot starts a new epoch for one boot of a host's kernel.
//
// The first epoch starts immediately. A later one usually requires a fence of the previous one, even
// after a reboot: the new boot could be a clone of a running machine. Package member has the rules.
func (tx *tx) hostBoot(op *logv1.HostBootOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old.GetHost() == nil || old.Lost || op.BootId == "" {
		return nil
	}

	// A repeated or late op must not end the epoch that has begun since its proposal.
	if old.Host.Epoch != op.Epoch {
		return nil
	}

	reboot := old.Host.BootId != op.BootId
	if tx.NeedsFence(old, op.BootId, op.Facts.GetMachineIds()) {
		return nil
	}
	if why := tx.MayNotBoot(old, op.BootId, op.Facts.GetMachineIds()); why != "" {
		tx.recordRefusedBoot(old, vocab.EventHostRefused, op, why)
		return nil
	}

	n := clone(old)
	h := n.Host
	tx.startHostEpoch(h, op.BootId)
	if op.Facts != nil {
		tx.recordDiskHang(n, op.Facts)
		h.Facts = op.Facts
	}
	if reboot && len(tx.snapshotsAt(n.Id)) > 0 { // only a list that is newer than a snapshot can show that its files are gone
		h.SnapshotRevision = tx.index
	}

	tx.carryOverVMs(n, reboot)
	tx.updateLeasesForFacts(old, op.Facts)
	tx.addEvent(vocab.EventHostEpoch, "", n.Name, text.HostEpoch.With(h.Epoch, h.BootId))
	return nodeResponse(n)
}

// startHostEpoch gives a boot the next epoch of h, and clears the fields that describe the previous one.
func (tx *tx) startHostEpoch(h *logv1.HostState, boot string) {
	h.BootId = boot
	h.Epoch++
	h.EpochState = logv1.EpochState_EPOCH_STATE_ACTIVE
	h.HeardRevision = tx.index
	h.Sequence = 0
	h.VolumeSequence = 0

	member.ForgetRefusal(h)
	h.Suspect = false
	h.Lapsed = false
	h.Off = false
	h.Shutdown = nil
	h.SilentSince = nil
	h.SilentEarlier = false
	h.WindowStart = nil
}

// MayNotBoot returns why a boot gets no epoch although the previous epoch is fenced, or "". The
// reason is always that VMs from before may still be running.
func (s *State) MayNotBoot(n *logv1.Node, boot string, machine []string) string {
	if h := n.GetHost(); h.GetEpoch() == 0 || h.BootId == boot {
		return ""
	}
	return s.previousEpoch(n).Refusal(boot, machine)
}

// NeedsFence reports whether a boot gets no new epoch before the host's current one is fenced.
func (s *State) NeedsFence(n *logv1.Node, boot string, machine []string) bool {
	return n.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE && s.previousEpoch(n).NeedsFence(boot, machine)
}

func (s *State) previousEpoch(n *logv1.Node) member.PreviousBoot {
	p := member.PreviousBoot{
		Node:          n,
		VMs:           map[logv1.LeaseClass]string{},
		OnlyVoter:     slices.Equal(s.meta.Voters, []uint64{n.Id}),
		LongWindowEnd: s.windowEndClause(n, true),
	}
	for _, vm := range s.placedOn(n.Id) {
		p.VMs[record.EnforcedLease(vm, n)] = vm.Name
	}
	return p
}

// isAboutToGetLease reports whether a host responds, and the reason for which it got no lease has ended.
func (s *State) isAboutToGetLease(n *logv1.Node) bool {
	return n.GetHost().GetRefusedBoot() != "" && !n.Lost && s.Refused(n) == ""
}

// Refused returns why a host that responds gets no lease; "" for one that does not respond, or has
// its lease.
func (s *State) Refused(n *logv1.Node) string {
	if n.GetHost().GetRefusedBoot() == "" {
		return ""
	}
	return s.MayNotBoot(n, n.Host.RefusedBoot, n.Host.RefusedMachineIds)
}

// Unready returns why a host takes no new VM, with the remedy; "" for one that may take some.
func (s *State) Unready(n *logv1.Node) string {
	h := n.GetHost()
	refused := s.Refused(n)
	switch {
	case h == nil:
		return ""
	case refused != "":
		return "the node responds, but gets no lease: " + refused
	case n.Lost:
		return fmt.Sprintf("the node was removed as lost, and its VMs may still run on the machine; "+
			"if the machine is off, run 'blixard node confirm-off %s'", n.Name)
	case h.Epoch == 0:
		return "the node has not responded since it joined"
	case h.Shutdown.GetComplete():
		return text.NodeShutDown.With()
	case h.Lapsed:
		return "the node responds, but its lease has expired, which has ended its VMs with short leases; it gets a new lease within one lease"
	case isUnresponsive(n):
		return fmt.Sprintf("the node has not responded%s; if its machine is off, 'blixard node confirm-off %s' lets its VMs start elsewhere at once",
			record.DescribeSilence(n), n.Name)
	case h.Facts.GetDiskHangs():
		return text.NodeDiskHangs.With()
	case h.Shutdown != nil:
		return text.HostShutsDown.With()
	case n.Drain != nil:
		return fmt.Sprintf("the node is drained until 'blixard node uncordon %s'", n.Name)
	case n.Cordoned:
		return fmt.Sprintf("the node is cordoned until 'blixard node uncordon %s'", n.Name)
	case h.Facts.GetDiskShortage() != nil:
		return fmt.Sprintf("the disk of the node is nearly full; new VMs are placed here when %d MiB are free; "+
			"'blixard disk list --orphaned' shows what can be deleted", h.Facts.DiskShortage.NeededMib)
	}
	return ""
}

// recordClone records that two machines use the identity of one host.
func (tx *tx) recordClone(op *logv1.CloneOp) *logv1.Response {
	n := tx.Node(op.NodeId)
	if n.GetHost() == nil || n.Host.Epoch != op.Epoch || n.Host.BootId == op.BootId {
		return nil
	}
	tx.recordRefusedBoot(n, vocab.EventHostCloned, &logv1.HostBootOp{BootId: op.BootId}, text.TwoMachines.With(n.Host.BootId))
	return nil
}

// recordRefusedBoot records that a boot was refused, with only one event per boot and kind.
func (tx *tx) recordRefusedBoot(old *logv1.Node, kind vocab.EventType, op *logv1.HostBootOp, why string) {
	if member.HasEvent(old, kind, op.BootId) {
		return
	}

	n := clone(old)
	n.Host.RefusedBoots = append(n.Host.RefusedBoots, string(kind)+" "+op.BootId)
	if excess := len(n.Host.RefusedBoots) - tx.retention.RefusedBoots; excess > 0 {
		n.Host.RefusedBoots = n.Host.RefusedBoots[excess:]
	}
	if n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE && kind != vocab.EventHostCloned { // a fence may overtake the report of a clone
		n.Host.Suspect = false
		n.Host.RefusedBoot = op.BootId
		n.Host.RefusedMachineIds = op.Facts.GetMachineIds()
		n.Host.HeardRevision = tx.index
	}

	tx.putRecord(nodeKey(n.Id), n)
	tx.addEvent(kind, "", n.Name, text.HostRefused.With(op.BootId, why))
}

// carryOverVMs moves the placements on a host into its new epoch, and stores the VMs and the node. A
// VM keeps its incarnation even after a reboot. Otherwise the host would remove its files, including
// the count of attempts.
func (tx *tx) carryOverVMs(n *logv1.Node, reboot bool) {
	for _, vm := range tx.placedOn(n.Id) {
		vm = clone(vm)
		if record.IsMigrating(vm) { // the previous epoch has ended without a fence
			tx.abortMigration(vm, n, text.WasLost.With(n.Name))
		}

		p := record.PlacementOn(vm, n.Id)
		p.Epoch = n.Host.Epoch
		if reboot { // no instance with a looser lease is left
			p.Lease = 0
			p.LeaseMs = 0
			tx.setTargetLease(vm, p, n)
		}

		if record.IsStandbyOn(vm, n.Id) { // the migration has ended, so only the removal is left
			vm.Migration.AssignmentRevision = tx.index
			tx.putRecord(vmKey(vm.Name), vm)
			continue
		}
		if !vm.Deleting && !record.HasFinished(vm) {
			tx.setPhase(vm, logv1.Phase_PHASE_PENDING, "HostReturned", text.NewEpochUnreported.With())
		}
		tx.putAssignment(vm, nil)
	}

	n.Host.Revision = tx.index
	tx.putRecord(nodeKey(n.Id), n)
}

// setSuspect marks a host that has missed its Syncs or lost its lease, or clears the mark. A suspect host gets no new
// VMs, but keeps those that it has. A recorded refusal is cleared, so that the host is shown as
// unresponsive instead.
func (tx *tx) setSuspect(op *logv1.SuspectOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if op.Lapsed && old.GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
		op = &logv1.SuspectOp{Epoch: op.Epoch} // after the fence, the report only shows that the host responds
	}
	if old.GetHost() == nil || old.Host.Epoch != op.Epoch {
		return nil
	}
	if old.Host.Suspect == op.Suspect && old.Host.Lapsed == op.Lapsed {
		return nil
	}

	n := clone(old)
	h := n.Host
	h.Suspect = op.Suspect
	h.HeardRevision = tx.index
	if h.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE {
		h.Lapsed = op.Lapsed
		h.SilentSince = nil
		h.SilentEarlier = op.UnknownOutage
		h.WindowStart = nil
		if op.Suspect && !op.Lapsed {
			missedNs := 3 * int64(tx.meta.Settings.GetRenewMs()) * record.Millisecond // three Syncs
			h.SilentSince = tx.timeBefore(missedNs + op.OutageNs)
			h.WindowStart = tx.timeBefore(missedNs)
		}
	}

	// A machine that responds is on, and an off fence would release VMs that still run there.
	responds := !op.Suspect || op.Lapsed
	if responds && h.Off {
		h.Off = false
		tx.addEvent(vocab.EventHostNotOff, "", n.Name, text.HostNotOff.With())
	}
	if h.RefusedBoot != "" {
		member.ForgetRefusal(h)
		tx.retryPending() // VMs that have waited for its lease come before new ones
	}

	tx.putRecord(nodeKey(n.Id), n)
	switch {
	case op.Lapsed:
		tx.addEvent(vocab.EventHostSuspect, "", n.Name, text.HostLapsed.With())
	case op.Suspect:
		tx.addEvent(vocab.EventHostSuspect, "", n.Name, text.HostSuspect.With())
	default:
		tx.addEvent(vocab.EventHostHeard, "", n.Name, text.HostHeard.With())
	}
	return nil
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

	n := clone(old)
	n.Cordoned = op.Cordoned
	tx.putRecord(nodeKey(n.Id), n)
	if op.Cordoned {
		tx.addEvent(vocab.EventNodeCordoned, "", n.Name, text.NodeCordoned.With())
	} else {
		tx.addEvent(vocab.EventNodeUncordoned, "", n.Name, text.NodeUncordoned.With())
	}
	return nodeResponse(n)
}
