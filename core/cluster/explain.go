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
	"github.com/blixard/blixard/core/vmspec"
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
	return s.ExplainWithForecast(vm, maxHosts, s.HostLossRisk), nil
}

// ExplainWithForecast is Explain for a VM's record, with a forecast that may also count the other VMs of the host.
func (s *State) ExplainWithForecast(vm *logv1.VM, maxHosts int, forecast func(*logv1.VM) copies.Risk) *logv1.Explanation {
	explanation := &logv1.Explanation{Vm: s.WithDerivedStatus(vm), Revision: s.Revision()}
	need := s.vmNeed(vm)

	var fits, hosts int
	s.Nodes(func(node *logv1.Node) bool {
		if node.Host == nil || node.Lost {
			return true
		}

		verdict := s.verdictOn(node, vm, need)
		explanation.Verdicts = append(explanation.Verdicts, verdict)
		hosts++
		if verdict.Fits {
			fits++
		}
		return maxHosts <= 0 || hosts < maxHosts
	})

	view := s.copyView()
	summary := s.explainPlacement(vm, fits, hosts)
	risk := forecast(vm)
	summary += view.Describe(vm, risk)
	if risk == copies.NoSystem {
		summary += s.explainNoSystem(vm)
	}
	if risk == copies.NoHostFits && s.HostLossRisk(vm) == "" {
		summary += "; after the loss of its host, other VMs would take the room that it needs (blixard cluster rehearse --lose " + vm.Placement.GetNode() + ")"
	}
	summary += view.DescribeFaults(vm)
	summary += s.explainTies(vm)
	summary += network.DescribeConflicts(explanation.Vm.PortConflicts)
	explanation.Summary = text.Sentence(summary)

	// admitStart modifies only its argument, so with a copy it is a dry run.
	refusal := s.admitStart(copyVM(vm), nil)
	if refusal != nil && !vm.Deleting {
		explanation.Summary += "; a start would be refused now: " + refusal.Error.Message
	}
	return explanation
}

// verdictOn returns whether a host could run a VM, with all reasons against it.
func (s *State) verdictOn(node *logv1.Node, vm *logv1.VM, need schedule.Requirements) *logv1.Verdict {
	host := placement.HostOf(node, s.vcpuOvercommit())
	verdict := &logv1.Verdict{
		NodeId: node.Id,
		Node:   node.Name,
		Load:   host.Load(),
		Chosen: vm.Placement.GetNodeId() == node.Id,
	}

	// The VM's own reservation is not an obstacle.
	if own := record.PlacementOn(vm, node.Id); own != nil {
		host.Used = host.Used.Sub(record.ResourcesOf(own))
		host.Used.DiskMiB -= s.plainDisksMiB(vm, node.Id)
	}
	s.fillPortsAndDevices(host, need, vm.Uid)

	var reasons []string
	for _, obstacle := range schedule.Obstacles(nil, host, need) {
		reasons = append(reasons, obstacle.String())
	}

	// If the VM needs resources on this host, the verdict names the VMs that use the most.
	needsResources := record.NeedsHost(vm) || (vm.Deallocated && verdict.Chosen)
	if len(reasons) > 0 && needsResources {
		if users := record.LargestUsers(host, need, s.placedOn(node.Id), s.Volume); users != "" {
			reasons = append(reasons, text.Sentence(users))
		}
	}

	if why := s.whyAvoided(vm, node.Id); why != "" {
		reasons = append(reasons, why)
	}
	if awaited := s.awaitedDiskHost(vm); awaited != nil && awaited.Id != node.Id {
		reasons = append(reasons, text.Sentence(text.LocalElsewhere.With("disks", awaited.Name)))
	}

	verdict.Reasons = reasons
	verdict.Fits = len(reasons) == 0
	return verdict
}

// awaitedDiskHost returns the host of a VM if it does not respond, and the VM waits for it because of
// disks without copies. Otherwise the result is nil.
func (s *State) awaitedDiskHost(vm *logv1.VM) *logv1.Node {
	node := s.Node(vm.Placement.GetNodeId())
	if node.GetHost() == nil || !isUnresponsive(node) {
		return nil
	}

	waitsForDisks := record.WaitsForHost(vm) && slices.ContainsFunc(s.disksOf(vm), isPlainDisk)
	if !waitsForDisks {
		return nil
	}
	return node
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
		s.Nodes(func(node *logv1.Node) bool {
			if node.Host == nil || need.Excludes(node.Id) {
				return true
			}
			host := placement.HostOf(node, s.vcpuOvercommit())
			s.fillPortsAndDevices(host, need, vm.Uid)
			return yield(node, schedule.Obstacles(nil, host, need))
		})
	}
}

