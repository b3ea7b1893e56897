package cluster

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// A drain moves all VMs off a node. The node's record holds the drain, and each VM's record holds
// its progress, so a drain continues under any leader.
//
//	placed ──► leaving ──► released when the host acknowledges ──► placed elsewhere
//	  │
//	  ├──► migrating live, if possible (migrate.go); tried only once
//	  │
//	  ├──► migrating offline with its disks (migrate_disks.go): bound to its host
//	  │    and unable to migrate live; tried only once
//	  │
//	  └──► staying: bound to its host, and unable to migrate;
//	       held (stopped) if the drain has stop_local, which also replaces the offline move
//
// A drain with live_only restarts no VM on another host, so a client can ask its user first.
//
// A VM is told to leave only if another host has capacity for it, after counting the VMs that are
// already leaving. Otherwise it keeps running, and is reconsidered whenever resources are freed.
// Capacity is not reserved while the VM stops. If another VM takes it, the drained VM waits for a
// host in the usual order of priority.
//
// The replicas of a service stop one at a time: see network.AwaitedReplica.

const (
	// defaultParallel is low, because each move may stop a VM and copy a Nix closure.
	defaultParallel = 2
	maxParallel     = 1000

	// The offline move of a drain gets the usual time, and this much more for each MiB of its disks.
	offlineMsPerMiB = 100
)

// isBeingEmptied reports whether a node is drained or shuts down.
func isBeingEmptied(n *logv1.Node) bool {
	return n.GetDrain() != nil || n.GetHost().GetShutdown() != nil
}

// mayNeedDrainStep is like isBeingEmptied, but false once the host is empty. Parked hosts then cost no time.
func mayNeedDrainStep(n *logv1.Node) bool {
	if !isBeingEmptied(n) {
		return false
	}

	isOccupied := n.Host.GetInstances() > 0 || n.Host.GetAllocated().GetDiskMib() > 0
	isUnfinished := n.Drain != nil && !n.Drain.Done
	return isOccupied || isUnfinished
}

// MayDrain returns the error that op would be refused with, or nil.
func (s *State) MayDrain(op *logv1.DrainOp) *logv1.Error {
	if op.Parallel > maxParallel {
		return text.Invalid("parallel", text.ParallelOutOfRange, op.Parallel, maxParallel)
	}

	node := s.NodeByName(op.Name)
	if node == nil {
		return noNode(op.Name).Error
	}
	if node.Host == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.DrainNotHost, op.Name).Error
	}
	return nil
}

// startDrain cordons a node and begins its drain. A further request changes the options of the running drain.
func (tx *tx) startDrain(op *logv1.DrainOp) *logv1.Response {
	if err := tx.MayDrain(op); err != nil {
		return &logv1.Response{Error: err}
	}
	old := tx.NodeByName(op.Name)
	isNew := old.Drain == nil

	var drain *logv1.Drain
	if isNew {
		drain = &logv1.Drain{Parallel: defaultParallel, StartTime: tx.wallTime(), Begun: tx.index}
	} else {
		drain = clone(old.Drain)
	}
	if op.Parallel != 0 {
		drain.Parallel = op.Parallel
	}
	if op.StopLocal {
		drain.StopLocal = true
	}
	drain.LiveOnly = op.LiveOnly

	if isNew {
		tx.addEvent(vocab.EventNodeDraining, "", old.Name, text.NodeDraining.With(drain.Parallel))
	} else if logv1.Equal(drain, old.Drain) {
		return nodeResponse(old)
	}

	node := copyNode(old)
	node.Drain = drain
	node.Cordoned = true
	tx.putRecord(nodeKey(node.Id), node)
	return nodeResponse(node)
}

