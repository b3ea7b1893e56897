package cluster

import (
	"fmt"
	"iter"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Explain returns the scheduler's current verdicts for a VM, and a summary. The verdicts are on the oldest maxHosts hosts, or on all with 0.
//
// For an unplaced VM, the summary names what the VM waits for. For a placed VM, it gives the reason
// for the placement, and the most important current condition. A deletion or an unresponsive host
// replaces that reason. Failed starts on other hosts and a pending resize come last.
func (s *State) Explain(name string, maxHosts int) (*logv1.Explanation, *logv1.Error) {
	vm := s.VM(name)
	if vm == nil {
		return nil, noVM(name).Error
	}

	out := &logv1.Explanation{Vm: s.Shown(vm), Revision: s.Revision()}
	need := s.vmNeed(vm)
	var fits, hosts int
	s.Nodes(func(node *logv1.Node) bool {
		if node.Host == nil || node.Lost {
			return true
		}
		hosts++
		v := s.verdictOn(node, vm, need)
		if v.Fits {
			fits++
		}
		out.Verdicts = append(out.Verdicts, v)
		return hosts != maxHosts
	})

	survival := s.copySite().Describe(vm, s.HostLossRisk(vm)) + s.copySite().DescribeFaults(vm) + s.explainShares(vm)
	out.Summary = text.Sentence(s.explainPlacement(vm, fits, hosts) + survival + network.DescribeConflicts(out.Vm.PortConflicts))
	if refusal := s.admitStart(copyVM(vm), nil); refusal != nil && !vm.Deleting {
		out.Summary += "; a start would be refused now: " + refusal.Error.Message
	}
	return out, nil
}

// verdictOn returns whether a host could run a VM, with all reasons against it.
func (s *State) verdictOn(node *logv1.Node, vm *logv1.VM, need schedule.Need) *logv1.Verdict {
	host := placement.HostOf(node, s.vcpuOvercommit())
	v := &logv1.Verdict{NodeId: node.Id, Node: node.Name, Load: host.Load(), Chosen: vm.Placement.GetNodeId() == node.Id}
	if p := record.PlacementOn(vm, node.Id); p != nil { // the VM's own reservation is not an obstacle
		host.Used.MilliCPU -= uint64(p.Vcpus) * 1000
		host.Used.MemoryMiB -= p.MemoryMib
		host.Used.DiskMiB -= p.DiskMib + s.plainDisksMiB(vm, node.Id)
	}
	s.fillPortsAndDevices(host, need, vm.Uid)

	for _, o := range schedule.Obstacles(nil, host, need) {
		v.Reasons = append(v.Reasons, o.String())
	}
	needsRoom := record.NeedsHost(vm) || (vm.Deallocated && v.Chosen)
	if len(v.Reasons) > 0 && needsRoom {
		if users := record.LargestUsers(host, need, s.placedOn(node.Id), s.Volume); users != "" {
			v.Reasons = append(v.Reasons, text.Sentence(users))
		}
	}
	if why := s.whyAvoided(vm, node.Id); why != "" {
		v.Reasons = append(v.Reasons, why)
	}

	home := s.Node(vm.Placement.GetNodeId())
	isOnOtherUnresponsiveHost := home.GetHost() != nil && home.Id != node.Id && isUnresponsive(home)
	if isOnOtherUnresponsiveHost && record.WaitsForHost(vm) && slices.ContainsFunc(s.disksOf(vm), isPlainDisk) {
		v.Reasons = append(v.Reasons, text.Sentence(text.LocalElsewhere.With("disks", home.Name)))
	}

	v.Fits = len(v.Reasons) == 0
	return v
}

// plainDisksMiB returns what the plain disks of a placed VM reserve on a node.
func (s *State) plainDisksMiB(vm *logv1.VM, node uint64) (mib uint64) {
	for _, v := range s.disksOf(vm) {
		if isPlainDisk(v) && vm.Placement != nil {
			mib += uint64(copies.Reservations(v)[node])
		}
	}
	return mib
}

// Obstacles yields the hosts that have the data of an unplaced VM, each with what keeps the VM off it.
func (s *State) Obstacles(vm *logv1.VM) iter.Seq2[*logv1.Node, []schedule.Obstacle] {
	return func(yield func(*logv1.Node, []schedule.Obstacle) bool) {
		need := s.vmNeed(vm)
		s.Nodes(func(n *logv1.Node) bool {
			if n.Host == nil || need.Excludes(n.Id) {
				return true
			}
			h := placement.HostOf(n, s.vcpuOvercommit())
			s.fillPortsAndDevices(h, need, vm.Uid)
			return yield(n, schedule.Obstacles(nil, h, need))
		})
	}
}

// explainPlacement returns the first line of 'vm explain': where a VM is and why, or what it waits for.
// The argument fits counts the hosts that could run the VM.
func (s *State) explainPlacement(vm *logv1.VM, fits, hosts int) string {
	p := vm.Placement
	if p == nil {
		return s.explainUnplaced(vm, fits, hosts)
	}

	node := s.Node(p.NodeId)
	lacksData := s.describeMissingData(vm)
	runsWithMessage := vm.Status.GetBoot() != nil && vm.Status.Phase == logv1.Phase_PHASE_RUNNING && vm.Status.Message != ""

	// Only one condition is shown, so the cases are ordered by importance.
	why := s.explainHostChoice(vm, node)
	switch {
	case vm.Deleting:
		why = "the VM is being deleted: " + s.describeDeletion(vm)
	case node.Host.Shutdown.GetComplete() && s.Refused(node) == "":
		why += "; but " + text.NodeShutDown.With()
	case isUnresponsive(node):
		why = s.explainHostWait(vm, node)
	case lacksData != "":
		why += "; but " + lacksData
	case record.IsMigrating(vm):
		why += fmt.Sprintf("; the VM is being moved %s: %s", record.DescribeMigration(vm), vm.Migration.Message)
	case record.IsMigratingOffline(vm) && p.Leaving, p.Evacuated:
		why += "; the VM is leaving this host, and starts on another one"
	case p.Leaving && p.UnlessRun:
		why += "; the VM did not start there, and another host tries"
	case p.Leaving:
		why += "; the VM is leaving this host, which is being drained, and starts on another one"
	case node.Host.Facts.GetDiskHangs():
		why += "; but " + text.NodeDiskHangs.With()
	case p.Held:
		why += fmt.Sprintf("; this host is drained, and the VM stays stopped there until 'blixard node uncordon %s'", node.GetName())
	case node.GetDrain() != nil && s.drainStep(node, vm, false) == logv1.DrainStep_DRAIN_STEP_NEXT:
		why += "; this host is being drained; the VM leaves when it is next and another host has enough free resources"
		if awaited := network.AwaitedReplica(vm, s.otherReplicas(vm)); awaited != nil {
			why += "; " + text.DrainAwaitsReplica.With(awaited.Name)
		}
	case vocab.ReasonOf(vm.GetStatus()) == vocab.DiskFull:
		why += "; the VM is paused: " + vm.Status.Message
	case vocab.ReasonOf(vm.GetStatus()) == vocab.DiskMissing, runsWithMessage:
		why += "; but " + vm.Status.Message
	case record.DescribeCrashLoop(vm) != "":
		why += "; " + record.DescribeCrashLoop(vm)
	case record.DescribeHostLoss(vm) != "":
		why += "; " + record.DescribeHostLoss(vm)
	case record.DescribeRestart(vm) != "":
		why += "; " + record.DescribeRestart(vm)
	case vm.PauseSession != 0:
		why += "; the VM is paused during a backup"
	case vm.Paused:
		why += fmt.Sprintf("; the VM is paused until 'blixard vm resume %s'", vm.Name)
	}

	if t := record.DescribeEarlierHost(vm); t != "" && !vm.Deleting {
		why += "; " + t
	}
	if r := s.describeResize(vm); r != "" && !isUnresponsive(node) {
		why += "; " + r
	}
	return why
}

// explainUnplaced returns what a VM without a host waits for.
func (s *State) explainUnplaced(vm *logv1.VM, fits, hosts int) string {
	if vm.GetMigration().GetOther() != nil && vm.Deleting {
		return "the VM is being deleted: " + s.describeDeletion(vm)
	}
	if !record.NeedsHost(vm) {
		return "the VM is stopped and has no host"
	}
	if _, message := s.whyRestoreBlocks(vm); message != "" {
		return message
	}
	if lacksData := s.describeMissingData(vm); lacksData != "" {
		return lacksData
	}
	if local := s.vmNeed(vm).Local; len(local) > 0 && local[0].Where != "" {
		return fmt.Sprintf("the VM waits for %s, which has its %s; %d of %d hosts are suitable now", local[0].Where, local[0].What, fits, hosts)
	}

	why := fmt.Sprintf("the VM waits for a host; %d of %d are suitable now", fits, hosts)
	if loss := record.DescribeHostLoss(vm); loss != "" {
		why += "; " + loss
	}
	return why
}

// explainHostChoice returns why a placed VM is on its node.
func (s *State) explainHostChoice(vm *logv1.VM, node *logv1.Node) string {
	entry := vm.Placement.Incarnation.GetIndex()
	m := vm.Migration
	hasArrivedLive := !m.GetOffline() && m.GetId() != 0 && m.Id == entry
	if hasArrivedLive {
		return fmt.Sprintf("the VM was moved from %s to %s while running (log entry %d)", m.From, node.GetName(), m.Id)
	}
	if local := s.vmNeed(vm).Local; len(local) > 0 {
		return fmt.Sprintf("the VM was placed on %s, which has its %s (log entry %d)", node.GetName(), local[0].What, entry)
	}
	if service := vm.Spec.GetService(); service != "" {
		return fmt.Sprintf("the VM was placed on %s, the suitable host with the fewest replicas of %s, and then the most free resources (log entry %d)",
			node.GetName(), service, entry)
	}
	return fmt.Sprintf("the VM was placed on %s, the suitable host with the most free resources (log entry %d)", node.GetName(), entry)
}

// describeMissingData names the disk or volume without which a VM can't start, or returns "".
func (s *State) describeMissingData(vm *logv1.VM) string {
	if _, message := s.whyDisksBlock(vm); message != "" {
		return message
	}
	for _, v := range s.HeldVolumes(vm) {
		if isLost(v) && !getsNewDisksAnyway(vm) {
			return text.ItsVolumeNotReady.With(v.Name, v.Status.Message)
		}
	}
	return s.describeDisksApart(vm)
}

// describeDisksApart names two volumes of a VM whose only copies are on different hosts, or returns "". A restored
// cluster finds them so if the VM has moved without one of them.
func (s *State) describeDisksApart(vm *logv1.VM) string {
	fixed := slices.DeleteFunc(s.HeldVolumes(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId == 0 || v.Replication != nil })
	for _, v := range fixed {
		if first := fixed[0]; v.NodeId != first.NodeId {
			return text.DisksApart.With(first.Name, first.Node, v.Name, v.Node)
		}
	}
	return ""
}
