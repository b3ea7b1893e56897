package cluster

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A drain moves all VMs off a node. The node's record holds the drain, and each VM's record holds
// its progress, so a drain continues under any leader.
//
//	placed ──► leaving ──► released when the host acknowledges ──► placed elsewhere
//	  │
//	  ├──► migrating live, if possible (migrate.go); tried only once
//	  │
//	  └──► staying: bound to its host and unable to migrate live;
//	       held (stopped) if the drain has stop_local
//
// A VM is ordered to leave only if another host has capacity for it, after counting the VMs that are
// already leaving. Otherwise it keeps running, and is reconsidered whenever resources are freed.
// Capacity is not reserved while the VM stops. If another VM takes it, the drained VM waits for a
// host in the usual order of priority.
//
// The replicas of a service stop one at a time: see network.AwaitedReplica.

const (
	// defaultParallel is low, because each move may stop a VM and copy a Nix closure.
	defaultParallel = 2
	maxParallel     = 1000
)

// isBeingRemoved reports whether the VM's host must stop and remove it.
func isBeingRemoved(vm *logv1.VM) bool { return vm.Deleting || vm.Placement.GetLeaving() }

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
	switch n := s.NodeByName(op.Name); {
	case op.Parallel > maxParallel:
		return text.Invalid("parallel", text.ParallelOutOfRange, op.Parallel, maxParallel)
	case n == nil:
		return noNode(op.Name).Error
	case n.Host == nil:
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.DrainNotHost, op.Name).Error
	}
	return nil
}

func (tx *tx) startDrain(op *logv1.DrainOp) *logv1.Response {
	if err := tx.MayDrain(op); err != nil {
		return &logv1.Response{Error: err}
	}

	// A further request changes the options of the running drain.
	old := tx.NodeByName(op.Name)
	n := copyNode(old)
	d := &logv1.Drain{Parallel: defaultParallel, StartTime: tx.wallTime()}
	if old.Drain != nil {
		d = clone(old.Drain)
	}
	if op.Parallel != 0 {
		d.Parallel = op.Parallel
	}
	d.StopLocal = d.StopLocal || op.StopLocal
	if old.Drain != nil && logv1.Equal(d, old.Drain) {
		return nodeResponse(old)
	}

	if old.Drain == nil {
		d.Begun = tx.index
		tx.addEvent(vocab.EventNodeDraining, "", n.Name, text.NodeDraining.With(d.Parallel))
	}
	n.Drain = d
	n.Cordoned = true
	tx.putRecord(nodeKey(n.Id), n)
	return nodeResponse(n)
}

// endDrain uncordons a drained node. Leaving VMs still leave, because the host may have removed them already.
// Held VMs start again regardless of their restart policy, because the drain stopped them.
func (tx *tx) endDrain(old *logv1.Node) *logv1.Response {
	n := copyNode(old)
	n.Drain = nil
	n.Cordoned = false

	if n.Host != nil && isUnresponsive(n) {
		tx.addEvent(vocab.EventNodeUncordoned, "", n.Name, text.DrainEndedSilent.With())
	} else {
		tx.addEvent(vocab.EventNodeUncordoned, "", n.Name, text.DrainEnded.With())
	}

	for _, vm := range tx.placedByPriority(n.Id) {
		if record.IsStandbyOn(vm, n.Id) || !vm.Placement.Held {
			continue
		}
		vm = copyVM(vm)
		vm.Placement.Held = false
		if vm.Run {
			vm.Placement.Starts++
			tx.setPhase(vm, logv1.Phase_PHASE_PENDING, vocab.Uncordoned, text.StartedAfterDrain.With())
		}
		tx.putAssignment(vm, n)
	}
	tx.putRecord(nodeKey(n.Id), n)
	return nodeResponse(n)
}

// retryDrains schedules advanceDrains, after a change that may unblock a drain.
func (tx *tx) retryDrains() {
	tx.meta.DrainMore = tx.idx.DrainedNodes.Len() > 0
}