// endDrain uncordons a drained node. Leaving VMs still leave, because the host may have removed them already.
func (tx *tx) endDrain(old *logv1.Node) *logv1.Response {
	node := copyNode(old)
	node.Drain = nil
	node.Cordoned = false

	if node.Host != nil && isUnresponsive(node) {
		tx.addEvent(vocab.EventNodeUncordoned, "", node.Name, text.DrainEndedSilent.With())
	} else {
		tx.addEvent(vocab.EventNodeUncordoned, "", node.Name, text.DrainEnded.With())
	}

	// Held VMs start again regardless of their restart policy, because the drain stopped them. The host of a one-off
	// finishes its run instead, if that has begun.
	for _, vm := range tx.placedByPriority(node.Id) {
		mark.ReachIf(vm.Placement.GetLeaving(), "drains: a drain is ended while a VM leaves")
		if record.IsMigrationStandbyOn(vm, node.Id) || !vm.Placement.Held {
			continue
		}

		vm = copyVM(vm)
		vm.Placement.Held = false
		if vm.Run && !vm.Spec.OneOff {
			vm.Placement.Starts++
			tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.Uncordoned, text.StartedAfterDrain.With())
		}
		tx.putRecord(vmKey(vm.Name), vm)
	}

	tx.putRecord(nodeKey(node.Id), node)
	return nodeResponse(node)
}

// retryDrains schedules advanceDrains, after a change that may unblock a drain.
func (tx *tx) retryDrains() {
	tx.meta.DrainMore = tx.idx.DrainedNodes.Len() > 0
}

// touchDrains calls retryDrains if the change of a record may unblock a drain. changed is the old or the new
// version of the record, and may be nil.
func (tx *tx) touchDrains(changed proto.Message) {
	if tx.idx.DrainedNodes.Len() == 0 {
		return
	}

	// A drain may wait for a replica on any host, and for the end of a move to any host until that is suspect.
	vm, _ := changed.(*logv1.VM)
	node, _ := changed.(*logv1.Node)
	isReplica := len(vmspec.Services(vm.GetSpec())) > 0
	if isReplica || node.GetHost().GetSuspect() {
		tx.retryDrains()
		return
	}

	var hosts []uint64
	switch changed := changed.(type) {
	case *logv1.Node:
		hosts = append(hosts, changed.Id)
	case *logv1.VM:
		hosts = append(hosts, changed.Placement.GetNodeId(), changed.Migration.GetOther().GetNodeId())
	case *logv1.ClusterVolume:
		hosts = append(hosts, changed.NodeId)
		for _, volumeCopy := range changed.Copies {
			hosts = append(hosts, volumeCopy.NodeId)
		}
	case *logv1.VMSnapshot:
		hosts = append(hosts, changed.NodeId)
	}

	for _, id := range hosts {
		if isBeingEmptied(tx.Node(id)) {
			tx.retryDrains()
			return
		}
	}
}

// advanceDrains takes the next steps of every drain and shutdown, if retryDrains has asked for that.
func (tx *tx) advanceDrains() {
	if tx.defersDrains() {
		return
	}

	// One step may enable another, and then sets DrainMore again. The limit bounds the work of one entry.
	const maxRounds = 8
	for range maxRounds {
		if !tx.meta.DrainMore {
			return
		}
		// Unplaced VMs get capacity first, because they are down while the drained VMs still run.
		if tx.meta.PlaceMore {
			return
		}

		tx.meta.DrainMore = false
		tx.runTask(task{kind: DrainsTask}, tx.stepDrains)
	}
}

func (tx *tx) stepDrains() {
	capacity := tx.newRoom()
	for _, id := range tx.idx.DrainedNodes.Keys() {
		node := tx.Node(id)
		if node.Host == nil {
			continue
		}
		tx.evacuateHost(node, capacity)
		if node.Drain != nil {
			tx.drainNode(tx.Node(id), capacity) // evacuateHost may have stored a newer record
		}
	}
}

// defersDrains reports whether this entry leaves the steps of the drains to a PlaceOp. With many drains they are
// too expensive for each entry, and the leader proposes one PlaceOp for many changes.
func (tx *tx) defersDrains() bool {
	hasManyDrains := tx.idx.DrainedNodes.Len() > tx.retention.Drains
	if !hasManyDrains || tx.cmd.GetPlace() != nil {
		return false
	}

	// A new drain must follow its dry run, and a host that powers off can't wait.
	reporter := tx.Node(tx.cmd.GetHostReport().GetNodeId())
	isUrgent := tx.cmd.GetDrain() != nil || reporter.GetHost().GetShutdown() != nil
	return !isUrgent
}

