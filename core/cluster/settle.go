package cluster

import (
	"slices"
	"strconv"
	"strings"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// After a restore, a VM of the earlier generation may run on any machine, even one that is not in
// the backup. The cluster is unsettled until that is ruled out in one of two ways:
//
//	wait      a leader has been in office for the window of the longest lease that the backup allows,
//	          and each host on which a VM may outlive its lease has reported as below
//	account   an operator has confirmed that the machines which do not respond are off, and
//	          each host that responds has reported that it runs only VMs placed on it
//
// A machine that responds is on, so no confirmation covers it. Such a host gets no lease and can
// start nothing while the cluster is unsettled, so its report stays valid. A VM that runs where it
// is placed continues there, and no other host starts it.

// Unsettled reports whether a VM may still be alive on an unknown machine, or whether an
// unknown VM may have its address on a bridge. In a routed network, the hosts that get a lease accept
// no packet of an unknown VM.
func (s *State) Unsettled(vm *logv1.VM) bool {
	if !s.meta.GetUnsettled() {
		return false
	}
	return !strings.HasPrefix(vm.Uid, strconv.FormatUint(s.meta.Generation, 10)+"-") ||
		slices.ContainsFunc(vm.Attachments, func(a *logv1.Attachment) bool { return !network.IsRouted(a) })
}

// Earlier reports whether the cluster is unsettled and a host is of the generation before.
func (s *State) Earlier(n *logv1.Node) bool {
	return s.meta.GetUnsettled() && n.GetHost() != nil && n.Id < s.meta.Restored
}

// Held returns why a host gets no lease until the cluster has settled, or "". The VMs of an old host
// may be running elsewhere.
func (s *State) Held(n *logv1.Node) string {
	if !s.Earlier(n) {
		return ""
	}
	return text.HeldUntilSettled.With(record.DescribeSettling(s.meta))
}

// recordOldLeases records the longest lease that an earlier generation can have granted, at a restore.
// The specs and placements of the backup are not a bound: any VM may have been created, updated or
// moved since. A placement counts if its host has not acknowledged a lowered setting yet.
func (s *State) recordOldLeases() {
	m := s.meta
	if !m.Unsettled {
		m.OldLeaseMs, m.UncontainedHosts = 0, nil
		return
	}
	m.OldLeaseMs = max(m.OldLeaseMs, s.baseLeaseMs(true))
	m.OldLeaseMs = max(m.OldLeaseMs, m.Settings.GetMaxVmLeaseMs())
	var program *blixardv1.VMSpec
	s.VMs("", func(vm *logv1.VM) bool {
		m.OldLeaseMs = max(m.OldLeaseMs, vm.Placement.GetLeaseMs(), vm.Migration.GetOther().GetLeaseMs())
		if vmspec.MayOutliveShim(vm.Spec, nil) {
			program = vm.Spec
		}
		return true
	})
	for n := range s.Nodes {
		if n.Host.GetFacts() != nil && vmspec.MayOutliveShim(program, n.Host.Facts) && !slices.Contains(m.UncontainedHosts, n.Id) {
			m.UncontainedHosts = append(slices.Clip(m.UncontainedHosts), n.Id)
		}
	}
}

// SettledAfter returns how long the leader of an unsettled cluster must wait until all old leases have
// expired, in nanoseconds. The kill time and the clock drift may have been raised after the backup,
// so their largest values count.
func (s *State) SettledAfter() int64 {
	return record.FenceWindow(&logv1.Settings{KillMs: record.MaxKillMs, DriftPpm: record.MaxDriftPpm}, s.meta.OldLeaseMs)
}

// OldHosts returns the hosts of the earlier generation: those that do not respond, and those that do.
func (s *State) OldHosts() (silent, responding []*logv1.Node) {
	s.Nodes(func(n *logv1.Node) bool {
		switch {
		case !s.Earlier(n):
		case isResponding(n) || n.Host.RefusedBoot != "",
			!n.Host.Unsearched && n.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE: // has rejoined, and awaits its fence
			responding = append(responding, n)
		case n.Host.EpochState != logv1.EpochState_EPOCH_STATE_OFF:
			silent = append(silent, n)
		}
		return true
	})
	return silent, responding
}

// confirmOldOff records that the machines of the earlier generation are off, except those that
// respond. Each host that does not must be in the list: the operator has seen it there.
func (tx *tx) confirmOldOff(op *logv1.ConfirmOldOffOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if !tx.meta.Unsettled {
		return refuse(code, text.NothingToConfirm)
	}
	silent, responding := tx.OldHosts()
	for _, n := range responding {
		if slices.Contains(op.NodeIds, n.Id) {
			return refuse(code, text.MachineIsOn, n.Name)
		}
	}
	for _, n := range silent {
		if !slices.Contains(op.NodeIds, n.Id) {
			return refuse(code, text.MachineNotListed, n.Name)
		}
	}
	for _, n := range silent {
		if n.Host.Epoch != 0 && !n.Host.Off {
			n = clone(n)
			tx.markOff(n)
			tx.putRecord(nodeKey(n.Id), n)
		}
	}
	tx.meta.OldOff = true
	tx.addEvent("OldClusterOff", "", "", text.OldMachinesOff.With(tx.earlierGeneration()))
	return &logv1.Response{}
}

// settleCluster ends the wait after a restore, or records its expected end if it is too early. Like
// a fence, the entry relies on one leader's observations, so it is valid only in that leader's term.
func (tx *tx) settleCluster(op *logv1.SettleOp) *logv1.Response {
	if op.Term != tx.term || !tx.meta.Unsettled {
		return nil
	}
	accounted := op.Accounted && tx.meta.OldOff
	if !accounted && op.WaitedNs < tx.SettledAfter() {
		tx.meta.SettlesAbout = tx.cmd.GetWallTime() + tx.SettledAfter() - op.WaitedNs
		return nil
	}
	if accounted {
		tx.loosenOldLeases()
	}
	tx.meta.Unsettled, tx.meta.OldOff, tx.meta.SettlesAbout = false, false, 0
	tx.meta.OldLeaseMs, tx.meta.UncontainedHosts = 0, nil
	tx.endSearch()
	tx.addEvent("ClusterSettled", "", "", text.ClusterSettled.With(tx.earlierGeneration()))
	tx.retryPending() // the VMs of the backup come before new ones
	return nil
}

// loosenOldLeases treats each VM that may still live on its host as one without a lease, until the host
// has reported the lease. The earlier generation may have changed it after the backup.
func (tx *tx) loosenOldLeases() {
	silent, responding := tx.OldHosts() // a host may have stopped responding since its report
	for _, old := range slices.Concat(silent, responding) {
		for _, vm := range tx.placedOn(old.Id) {
			vm = clone(vm)
			p := record.PlacementOn(vm, old.Id)
			p.Lease, p.LeaseMs = logv1.LeaseClass_LEASE_CLASS_NONE, max(p.LeaseMs, tx.meta.OldLeaseMs)
			tx.putAssignmentOn(vm, copyNode(tx.Node(old.Id)))
		}
	}
}