// touchDrains calls retryDrains if a version of a changed record, which may be nil, is a replica or belongs to a host that is being emptied.
func (tx *tx) touchDrains(record proto.Message) {
	if tx.idx.DrainedNodes.Len() == 0 {
		return
	}

	var hosts []uint64
	switch r := record.(type) {
	case *logv1.Node:
		hosts = append(hosts, r.Id)
	case *logv1.VM:
		hosts = append(hosts, r.Placement.GetNodeId(), r.Migration.GetOther().GetNodeId())
	case *logv1.ClusterVolume:
		hosts = append(hosts, r.NodeId)
		for _, c := range r.Copies {
			hosts = append(hosts, c.NodeId)
		}
	case *logv1.VMSnapshot:
		hosts = append(hosts, r.NodeId)
	}

	vm, _ := record.(*logv1.VM)
	isReplica := vm.GetSpec().GetService() != ""
	if isReplica || slices.ContainsFunc(hosts, func(id uint64) bool { return isBeingEmptied(tx.Node(id)) }) {
		tx.retryDrains()
	}
}

// advanceDrains takes the next steps of every drain, if retryDrains has asked for that. One step may enable another.
// Unplaced VMs get capacity first, because they are down while the drained VMs still run.
func (tx *tx) advanceDrains() {
	// With many drains, the steps wait for a PlaceOp, which the leader proposes once for many changes. But a new
	// drain must follow its dry run, and a host that powers off can't wait.
	reporter := tx.Node(tx.cmd.GetHostReport().GetNodeId())
	isUrgent := tx.cmd.GetDrain() != nil || reporter.GetHost().GetShutdown() != nil
	hasManyDrains := tx.idx.DrainedNodes.Len() > tx.retention.Drains
	if hasManyDrains && tx.cmd.GetPlace() == nil && !isUrgent {
		return
	}

	for i := 0; i < 8 && tx.meta.DrainMore && !tx.meta.PlaceMore; i++ {
		tx.meta.DrainMore = false
		r := tx.newRoom()
		for _, id := range tx.idx.DrainedNodes.Keys() {
			n := tx.Node(id)
			if n.Host == nil {
				continue
			}
			tx.evacuateHost(n, r)
			if n.Drain != nil {
				tx.drainNode(tx.Node(id), r) // evacuateHost may have stored a newer record
			}
		}
	}
}

// evacuateHost orders the VMs that a shutdown has stopped to leave, if they lose no data and another host fits.
func (tx *tx) evacuateHost(n *logv1.Node, r *room) {
	if n.Host.Shutdown == nil || isUnresponsive(n) {
		return
	}

	for _, vm := range tx.placedByPriority(n.Id) {
		stopped := vm.Status.GetPhase() == logv1.Phase_PHASE_PENDING && vocab.ReasonOf(vm.Status) == vocab.HostShutdown
		busy := isBeingRemoved(vm) || vm.Restore != nil || vm.GetMigration().GetOther() != nil
		if !stopped || busy || !vm.Run {
			continue
		}
		wouldLoseData := record.HoldsData(vm) && len(vm.CopyNodes) == 0
		if wouldLoseData {
			continue
		}
		if record.WaitsForHost(vm) {
			continue
		}

		if r.claimHost(vm) != nil {
			vm = copyVM(vm)
			vm.Placement.Leaving = true
			vm.Placement.Evacuated = true
			tx.putAssignment(vm, copyNode(tx.Node(n.Id)))
			tx.addEvent(vocab.EventVMMoving, vm.Name, n.Name, text.VMEvacuated.With())
		}
	}
}