// evacuateHost tells the VMs that a shutdown has stopped to leave, if they lose no data and another host fits.
func (tx *tx) evacuateHost(node *logv1.Node, capacity *room) {
	if node.Host.Shutdown == nil || isUnresponsive(node) {
		return
	}

	for _, vm := range tx.placedByPriority(node.Id) {
		if !mayBeEvacuated(vm) {
			continue
		}
		tx.runTask(task{kind: DepartureTask, vm: vm.Name}, func() {
			if capacity.claimHost(vm, tx.vmNeed(vm)) == nil {
				return
			}

			vm = copyVM(vm)
			vm.Placement.Leaving = true
			vm.Placement.Evacuated = true
			tx.putRecord(vmKey(vm.Name), vm)
			tx.addEvent(vocab.EventVMMoving, vm.Name, node.Name, text.VMEvacuated.With())
		})
	}
}

// mayBeEvacuated reports whether the shutdown of its host has stopped a VM that can continue on another host.
func mayBeEvacuated(vm *logv1.VM) bool {
	isStoppedByShutdown := vm.Status.GetPhase() == logv1.Phase_PHASE_PENDING && vocab.ReasonOf(vm.Status) == vocab.HostShutdown
	if !isStoppedByShutdown || !vm.Run {
		return false
	}

	isBusy := isBeingRemoved(vm) || vm.Restore != nil || vm.GetMigration().GetOther() != nil
	if isBusy {
		return false
	}

	// The host is expected to return, so even a VM with on_host_loss replace doesn't give up its data.
	wouldLoseData := record.HoldsData(vm) && len(vm.CopyNodes) == 0
	if wouldLoseData {
		return false
	}
	return !record.WaitsForHost(vm)
}

// drainNode starts as many moves off a node as its drain allows, and updates Drain.Done. An unresponsive
// host gets no new moves, and its drain completes when a fence releases its VMs.
func (tx *tx) drainNode(node *logv1.Node, capacity *room) {
	placed := tx.drainOrder(node.Id)

	// A migration counts as a move until its standby placement is released. If it has ended, and only waits for
	// the fence of a lost host, it must not keep the other VMs here for a long lease.
	moving := tx.countLeaving(node.Id)
	hasWaitingVMs := false
	for _, vm := range placed {
		vm = tx.cancelArrival(node, vm)
		switch {
		case !record.IsMigrating(vm) && tx.isOtherEndSilent(vm, node):
			hasWaitingVMs = true
		case vm.GetMigration().GetOther() != nil:
			moving++
		}
	}

	for _, vm := range placed {
		// vm is out of date if cancelArrival changed it. But then its step is MOVING, and no case uses it.
		current := tx.VM(vm.Name)
		switch tx.drainStep(node, current, node.Drain.StopLocal) {
		case logv1.DrainStep_DRAIN_STEP_STOPPING:
			if tx.awaitsReplica(vm) {
				hasWaitingVMs = true
				continue
			}
			tx.holdStopped(node, vm)

		case logv1.DrainStep_DRAIN_STEP_NEXT:
			if moving >= int(node.Drain.Parallel) {
				hasWaitingVMs = true
				continue
			}

			outcome := departureDeferred // if the task is set aside
			tx.runTask(task{kind: DepartureTask, vm: vm.Name}, func() { outcome = tx.tryDeparture(node, vm, capacity) })
			switch outcome {
			case departureStarted:
				moving++
			case departureDeferred:
				hasWaitingVMs = true
			case departureImpossible: // the VM doesn't delay the end of the drain
			}
		}
	}

	// The copies of replicated volumes leave the node too.
	tx.touchCopiesOn(node.Id)
	tx.repairCopies()
	isCopying := tx.hasCopyUnderWay(node.Id)

	isDone := moving == 0 && !hasWaitingVMs && !isCopying && !tx.hasHandOverUnderWay(node)
	if isDone != node.Drain.Done {
		tx.setDrainDone(node.Id, isDone)
	}
}