// explainPlacement returns the first line of 'vm explain': where a VM is and why, or what it waits for.
// The argument fits counts the hosts that could run the VM.
func (s *State) explainPlacement(vm *logv1.VM, fits, hosts int) string {
	if vm.Placement == nil {
		return s.explainUnplaced(vm, fits, hosts)
	}
	node := s.Node(vm.Placement.NodeId)

	var why string
	switch {
	case vm.Deleting:
		why = "the VM is being deleted: " + s.describeDeletion(vm)
	case node.Host.Shutdown.GetComplete() && s.Refused(node) == "":
		why = s.explainHostChoice(vm, node) + "; but " + text.NodeShutDown.With()
	case isUnresponsive(node):
		why = s.explainHostWait(vm, node, fits > 0)
	default:
		why = s.explainHostChoice(vm, node)
		if condition := s.explainCondition(vm, node); condition != "" {
			why += "; " + condition
		}
		if suspensions := describeSuspensions(vm); suspensions != "" {
			why += "; " + suspensions
		}
	}

	if failedStart := record.DescribeEarlierHost(vm); failedStart != "" && !vm.Deleting {
		why += "; " + failedStart
	}
	if resize := s.describeResize(vm); resize != "" && !isUnresponsive(node) {
		why += "; " + resize
	}
	return why
}

// explainCondition returns the most important condition of a VM on a responding node, or "".
func (s *State) explainCondition(vm *logv1.VM, node *logv1.Node) string {
	if missingData := s.describeMissingData(vm); missingData != "" {
		return "but " + missingData
	}
	if move := explainDeparture(vm); move != "" {
		return move
	}
	if node.Host.Facts.GetDiskHangs() {
		return "but " + text.NodeDiskHangs.With()
	}
	if drain := s.explainDrainOf(vm, node); drain != "" {
		return drain
	}
	return explainGuestCondition(vm)
}

// explainDeparture returns how a placed VM is leaving its host, or "".
func explainDeparture(vm *logv1.VM) string {
	placed := vm.Placement
	leavesForMigration := record.IsMigratingOffline(vm) && placed.Leaving
	switch {
	case record.IsMigrating(vm):
		return fmt.Sprintf("the VM is being moved %s: %s", record.DescribeMigration(vm), vm.Migration.Message)
	case leavesForMigration || placed.Evacuated:
		return "the VM is leaving this host, and starts on another one"
	case placed.Leaving && placed.UnlessRun:
		return "the VM did not start there, and another host tries"
	case placed.Leaving:
		return "the VM is leaving this host, which is being drained, and starts on another one"
	}
	return ""
}

// explainDrainOf returns what the drain of its node means for a VM that is not leaving yet, or "".
func (s *State) explainDrainOf(vm *logv1.VM, node *logv1.Node) string {
	if vm.Placement.Held {
		return fmt.Sprintf("this host is drained, and the VM stays stopped there until 'blixard node uncordon %s'", node.GetName())
	}

	willLeave := node.GetDrain() != nil && s.drainStep(node, vm, node.Drain.StopLocal) == logv1.DrainStep_DRAIN_STEP_NEXT
	if !willLeave {
		return ""
	}

	why := "this host is being drained; the VM leaves when it is next and another host has enough free resources"
	if node.Drain.LiveOnly && vm.Run {
		why += fmt.Sprintf("; if it can't move while running, only 'blixard node drain --yes %s' restarts it", node.Name)
	}
	if awaited := network.AwaitedReplica(vm, s.otherReplicas(vm)); awaited != nil {
		why += "; " + text.DrainAwaitsReplica.With(awaited.Name)
	}
	return why
}