// drainNode starts as many moves off n as its drain allows, and updates Drain.Done. An unresponsive
// host gets no new moves, and its drain completes when a fence releases its VMs.
func (tx *tx) drainNode(n *logv1.Node, r *room) {
	placed := tx.drainOrder(n.Id)
	leaving := tx.countLeaving(n.Id)
	for _, vm := range placed {
		// A migration to this node is cancelled, but not after the hand-over, when that would restart the VM.
		isArriving := record.IsMigrating(vm) && record.IsStandbyOn(vm, n.Id)
		if isArriving && vm.Migration.State != logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
			vm = copyVM(vm)
			tx.abortMigration(vm, nil, text.IsDrained.With(n.Name))
			tx.putRecord(vmKey(vm.Name), vm)
		}
		if vm.GetMigration().GetOther() != nil {
			leaving++
		}
	}

	unfinished := 0
	for _, vm := range placed {
		switch tx.drainStep(n, tx.VM(vm.Name), n.Drain.StopLocal) {
		case logv1.DrainStep_DRAIN_STEP_STOPPING:
			if tx.awaitsReplica(vm) {
				unfinished++
				continue
			}
			tx.holdStopped(n, vm)
		case logv1.DrainStep_DRAIN_STEP_NEXT:
			unfinished++
			if leaving >= int(n.Drain.Parallel) {
				continue
			}
			if isUnresponsive(n) || len(tx.snapshotOrders(vm)) > 0 {
				continue // try again later
			}
			if tx.drainLive(n, vm, r) {
				leaving++
				continue
			}

			wouldStop := n.Drain.StopLocal || !record.WaitsForHost(vm)
			if wouldStop && tx.awaitsReplica(vm) {
				continue
			}
			if record.WaitsForHost(vm) { // such a VM can only migrate live
				unfinished--
				if n.Drain.StopLocal {
					tx.holdStopped(n, vm)
				}
				continue
			}
			if !r.claimDeparture(vm) {
				continue
			}

			leaving++
			vm = copyVM(vm)
			vm.Placement.Leaving = true
			vm.Placement.Held = false
			tx.putAssignment(vm, copyNode(tx.Node(n.Id)))
			tx.addEvent(vocab.EventVMMoving, vm.Name, n.Name, text.VMDrained.With())
		}
	}

	isCopying := tx.isCopyingFrom(n.Id)
	isDone := !isCopying && leaving == 0 && unfinished == 0
	if isDone != n.Drain.Done {
		tx.setDrainDone(n.Id, isDone)
	}
}

func (tx *tx) setDrainDone(node uint64, isDone bool) {
	n := copyNode(tx.Node(node))
	n.Drain = clone(n.Drain)
	n.Drain.Done = isDone
	tx.putRecord(nodeKey(n.Id), n)
	if isDone {
		tx.addEvent(vocab.EventNodeDrained, "", n.Name, text.NodeDrained.With(n.Drain.Moved))
	}
}

// holdStopped stops a VM on its host until the node is uncordoned.
func (tx *tx) holdStopped(n *logv1.Node, vm *logv1.VM) {
	if vm.Placement.Held || isUnresponsive(n) {
		return
	}
	vm = copyVM(vm)
	vm.Placement.Held = true
	tx.putAssignment(vm, copyNode(tx.Node(n.Id)))
	tx.addEvent(vocab.EventVMHeld, vm.Name, n.Name, text.VMHeld.With())
}

// drainLive starts a live migration if possible, and reports whether it did. A VM whose migration
// failed during this drain is not tried again.
func (tx *tx) drainLive(n *logv1.Node, vm *logv1.VM, r *room) bool {
	if !tx.canDrainLive(n, vm) {
		return false
	}
	to := tx.liveTarget(r, vm, nil)
	if to != nil {
		tx.startLiveMigration(vm, to, &logv1.MigrateVMOp{})
	}
	return to != nil
}