// cancelArrival aborts the migration of a VM to a drained node, if there is one, and returns the VM's newest record.
func (tx *tx) cancelArrival(node *logv1.Node, vm *logv1.VM) *logv1.VM {
	isArriving := record.IsMigrating(vm) && record.IsMigrationStandbyOn(vm, node.Id)
	if !isArriving {
		return vm
	}
	// After the hand-over, aborting would restart the VM.
	if vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
		mark.Reach("drains: the target of a migration is drained after the hand-over")
		return vm
	}

	vm = copyVM(vm)
	tx.abortMigration(vm, text.IsDrained.With(node.Name))
	tx.putRecord(vmKey(vm.Name), vm)
	return vm
}

// A departure is the outcome of a drain's attempt to move one VM.
type departure int

const (
	departureStarted    departure = iota // the VM migrates, or is told to leave
	departureDeferred                    // the drain tries again later
	departureImpossible                  // the VM stays on its host
)

// tryDeparture moves a VM off a drained node: live if possible, and otherwise by a restart on another host.
func (tx *tx) tryDeparture(node *logv1.Node, vm *logv1.VM, capacity *room) departure {
	isBeingSnapshotted := len(tx.snapshotRequests(vm)) > 0
	if isUnresponsive(node) || isBeingSnapshotted {
		mark.ReachIf(isBeingSnapshotted, "drains: a VM is to leave while its snapshot is taken")
		return departureDeferred
	}
	if tx.drainLive(node, vm, capacity) {
		return departureStarted
	}

	isBoundToHost := record.WaitsForHost(vm)
	if isBoundToHost && tx.isAboutToBeLive(node, vm) {
		return departureDeferred
	}

	takesDisksAlong := !node.Drain.StopLocal && tx.canDrainOffline(node, vm)
	if takesDisksAlong && node.Drain.LiveOnly {
		// Without a target, consent would change nothing. The trial has its own room, because the VM won't move.
		takesDisksAlong = tx.offlineTarget(tx.newRoom(), vm, nil) != nil
	}
	wouldRestart := takesDisksAlong || !isBoundToHost
	if wouldRestart && vm.Run && node.Drain.LiveOnly {
		mark.Reach("drains: a VM needs a restart that the drain does not allow")
		return departureDeferred
	}

	// The replicas of a service stop one at a time, so that the drain doesn't interrupt the service.
	wouldStop := node.Drain.StopLocal || wouldRestart
	if wouldStop && tx.awaitsReplica(vm) {
		mark.Reach("drains: a replica waits for another one of its service")
		return departureDeferred
	}

	// A VM that is bound to its host can only leave with its disks.
	if takesDisksAlong && tx.drainOffline(vm, capacity) {
		return departureStarted
	}
	if isBoundToHost {
		if node.Drain.StopLocal {
			tx.holdStopped(node, vm)
		}
		return departureImpossible
	}

	// Without capacity on another host, the VM would stop here and start nowhere.
	if !capacity.claimDeparture(vm) {
		return departureDeferred
	}

	vm = copyVM(vm)
	vm.Placement.Leaving = true
	vm.Placement.Held = false
	tx.putRecord(vmKey(vm.Name), vm)
	tx.addEvent(vocab.EventVMMoving, vm.Name, node.Name, text.VMDrained.With())
	return departureStarted
}

func (tx *tx) setDrainDone(id uint64, isDone bool) {
	node := copyNode(tx.Node(id))
	node.Drain = clone(node.Drain)
	node.Drain.Done = isDone
	tx.putRecord(nodeKey(node.Id), node)

	if isDone {
		tx.addEvent(vocab.EventNodeDrained, "", node.Name, text.NodeDrained.With(node.Drain.Moved))
	}
}

// holdStopped stops a VM on its host until the node is uncordoned.
func (tx *tx) holdStopped(node *logv1.Node, vm *logv1.VM) {
	if vm.Placement.Held || isUnresponsive(node) {
		return
	}
	vm = copyVM(vm)
	vm.Placement.Held = true
	tx.withdrawKernel(vm)
	tx.putRecord(vmKey(vm.Name), vm)
	tx.addEvent(vocab.EventVMHeld, vm.Name, node.Name, text.VMHeld.With())
}

// drainLive starts a live migration if possible, and reports whether it did.
func (tx *tx) drainLive(node *logv1.Node, vm *logv1.VM, capacity *room) bool {
	if !tx.canDrainLive(node, vm) {
		return false
	}
	target := tx.liveTarget(capacity, vm, nil)
	if target == nil {
		return false
	}

	tx.startLiveMigration(vm, target, &logv1.MigrateVMOp{})
	return true
}

