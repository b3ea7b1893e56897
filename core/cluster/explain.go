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
	n := s.vmNeed(vm)
	fits, hosts := 0, 0
	s.Nodes(func(node *logv1.Node) bool {
		if node.Host == nil || node.Lost {
			return true
		}
		hosts++
		h := placement.HostOf(node, s.vcpuOvercommit())
		v := &logv1.Verdict{NodeId: node.Id, Node: node.Name, Load: h.Load(), Chosen: vm.Placement.GetNodeId() == node.Id}
		if p := record.PlacementOn(vm, node.Id); p != nil { // the VM's own reservation is not an obstacle
			h.Used.MilliCPU -= uint64(p.Vcpus) * 1000
			h.Used.MemoryMiB -= p.MemoryMib
			h.Used.DiskMiB -= p.DiskMib + s.plainDisksMiB(vm, node.Id)
		}
		s.fillPortsAndDevices(h, n, vm.Uid)
		for _, o := range schedule.Obstacles(nil, h, n) {
			v.Reasons = append(v.Reasons, o.String())
		}
		if len(v.Reasons) > 0 && (record.NeedsHost(vm) || vm.Deallocated && v.Chosen) {
			if users := record.LargestUsers(h, n, s.placedOn(node.Id), s.Volume); users != "" {
				v.Reasons = append(v.Reasons, text.Sentence(users))
			}
		}
		if why := s.whyAvoided(vm, node.Id); why != "" {
			v.Reasons = append(v.Reasons, why)
		}
		if home := s.Node(vm.Placement.GetNodeId()); home.GetHost() != nil && home.Id != node.Id &&
			isUnresponsive(home) && record.WaitsForHost(vm) && slices.ContainsFunc(s.disksOf(vm), isPlainDisk) {
			v.Reasons = append(v.Reasons, text.Sentence(text.LocalElsewhere.With("disks", home.Name)))
		}
		if v.Fits = len(v.Reasons) == 0; v.Fits {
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
	p, lacksData := vm.Placement, s.describeMissingData(vm)
	if p == nil {
		if o := vm.GetMigration().GetOther(); o != nil && vm.Deleting {
			return "the VM is being deleted: " + s.describeDeletion(vm)
		}
		if !record.NeedsHost(vm) {
			return "the VM is stopped and has no host"
		}
		if _, message := s.whyRestoreBlocks(vm); message != "" {
			return message
		}
		if lacksData != "" {
			return lacksData
		}
		if l := s.vmNeed(vm).Local; len(l) > 0 && l[0].Where != "" {
			return fmt.Sprintf("the VM waits for %s, which has its %s; %d of %d hosts are suitable now", l[0].Where, l[0].What, fits, hosts)
		}
		why := fmt.Sprintf("the VM waits for a host; %d of %d are suitable now", fits, hosts)
		if l := record.DescribeHostLoss(vm); l != "" {
			why += "; " + l
		}
		return why
	}
	node := s.Node(p.NodeId)
	why := fmt.Sprintf("the VM was placed on %s, the suitable host with the most free resources (log entry %d)",
		node.GetName(), p.Incarnation.GetIndex())
	if m := vm.Migration; !m.GetOffline() && m.GetId() != 0 && m.Id == p.Incarnation.GetIndex() {
		why = fmt.Sprintf("the VM was moved from %s to %s while running (log entry %d)", m.From, node.GetName(), m.Id)
	} else if l := s.vmNeed(vm).Local; len(l) > 0 {
		why = fmt.Sprintf("the VM was placed on %s, which has its %s (log entry %d)", node.GetName(), l[0].What, p.Incarnation.GetIndex())
	} else if name := vm.Spec.GetService(); name != "" {
		why = fmt.Sprintf("the VM was placed on %s, the suitable host with the fewest replicas of %s, and then the most free resources (log entry %d)",
			node.GetName(), name, p.Incarnation.GetIndex())
	}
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
	case vm.GetStatus().GetReason() == diskFull:
		why += "; the VM is paused: " + vm.Status.Message
	case vm.GetStatus().GetReason() == "DiskMissing", vm.Status.GetBoot() != nil && vm.Status.Phase == logv1.Phase_PHASE_RUNNING && vm.Status.Message != "":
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