func (s *State) canDrainLive(n *logv1.Node, vm *logv1.VM) bool {
	m := vm.GetMigration()
	hasFailedInThisDrain := m.GetState() == logv1.MigrationState_MIGRATION_STATE_FAILED && n.GetDrain() != nil && m.Id >= n.Drain.Begun
	if hasFailedInThisDrain {
		return false
	}
	if why, _ := s.whyNotMigratable(vm, false, ""); why != "" {
		return false
	}
	why, _ := s.whyNotLive(vm, "")
	return why == ""
}

// drainStep returns a drain's next step for a VM on n, ignoring the capacity of other hosts.
func (s *State) drainStep(n *logv1.Node, vm *logv1.VM, stopLocal bool) logv1.DrainStep {
	p := vm.Placement
	phase := vm.GetStatus().GetPhase()
	switch {
	case vm.Deleting, p.GetLeaving(), vm.GetMigration().GetOther() != nil:
		return logv1.DrainStep_DRAIN_STEP_MOVING
	case p.Held && phase == logv1.Phase_PHASE_STOPPED && record.WaitsForHost(vm), record.HasFinished(vm):
		return logv1.DrainStep_DRAIN_STEP_STOPPED
	case !record.WaitsForHost(vm), s.canDrainLive(n, vm):
		return logv1.DrainStep_DRAIN_STEP_NEXT
	case vm.Run && (stopLocal || p.Held):
		return logv1.DrainStep_DRAIN_STEP_STOPPING
	case !vm.Run && phase == logv1.Phase_PHASE_STOPPED:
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
	for _, k := range slices.Sorted(maps.Keys(byKey)) {
		list = append(list, byKey[k])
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
	unmetNeeds []schedule.Need // needs that no host could satisfy
}

// newRoom returns the free capacity of the schedulable hosts except beside. Capacity for the VMs
// that are already leaving is claimed. The state must not be frozen.
func (s *State) newRoom(beside ...uint64) *room {
	site := placement.Site{Hosts: s.hosts.Copy(), Node: s.Node, Describe: s.hostFor, SharingPorts: s.nodesSharingPorts, Excluded: beside}
	r := &room{Ledger: placement.NewLedger(site), s: s}
	for _, name := range s.idx.LeavingVMs.Scan {
		if vm := s.VM(name); vm.Run && !vm.Deleting {
			r.claimHost(vm)
		}
	}
	return r
}

// claimHost claims capacity for a VM on the host that placeVM would choose. The result is nil if no host fits.
func (r *room) claimHost(vm *logv1.VM) *logv1.Node {
	need := r.s.vmNeed(vm)
	if slices.ContainsFunc(r.unmetNeeds, func(f schedule.Need) bool { return need.AtLeast(&f) }) {
		return nil
	}

	// A host with the VM's runner saves a build, but spreading replicas is more important.
	if len(need.Replicas) == 0 {
		id := r.ClaimAmong(vm.GetRunner().GetNodes(), vm, need, nil)
		if to := r.s.Node(id); to != nil {
			return to
		}
	}

	to := r.claimTarget(vm, need, nil, nil)
	if to == nil {
		r.unmetNeeds = append(r.unmetNeeds, need)
	}
	return to
}

// claimDeparture reports whether a VM can leave its host without waiting for that host afterwards. A VM that is to run
// claims capacity. A stopped one needs none, but its copies must be on another host.
func (r *room) claimDeparture(vm *logv1.VM) bool {
	if vm.Run {
		return r.claimHost(vm) != nil
	}

	hosts := slices.Clone(vm.CopyNodes)
	for _, v := range r.s.HeldVolumes(vm) {
		hosts = slices.DeleteFunc(hosts, func(id uint64) bool { return !slices.Contains(r.s.nextHosts(vm, v), id) })
	}
	return len(vm.CopyNodes) == 0 || len(hosts) > 0
}

// claimTarget claims need on the wanted host, or with nil on the best one. The result is nil if no such host fits.
func (r *room) claimTarget(vm *logv1.VM, need schedule.Need, wanted *logv1.Node, accepts func(id uint64) bool) *logv1.Node {
	if wanted != nil {
		return r.s.Node(r.ClaimAmong([]uint64{wanted.Id}, vm, need, accepts))
	}
	return r.s.Node(r.Claim(vm, need, accepts))
}

// DrainMoves predicts the outcome for each VM if nodes are drained together, without changing the
// state. The VMs of each node are listed in the order in which they leave.
//
// Each VM is first tried for a live migration, then for a restart on another host. A VM that is
// bound to its host stays instead, or stops with stopLocal. Every predicted move claims capacity, so
// later VMs may have to wait.
func (s *State) DrainMoves(stopLocal bool, nodes ...*logv1.Node) (list []*logv1.DrainMove) {
	var beside []uint64
	for _, n := range nodes {
		beside = append(beside, n.Id)
	}

	r := s.Fork().newRoom(beside...)
	stopped := network.StoppedReplicas{}
	for _, n := range nodes {
		list = append(list, s.predictNodeDrain(r, stopped, n, stopLocal || n.GetDrain().GetStopLocal())...)
	}
	for _, m := range list {
		m.Message = text.Sentence(m.Message)
	}
	return list
}

// predictNodeDrain returns the next step of each VM on a node, in the order of the drain. Each
// predicted move uses up capacity in r, so that later VMs are not promised the same resources.
func (s *State) predictNodeDrain(r *room, stopped network.StoppedReplicas, n *logv1.Node, stopLocal bool) (list []*logv1.DrainMove) {
	silence := ""
	if n.GetHost() != nil && isUnresponsive(n) {
		silence = "; the host has not responded" + record.DescribeSilence(n)
	}

	for _, vm := range s.drainOrder(n.Id) {
		noRoom := ""
		m := &logv1.DrainMove{Vm: vm.Name, From: n.Name, Step: s.drainStep(n, vm, stopLocal)}
		if m.Step == logv1.DrainStep_DRAIN_STEP_NEXT && vm.Run && s.canDrainLive(n, vm) {
			if to := s.liveTarget(r, vm, nil); to != nil {
				m.Node = to.Name
				m.Message = fmt.Sprintf("the VM would move to %s while running", to.Name) + silence
				list = append(list, m)
				continue
			}
			if record.WaitsForHost(vm) {
				whyUnfit := func(to *logv1.Node) string { return s.whyUnfitTarget(vm, n, to) }
				m.Step = logv1.DrainStep_DRAIN_STEP_STAYS
				noRoom = r.whyNoHost(vm, s.liveNeed(vm), whyUnfit)
				if stopLocal {
					m.Step = logv1.DrainStep_DRAIN_STEP_STOPPING
				}
			}
		}

		others := stopped.Apply(s.otherReplicas(vm))
		awaited := network.AwaitedReplica(vm, others)
		isBlocked := awaited != nil && network.IsBroken(awaited) && silence == "" // a fence releases the VM anyway
		if stopsVM(m.Step) && isBlocked {
			m.Step = logv1.DrainStep_DRAIN_STEP_BLOCKED
		}

		stays := "the " + localDataOf(vm) + " keep the VM on its host"
		switch m.Step {
		case logv1.DrainStep_DRAIN_STEP_BLOCKED:
			m.AwaitedReplica = awaited.Name
			m.Message = text.DrainBlockedByReplica.With(awaited.Name)
		case logv1.DrainStep_DRAIN_STEP_MOVING:
			m.Node, m.Message = s.describeMoveUnderWay(vm, n, silence)
		case logv1.DrainStep_DRAIN_STEP_NEXT:
			if !vm.Run {
				m.Message = "the VM is stopped, and gets a new host when it is started" + silence
				break
			}
			if to := r.claimHost(vm); to != nil {
				m.Node = to.Name
				m.Message = "the VM would be stopped, and started on " + to.Name + silence
			} else {
				m.Message = r.whyNoHost(vm, s.vmNeed(vm), nil) + silence
				m.Step = logv1.DrainStep_DRAIN_STEP_WAITS
			}
		case logv1.DrainStep_DRAIN_STEP_STAYS:
			m.Message = stays + " (on_host_loss: wait), so it continues to run there; --stop-local stops it"
			if record.IsTiedByShare(vm) {
				m.Message = stays + ", so it continues to run there; --stop-local stops it"
			}
			m.Message += s.notLiveClause(vm, noRoom)
		case logv1.DrainStep_DRAIN_STEP_STOPPING:
			m.Message = stays + fmt.Sprintf(", so it is stopped until 'blixard node uncordon %s'", n.Name)
			m.Message += s.notLiveClause(vm, noRoom) + silence
		case logv1.DrainStep_DRAIN_STEP_STOPPED:
			m.Message = stays + ", and it is stopped"
			if record.HasFinished(vm) {
				m.Message = "the VM has ended, and its restart policy does not start it again"
			}
		}

		if stopsVM(m.Step) {
			predictReplicaStop(m, vm, others)
			if awaited == nil {
				stopped[vm.Name] = m.Step == logv1.DrainStep_DRAIN_STEP_NEXT
			}
		}
		list = append(list, m)
	}
	return list
}

// describeMoveUnderWay returns the target, if known, and the message for a VM on n in DRAIN_STEP_MOVING. silence is
// the clause for a step that waits for an unresponsive n, or "".
func (s *State) describeMoveUnderWay(vm *logv1.VM, n *logv1.Node, silence string) (target, message string) {
	m := vm.Migration
	hasStandby := m.GetOther() != nil
	switch {
	case vm.Deleting:
		return "", "the VM is being deleted" + silence
	case hasStandby && record.IsStandbyOn(vm, n.Id):
		return "", "what is left of it there is being deleted" + silence
	case hasStandby && !record.IsMigrating(vm): // migrated to n; the source is still cleaning up
		return "", text.SourceCleansUp.With(s.Node(m.Other.NodeId).GetName())
	case record.IsMigrating(vm) && m.Offline:
		return m.To, m.Message + silence
	case hasStandby:
		return m.To, fmt.Sprintf("the VM is moving to %s while running", m.To) + silence
	}
	return "", "the VM is being stopped there" + silence
}

// stopsVM reports whether a step ends the guest of a VM that can't migrate live.
func stopsVM(step logv1.DrainStep) bool {
	return step == logv1.DrainStep_DRAIN_STEP_NEXT || step == logv1.DrainStep_DRAIN_STEP_STOPPING
}

// notLiveClause returns a clause to append to a plan, with the reason why a VM can't migrate live,
// or "". A non-empty why is used as that reason.
func (s *State) notLiveClause(vm *logv1.VM, why string) string {
	if why == "" && !vm.Placement.Held && vm.Run {
		why, _ = s.whyNotLive(vm, "")
	}
	if why == "" {
		return ""
	}
	return "; the VM can't move while running: " + why
}

// whyNoHost lists why the hosts of the room can't satisfy the need of a VM, naming at most three. unfit,
// if not nil, returns a further reason for a host.
func (r *room) whyNoHost(vm *logv1.VM, need schedule.Need, unfit func(*logv1.Node) string) string {
	var why []string
	r.s.Nodes(func(n *logv1.Node) bool {
		if n.Host != nil && !n.Lost && !slices.Contains(r.Excluded, n.Id) {
			obstacles := placement.ObstacleTexts(r.Host(n.Id, need, vm.Uid), need, n, unfit)
			why = append(why, n.Name+" "+strings.Join(obstacles, ", "))
		}
		return len(why) < 3
	})

	others := r.s.hosts.CountExcept(r.Excluded)
	if others == 0 {
		return text.NoOtherHost.With()
	}
	all := strings.Join(why, "; ")
	if more := others - len(why); more > 0 {
		all += "; " + text.AndMoreHosts.With(more)
	}
	return all
}