// canDrainLive reports whether the drain of a node may migrate a VM live, if it finds a target.
func (s *State) canDrainLive(node *logv1.Node, vm *logv1.VM) bool {
	return s.drainMayMigrate(node, vm, &logv1.MigrateVMOp{})
}

// drainOffline starts an offline move of a VM with its disks if a host fits, and reports whether it did.
func (tx *tx) drainOffline(vm *logv1.VM, capacity *room) bool {
	target := tx.offlineTarget(capacity, vm, nil)
	if target == nil {
		return false
	}
	mark.Reach("drains: a VM moves offline with its disks")

	// No user has chosen a limit, and one that is too short would stop the VM in vain.
	timeoutMs := uint64(defaultMigrationMs)
	for _, volume := range tx.HeldVolumes(vm) {
		timeoutMs += volume.GetSpec().GetSizeMib() * offlineMsPerMiB
	}
	tx.startLiveMigration(vm, target, &logv1.MigrateVMOp{Offline: true, TimeoutMs: uint32(min(timeoutMs, maxMigrationMs))})
	return true
}

// canDrainOffline reports whether the drain of a node may stop a VM and copy its disks, if it finds a target.
func (s *State) canDrainOffline(node *logv1.Node, vm *logv1.VM) bool {
	if !record.WaitsForHost(vm) || !movesWithDisks(vm) || isDown(vm) {
		return false
	}
	return s.drainMayMigrate(node, vm, &logv1.MigrateVMOp{Offline: true}) && !s.isAboutToBeLive(node, vm)
}

// isAboutToBeLive reports whether a VM can't migrate live only because it is still starting. A drain waits for that
// before it copies disks, because the guest may just have arrived from another host, with all its memory.
func (s *State) isAboutToBeLive(node *logv1.Node, vm *logv1.VM) bool {
	if vm.Status.GetPhase() != logv1.Phase_PHASE_STARTING {
		return false
	}

	started := logv1.Shallow(vm)
	started.Status = logv1.Shallow(vm.Status)
	started.Status.Phase = logv1.Phase_PHASE_RUNNING
	return s.canDrainLive(node, started)
}

// drainMayMigrate reports whether the drain of a node may move a VM as op would, if it finds a target.
func (s *State) drainMayMigrate(node *logv1.Node, vm *logv1.VM, op *logv1.MigrateVMOp) bool {
	// Each drain tries only once, so that a migration which always fails can't keep it from finishing.
	return !hasFailedInDrain(node, vm) && s.checkMovable(vm, op) == nil
}

// hasFailedInDrain reports whether a migration of a VM has failed during the drain of a node.
func hasFailedInDrain(node *logv1.Node, vm *logv1.VM) bool {
	last := vm.GetMigration()
	isFromThisDrain := node.GetDrain() != nil && last.GetId() >= node.Drain.Begun
	return isFromThisDrain && last.GetState() == logv1.MigrationState_MIGRATION_STATE_FAILED
}

// drainStep returns a drain's next step for a VM on a node, ignoring live_only and the capacity of other hosts.
func (s *State) drainStep(node *logv1.Node, vm *logv1.VM, stopLocal bool) logv1.DrainStep {
	isMoving := isBeingRemoved(vm) || vm.GetMigration().GetOther() != nil
	if isMoving {
		return logv1.DrainStep_DRAIN_STEP_MOVING
	}

	isBoundToHost := record.WaitsForHost(vm)
	isStopped := vm.GetStatus().GetPhase() == logv1.Phase_PHASE_STOPPED
	isStoppedByDrain := vm.Placement.Held && isStopped && isBoundToHost
	if isStoppedByDrain || record.HasFinished(vm) {
		return logv1.DrainStep_DRAIN_STEP_STOPPED
	}

	if !isBoundToHost || s.canDrainLive(node, vm) {
		return logv1.DrainStep_DRAIN_STEP_NEXT
	}
	if !stopLocal && (s.canDrainOffline(node, vm) || s.isAboutToBeLive(node, vm)) {
		return logv1.DrainStep_DRAIN_STEP_NEXT
	}

	// The VM can't leave its host, so the only question is whether it runs there.
	mustStop := stopLocal || vm.Placement.Held
	switch {
	case vm.Run && mustStop:
		return logv1.DrainStep_DRAIN_STEP_STOPPING
	case !vm.Run && isStopped:
		return logv1.DrainStep_DRAIN_STEP_STOPPED
	}
	return logv1.DrainStep_DRAIN_STEP_STAYS
}