// explainGuestCondition returns the most important reason why a guest does not run normally, or "".
func explainGuestCondition(vm *logv1.VM) string {
	status := vm.Status
	reason := vocab.ReasonOf(status)
	if reason == vocab.DiskFull {
		return "the VM is paused: " + status.Message
	}
	if reason == vocab.Waiting {
		return "the VM is " + status.Message + ", and starts anyway when that has had 5 minutes"
	}
	isRunning := status.GetBoot() != nil && status.Phase == logv1.Phase_PHASE_RUNNING
	runsWithMessage := isRunning && status.Message != ""
	if record.IsWait(reason) || runsWithMessage {
		return "but " + status.Message
	}

	if crashLoop := record.DescribeCrashLoop(vm); crashLoop != "" {
		return crashLoop
	}
	if failed := record.DescribeFailedContainer(vm); failed != "" {
		return failed
	}
	if hostLoss := record.DescribeHostLoss(vm); hostLoss != "" {
		return hostLoss
	}
	if restart := record.DescribeRestart(vm); restart != "" {
		return restart
	}

	if vm.Paused {
		return fmt.Sprintf("the VM is paused until 'blixard vm resume %s'", vm.Name)
	}
	return ""
}

// explainUnplaced returns what a VM without a host waits for.
func (s *State) explainUnplaced(vm *logv1.VM, fits, hosts int) string {
	hasStandby := vm.GetMigration().GetOther() != nil
	if vm.Deleting && hasStandby {
		return "the VM is being deleted: " + s.describeDeletion(vm)
	}
	if !record.NeedsHost(vm) {
		return "the VM is stopped and has no host"
	}

	// These reasons apply however many hosts are suitable.
	if _, message := s.whyRestoreBlocks(vm); message != "" {
		return message
	}
	if missingData := s.describeMissingData(vm); missingData != "" {
		return missingData
	}

	localData := s.vmNeed(vm).Local
	if len(localData) > 0 && localData[0].Where != "" {
		data := localData[0]
		return fmt.Sprintf("the VM waits for %s, which has its %s; %d of %d hosts are suitable now", data.Where, data.What, fits, hosts)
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

	// The id of a migration is the index of the entry that has created the placement on its target.
	migration := vm.Migration
	isPlacedByMigration := migration.GetId() != 0 && migration.Id == entry
	if isPlacedByMigration && !migration.Offline {
		return fmt.Sprintf("the VM was moved from %s to %s while running", migration.From, node.GetName())
	}

	if local := s.vmNeed(vm).Local; len(local) > 0 {
		return fmt.Sprintf("the VM was placed on %s, which has its %s", node.GetName(), local[0].What)
	}
	if service := record.DescribeNames(vmspec.Services(vm.Spec)); service != "" {
		return fmt.Sprintf("the VM was placed on %s, the suitable host with the fewest replicas of %s, and then the most free resources",
			node.GetName(), service)
	}
	return fmt.Sprintf("the VM was placed on %s, the suitable host with the most free resources", node.GetName())
}

// describeMissingData names the disk or volume without which a VM can't start, or returns "".
func (s *State) describeMissingData(vm *logv1.VM) string {
	if _, message := s.whyDisksBlock(vm); message != "" {
		return message
	}
	for _, volume := range s.HeldVolumes(vm) {
		if isLost(volume) && !getsNewDisksAnyway(vm) {
			return text.ItsVolumeNotReady.With(volume.Name, volume.Status.Message)
		}
	}
	return s.describeDisksApart(vm)
}

// describeDisksApart names two volumes of a VM whose only copies are on different hosts, or returns "". A restored
// cluster finds them so if the VM has moved without one of them.
func (s *State) describeDisksApart(vm *logv1.VM) string {
	var first *logv1.ClusterVolume
	for _, volume := range s.HeldVolumes(vm) {
		isOnOneHost := volume.NodeId != 0 && volume.Replication == nil
		if !isOnOneHost {
			continue
		}

		if first == nil {
			first = volume
		} else if volume.NodeId != first.NodeId {
			return text.DisksApart.With(first.Name, first.Node, volume.Name, volume.Node)
		}
	}
	return ""
}

// explainNoSystem returns why no other host has the system of a VM.
func (s *State) explainNoSystem(vm *logv1.VM) string {
	isPending, failed := s.SystemCopies(vm)
	switch {
	case isPending:
		return "; it would not start on another host until its system is copied there"
	case failed != nil:
		return "; it would not start on another host, because " + s.Node(failed.NodeId).Name + " can't copy its system: " + failed.Error
	}
	return "; it would not start on another host, because none has its system"
}