// placedByPriority returns the VMs of a host in placement order: highest priority first, then
// oldest.
func (s *State) placedByPriority(node uint64) []*logv1.VM {
	byKey := map[string]*logv1.VM{}
	s.Placed(node, func(vm *logv1.VM) bool {
		byKey[pendingKey(vm)] = vm
		return true
	})

	var list []*logv1.VM
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		list = append(list, byKey[key])
	}
	return list
}

// countLeaving counts the VMs that are leaving a host.
func (s *State) countLeaving(node uint64) int {
	return s.idx.LeavingVMs.Count(sortKey(node), sortKey(node+1))
}

// room is the hosts' free capacity, for planning several moves at once.
type room struct {
	*placement.Ledger
	s          *State
	unmetNeeds []schedule.Requirements // needs that no host could satisfy
}

// newRoom returns the free capacity of the schedulable hosts, except for the excluded ones. The state must not be frozen.
func (s *State) newRoom(excluded ...uint64) *room {
	view := placement.View{
		Hosts:        s.hosts.Copy(),
		Node:         s.Node,
		Describe:     s.hostFor,
		SharingPorts: s.nodesSharingPorts,
		Excluded:     excluded,
	}
	capacity := &room{Ledger: placement.NewLedger(view), s: s}

	// The VMs that are already leaving have no reservation on their next host, but will need one.
	for _, name := range s.idx.LeavingVMs.Scan {
		if vm := s.VM(name); vm.Run && !vm.Deleting {
			capacity.claimHost(vm, s.vmNeed(vm))
		}
	}
	return capacity
}

// claimHost claims capacity for a VM on the host that placeVM would choose. The result is nil if no host fits.
func (r *room) claimHost(vm *logv1.VM, need schedule.Requirements) *logv1.Node {
	// If a smaller need has found no host, the search is not repeated.
	isHopeless := slices.ContainsFunc(r.unmetNeeds, func(unmet schedule.Requirements) bool { return need.AtLeast(&unmet) })
	if isHopeless {
		return nil
	}

	// A host with the VM's runner saves a build, but spreading replicas is more important.
	if len(need.Replicas) == 0 {
		id := r.ReserveAmong(r.s.systemHosts(vm), vm, need, nil)
		if host := r.s.Node(id); host != nil {
			return host
		}
	}

	host := r.s.Node(r.Reserve(vm, need, nil))
	if host == nil {
		r.unmetNeeds = append(r.unmetNeeds, need)
	}
	return host
}

// claimDeparture reports whether a VM can leave its host without waiting for that host afterwards. A VM that is to run
// claims capacity.
func (r *room) claimDeparture(vm *logv1.VM) bool {
	if vm.Run {
		return r.claimHost(vm, r.s.vmNeed(vm)) != nil
	}

	// A stopped VM needs no capacity. But if it has copies, one other host must be able to open all its volumes.
	if len(vm.CopyNodes) == 0 {
		return true
	}
	hosts := slices.Clone(vm.CopyNodes)
	for _, volume := range r.s.HeldVolumes(vm) {
		cannotOpen := func(id uint64) bool { return !slices.Contains(r.s.nextHosts(vm, volume), id) }
		hosts = slices.DeleteFunc(hosts, cannotOpen)
	}
	return len(hosts) > 0
}

// claimTarget claims need on the wanted host, or with nil on the best one. The result is nil if no such host fits.
func (r *room) claimTarget(vm *logv1.VM, need schedule.Requirements, wanted *logv1.Node, accepts func(id uint64) bool) *logv1.Node {
	if wanted != nil {
		return r.s.Node(r.ReserveAmong([]uint64{wanted.Id}, vm, need, accepts))
	}
	return r.s.Node(r.Reserve(vm, need, accepts))
}
