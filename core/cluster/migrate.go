package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// A live migration moves a running guest, and with it the right to run.
//
//	source                      state            target
//	runs                        PREPARING        reserved; builds, listens
//	runs, is sent               SENDING          is loaded, paused
//	stopped permanently         HANDED_OVER      loaded, paused
//	──────────────────────────── Switch ───────────────────────────
//	is removed                  SWITCHED         runs
//
// While it lasts the VM has two placements: Placement has the right to run, and
// Migration.other has not. Switch exchanges them, and nothing else does. Each is
// held, and released, like any placement: by its host's acknowledged removal, or
// by its epoch's fence.
//
// Before the hand-over, a failure or a cancellation ends the migration, and the source keeps running.
// After the hand-over, the source never resumes the guest, so a failure restarts the VM there. Only the
// state decides that a migration has ended, never a host.
//
// The offline move of a VM without volumes is the one that drains make: the VM is stopped, leaves,
// and is placed again, where it was asked for if that is possible by then.
// migrate_disks.go describes the offline move of a VM with data.

const (
	defaultMigrationMs = 600_000
	minMigrationMs     = 1000
	maxMigrationMs     = 86_400_000
)

// Migrating calls f for every VM that has a migration under way, by ascending name.
func (s *State) Migrating(f func(*logv1.VM) bool) {
	s.idx.MigratingVMs.Scan(func(name string, _ struct{}) bool { return f(s.VM(name)) })
}

// notifyHost advances a host's revision, so that it receives its changed assignments. own is nil, or
// a node that the caller is modifying and will store. If own is that host, it is updated instead of
// the stored record.
func (tx *tx) notifyHost(node uint64, own *logv1.Node) {
	if own.GetId() == node && own != nil {
		own.Host.Revision = tx.index
		return
	}
	if n := tx.Node(node); n.GetHost() != nil {
		n = copyNode(n)
		n.Host.Revision = tx.index
		tx.putRecord(nodeKey(n.Id), n)
	}
}

// migrateVM starts a live or offline move.
func (tx *tx) migrateVM(op *logv1.MigrateVMOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if op.TimeoutMs != 0 && (op.TimeoutMs < minMigrationMs || op.TimeoutMs > maxMigrationMs) {
		return &logv1.Response{Error: text.Invalid("timeout_ms", text.MoveTimeOutOfRange, op.TimeoutMs, minMigrationMs, maxMigrationMs)}
	}
	vm = tx.besideVolumes(vm)

	var to *logv1.Node
	if op.To != "" {
		to = tx.NodeByName(op.To)
		switch {
		case to == nil:
			return noNode(op.To)
		case to.Host == nil:
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TargetNotHost, op.To)
		case to.Id == vm.GetPlacement().GetNodeId():
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.AlreadyThere, op.Name, op.To)
		}
	}
	if resp := tx.checkMovable(vm, op); resp != nil {
		return resp
	}

	if op.Offline && movesWithDisks(vm) {
		return tx.migrateWithDisks(vm, to, op)
	}
	if op.Offline {
		return tx.migrateOffline(vm, to, op.ValidateOnly)
	}

	r := tx.newRoom(vm.Placement.NodeId)
	target := tx.liveTarget(r, vm, to)
	if target == nil {
		whyUnfit := func(node *logv1.Node) string { return tx.whyUnfitTarget(vm, tx.Node(vm.Placement.NodeId), node) }
		return tx.refuseNoTarget(vm, to, r, tx.liveNeed(vm), whyUnfit, tx.offlineMoveAdvice(vm, op.To))
	}
	return vmResponse(tx.startLiveMigration(vm, target, op))
}

// checkMovable refuses a move that is impossible with any target.
func (s *State) checkMovable(vm *logv1.VM, op *logv1.MigrateVMOp) *logv1.Response {
	why, advice := s.whyNotMigratable(vm, op.Offline, op.To)
	if why == "" {
		if op.Offline {
			why, advice = s.whyNotOffline(vm)
		} else {
			why, advice = s.whyNotLive(vm, op.To)
		}
	}
	if why == "" {
		return nil
	}

	manner := " live"
	if op.Offline {
		manner = ""
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CannotMove, vm.Name, manner, why, advice)
}

// whyNotMigratable returns why a VM can't move at all in its current state, and the remedy. why is ""
// if it can. The remedy repeats the requested target, unless that is "".
func (s *State) whyNotMigratable(vm *logv1.VM, isOffline bool, to string) (why, advice string) {
	p := vm.Placement
	isStopped := !vm.Run || record.HasFinished(vm)
	needsGuest := !isOffline || !movesWithDisks(vm)

	switch {
	case vm.Deleting:
		return text.IsBeingDeleted.With(), ""
	case vm.Restore != nil:
		return text.IsStartingFromSnapshot.With(vm.Restore.Name), text.WaitUntilRunning.With()
	case len(s.snapshotOrders(vm)) > 0:
		return text.IsBeingSnapshotted.With(), text.WaitForSnapshot.With(vm.Name)
	case record.IsMigrating(vm), vm.GetMigration().GetOther() != nil, record.IsMigratingOffline(vm):
		return text.IsBeingMigrated.With(record.DescribeMigration(vm)), text.WatchOrCancelMove.With(vm.Name)
	case record.NeedsHost(vm):
		return text.HasNoHost.With(), text.SeeExplain.With(vm.Name)
	case p != nil && record.IsTiedByShare(vm):
		return s.whySharesStay(vm)
	case p != nil && isStopped && !isOffline && movesWithDisks(vm):
		return text.IsStopped.With(), stoppedMoveAdvice(vm, to)
	case p == nil && s.hasVolumeOnAHost(vm): // don't advise a start, which could replace the disks that were to move
		return text.HostOfDisksUnfit.With(), text.SeeExplain.With(vm.Name)
	case p == nil, isStopped && needsGuest:
		return text.IsStopped.With(), text.StartFirst.With(vm.Name)
	case p.Leaving:
		return record.WhyLeaving(vm, p.Node), ""
	case p.Held && needsGuest:
		return text.IsHeldStopped.With(p.Node), text.UncordonFirst.With(p.Node)
	case isUnresponsive(s.Node(p.NodeId)):
		return text.HostSilent.With(p.Node, record.DescribeSilence(s.Node(p.NodeId))), text.WaitForHost.With()
	}
	return "", ""
}

// whyNotLive returns why a VM can't migrate live to any host, and the remedy. why is "" if it can.
// The remedy repeats the requested target, unless that is "".
func (s *State) whyNotLive(vm *logv1.VM, to string) (why, advice string) {
	offline := s.offlineMoveAdvice(vm, to)
	p := vm.Placement
	st := vm.GetStatus()
	kind := hypervisor.Get(record.HypervisorOf(vm))
	nixWhy, nixAdvice := vmspec.WhyNixNotLive(vm)

	switch {
	case kind == nil:
		return text.HypervisorUnknown.With(), offline
	case kind.Why(logv1.Capability_CAPABILITY_MIGRATE) != "":
		return kind.Why(logv1.Capability_CAPABILITY_MIGRATE), offline
	case nixWhy != "":
		return nixWhy, cmp.Or(nixAdvice, offline)
	case !s.hostCanMigrate(s.Node(p.NodeId), vm):
		return text.HostHypervisorCannot.With(kind.Name, p.Node), offline
	case len(vm.Spec.GetDevices())+len(p.Devices) > 0:
		return text.DevicesStay.With(p.Node), offline
	case len(vm.Spec.AttachedShares()) > 0:
		return text.SharesStay.With(p.Node), offline
	case vm.Paused:
		return text.IsPaused.With(), text.ResumeFirst.With(vm.Name)
	case st.GetPhase() != logv1.Phase_PHASE_RUNNING:
		return text.IsNotRunning.With(record.DescribePhase(st.GetPhase())), text.WaitOr.With(offline)
	case st.SpecGeneration != vm.SpecGeneration && s.generationBeforeResize(vm) == nil:
		return text.RunsOlderSpec.With(), text.RestartFirst.With(vm.Name)
	}

	for _, hold := range vm.Volumes {
		if hold.ReadOnly && !hold.Leaving {
			return text.ReadOnlyVolumeStays.With(hold.Volume), offline
		}
	}
	return s.whyVolumesStay(vm)
}

func (s *State) hostCanMigrate(n *logv1.Node, vm *logv1.VM) bool {
	f := record.HypervisorFact(n, record.HypervisorOf(vm))
	if f == nil {
		return vmspec.NixBuilt(vm.Spec) // a Nix runner includes its hypervisor
	}
	return placement.CapabilitiesOf(f).Has(hypervisor.Of(logv1.Capability_CAPABILITY_MIGRATE))
}

// liveNeed returns the requirements for the target of a live migration: the VM's current resources,
// and the same hypervisor with migration support.
func (s *State) liveNeed(vm *logv1.VM) schedule.Need {
	n := placement.NeedOf(s.specNeed(vm.Spec), vm.Placement)
	n.DiskMiB += s.volumesSize(vm)
	if k := hypervisor.Get(record.HypervisorOf(vm)); k != nil {
		n.Accept = []schedule.Choice{placement.ChoiceOf(k)}
	}
	n.Replicas = s.replicaPlaces(vm)
	s.addShareNeeds(&n, vm)
	for _, v := range s.copySite().VolumesOf(vm) {
		addVolumeWants(&n, v, false)
	}

	const migrates = logv1.Capability_CAPABILITY_MIGRATE
	n.Wants = append(n.Wants, schedule.Want{Bit: uint64(hypervisor.Of(migrates)), Name: hypervisor.Name(migrates)})
	return n
}

// whyUnfitTarget returns why to can't be the target of the VM's live migration, ignoring capacity,
// or "".
func (s *State) whyUnfitTarget(vm *logv1.VM, from, to *logv1.Node) string {
	return cmp.Or(placement.WhyIncompatible(vm, from, to), s.whyCopyConflicts(vm, to), placement.WhyPortsConflict(vm, from, to))
}

// liveTarget chooses the target of a live migration and claims its capacity in r. If to is not nil,
// only that host is considered. Hosts with the VM's Nix runner are preferred.
func (s *State) liveTarget(r *room, vm *logv1.VM, to *logv1.Node) *logv1.Node {
	from := s.Node(vm.Placement.NodeId)
	need := s.liveNeed(vm)
	fits := func(id uint64) bool {
		return id != from.Id && (to == nil || id == to.Id) && s.whyUnfitTarget(vm, from, s.Node(id)) == ""
	}

	if target := r.claimCopyHost(vm, need, fits); target != nil {
		return target
	}
	if runnerHosts := vm.GetRunner().GetNodes(); len(runnerHosts) > 1 && len(need.Replicas) == 0 {
		if id := r.ClaimAmong(runnerHosts, vm, need, fits); id != 0 {
			return s.Node(id)
		}
	}
	need.LiveClasses = placement.NeededLiveClasses(vm, from)
	return r.claimTarget(vm, need, to, fits)
}

// claimCopyHost claims need on a host with in-sync copies of a VM's volumes, which need no further space. The result is nil if none fits.
func (r *room) claimCopyHost(vm *logv1.VM, need schedule.Need, fits func(id uint64) bool) *logv1.Node {
	site := r.s.copySite()
	volumes := site.VolumesOf(vm)
	if len(volumes) == 0 {
		return nil
	}

	for _, v := range volumes {
		need.DiskMiB -= record.VolumeMiB(v)
	}
	accepts := func(id uint64) bool { return site.HasCopiesOn(vm, id) && fits(id) }
	return r.s.Node(r.ClaimAmong(copies.InSyncHosts(volumes[0]), vm, need, accepts))
}

// refuseNoTarget returns the refusal of a move for which no host fits. unfit, if not nil, returns a further reason
// for a host. alternative is another remedy, or "".
func (s *State) refuseNoTarget(vm *logv1.VM, to *logv1.Node, r *room, need schedule.Need, unfit func(*logv1.Node) string, alternative string) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	advice := text.FreeResources.With(vm.Name)
	if alternative != "" {
		advice += "; " + alternative
	}

	if to == nil {
		return refuse(code, text.NoHostForMove, vm.Name, r.whyNoHost(vm, need, unfit), advice)
	}
	why := placement.ObstacleTexts(s.hostFor(to.Id, need, vm.Uid), need, to, unfit)
	if len(why) == 0 { // leaving VMs have claimed the capacity
		why = append(why, text.RoomReserved.With())
	}
	return refuse(code, text.HostUnfitForMove, to.Name, vm.Name, strings.Join(why, ", "), advice)
}

// startLiveMigration gives a VM a standby placement on the target, and returns the updated VM. If
// op.ValidateOnly is set, the state is not changed.
func (tx *tx) startLiveMigration(old *logv1.VM, to *logv1.Node, op *logv1.MigrateVMOp) *logv1.VM {
	vm := copyVM(old)
	target := copyNode(to)
	p := vm.Placement
	standby := &logv1.Placement{
		NodeId: to.Id, Node: to.Name, Epoch: to.Host.Epoch,
		Incarnation: &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index},
		Hypervisor:  p.Hypervisor, Vcpus: p.Vcpus, MemoryMib: p.MemoryMib, DiskMib: p.DiskMib, Ports: slices.Clone(p.Ports), Starts: p.Starts,
	}
	tx.setTargetLease(vm, standby, target)

	timeoutNs := uint64(cmp.Or(op.TimeoutMs, defaultMigrationMs)) * record.Millisecond
	vm.Migration = &logv1.Migration{
		Id: tx.index, State: logv1.MigrationState_MIGRATION_STATE_PREPARING, Other: standby, From: p.Node, To: to.Name,
		Attempt: vm.GetStatus().GetAttempt(), Principal: tx.cmd.GetPrincipal(), StartTime: tx.wallTime(),
		Deadline: tx.meta.LoggedTime + timeoutNs, AssignmentRevision: tx.index,
		Message: text.TargetPrepares.With(to.Name), Offline: op.Offline,
	}
	standby.HasDisks = tx.hasEarlierDisks(vm) // a start that fails there must not delete them
	if op.ValidateOnly {
		return vm
	}

	record.Reserve(target, standby)
	tx.sendVolumes(vm, target)
	target.Host.Revision = tx.index
	tx.putRecord(nodeKey(to.Id), target)
	tx.putAssignment(vm, tx.reaccount(vm))

	what := text.VMMigratingLive.With(to.Name)
	if op.Offline {
		what = text.VMMigratingDisks.With(to.Name)
	}
	if !vm.Run || record.HasFinished(vm) {
		what = text.VMMigratingStopped.With(to.Name)
	}
	tx.addEvent(vocab.EventVMMigrating, vm.Name, p.Node, what)
	return vm
}

// migrateOffline orders a VM to stop and leave its host, if another host fits.
func (tx *tx) migrateOffline(vm *logv1.VM, to *logv1.Node, validateOnly bool) *logv1.Response {
	r := tx.newRoom(vm.Placement.NodeId)
	need := tx.vmNeed(vm)
	target := r.claimTarget(vm, need, to, nil)
	if target == nil {
		return tx.refuseNoTarget(vm, to, r, need, nil, "")
	}

	vm = copyVM(vm)
	vm.Placement.Leaving = true
	vm.Migration = &logv1.Migration{
		Id: tx.index, State: logv1.MigrationState_MIGRATION_STATE_LEAVING, Offline: true, From: vm.Placement.Node,
		Wanted: to.GetId(), Principal: tx.cmd.GetPrincipal(), StartTime: tx.wallTime(), Message: text.StoppingOn.With(vm.Placement.Node),
	}
	if validateOnly {
		vm.Migration.To = target.Name
		return vmResponse(vm)
	}

	tx.putAssignment(vm, copyNode(tx.Node(vm.Placement.NodeId)))
	tx.addEvent(vocab.EventVMMigrating, vm.Name, vm.Placement.Node, text.VMMigratingOffline.With())
	return vmResponse(vm)
}

// cancelMigration cancels a live migration, on request or after its deadline.
func (tx *tx) cancelMigration(op *logv1.CancelMigrationOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}

	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	m := vm.Migration
	switch {
	case op.Id != 0 && m.GetId() != op.Id:
		return refuse(code, text.MoveEnded, op.Name)
	case record.IsMigratingOffline(vm):
		return refuse(code, text.MoveTooLateOffline, op.Name, m.From)
	case !record.IsMigrating(vm):
		return refuse(code, text.NotMoving, op.Name)
	case op.Expired:
		if tx.meta.LoggedTime < m.Deadline {
			return nil
		}
		vm = copyVM(vm)
		tx.abortMigration(vm, nil, text.MoveTimedOut.With())
	case m.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && !m.Offline:
		// The source never resumes the guest, so a cancellation would restart the VM.
		return refuse(code, text.MoveTooLate, op.Name, m.From, m.To)
	default:
		vm = copyVM(vm)
		tx.abortMigration(vm, nil, text.CancelledByUser.With())
	}
	tx.putRecord(vmKey(vm.Name), vm)
	return vmResponse(vm)
}

// abortMigration cancels a live migration that has not switched. The target removes its copy, and
// the source continues or restarts the VM. The caller must store the modified vm. For own, see
// notifyHost.
func (tx *tx) abortMigration(vm *logv1.VM, own *logv1.Node, why string) {
	if StoppedForMigration(vm) && vm.Placement != nil {
		vm.Placement.Starts++ // whatever its restart policy is
	}

	m := clone(vm.Migration)
	m.State = logv1.MigrationState_MIGRATION_STATE_CANCELLING
	m.Message = why
	m.AssignmentRevision = tx.index
	vm.Migration = m
	tx.abandonVolumes(vm)
	tx.addEvent(vocab.EventVMNotMigrated, vm.Name, m.From, text.VMNotMigrated.With(m.To, why))

	tx.notifyHost(m.Other.NodeId, own)
	if vm.Placement != nil {
		vm.AssignmentRevision = tx.index
		tx.notifyHost(vm.Placement.NodeId, own)
	}
}

// releaseStandby releases the VM's standby placement, which completes the migration. Both vm and
// node are modified, and the caller must store node.
func (tx *tx) releaseStandby(vm *logv1.VM, node *logv1.Node, why string) {
	m := clone(vm.Migration)
	record.Release(node, m.Other)
	m.Other = nil
	m.EndTime = tx.wallTime()
	if m.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED {
		m.State = logv1.MigrationState_MIGRATION_STATE_DONE
		m.Message = ""
		if node.Drain != nil {
			node.Drain = clone(node.Drain)
			node.Drain.Moved++
		}
	} else {
		m.State = logv1.MigrationState_MIGRATION_STATE_FAILED
	}
	vm.Migration = m
	tx.addEvent(vocab.EventVMReleased, vm.Name, node.Name, why)

	if vm.Deleting && vm.Placement == nil {
		tx.dropVM(vm)
		node.Host.PrepareRevision = tx.Node(node.Id).GetHost().GetPrepareRevision() // dropVM may have changed the stored node
		return
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// observeMigration applies the migration progress reported by the VM's active host. The caller must store
// the modified vm and n.
func (tx *tx) observeMigration(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	m := vm.Migration
	hasJustResumed := m.GetState() == logv1.MigrationState_MIGRATION_STATE_SWITCHED && m.DowntimeMs == 0 && o.Phase == logv1.Phase_PHASE_RUNNING
	if hasJustResumed {
		m = clone(m)
		downtime := tx.meta.LoggedTime - m.HandedOverAt
		m.DowntimeMs = uint32(max(downtime/record.Millisecond, 1)) // 0 means that the VM has not resumed yet
		vm.Migration = m

		message := text.VMMigrated.With(n.Name, m.DowntimeMs)
		if m.Offline {
			message = text.VMMigratedOffline.With(n.Name)
		}
		tx.addEvent(vocab.EventVMMigrated, vm.Name, n.Name, message)
		return
	}

	// A late report about an earlier migration must not advance this one.
	r := o.Migration
	if r == nil || !record.IsMigrating(vm) || r.Id != m.Id {
		return
	}

	switch r.Step {
	case logv1.MigrationStep_MIGRATION_STEP_FAILED:
		if m.State != logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
			tx.abortMigration(vm, n, r.Message)
		}
	case logv1.MigrationStep_MIGRATION_STEP_SENDING:
		if m.State == logv1.MigrationState_MIGRATION_STATE_SENDING {
			m = clone(m)
			m.Progress = r.Progress
			m.Message = text.CopyingMemory.With()
			vm.Migration = m
		}
	case logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER:
		if m.State != logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
			m = clone(m)
			m.State = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
			m.HandedOverAt = tx.meta.LoggedTime
			m.Message = text.SwitchingTo.With(m.From, m.To)
			eventMessage := text.VMHandedOver.With()
			if m.Offline {
				m.Message = text.CopyingDisks.With(m.From, m.To)
				eventMessage = m.Message
				m.AssignmentRevision = tx.index
				tx.notifyHost(m.Other.NodeId, n)
			}
			vm.Migration = m
			tx.addEvent(vocab.EventVMHandedOver, vm.Name, n.Name, eventMessage)
		}
	}
}

// observeStandby applies an observation from the host of the VM's standby placement. The caller must
// store the modified n.
func (tx *tx) observeStandby(n *logv1.Node, old *logv1.VM, o *logv1.Observation) {
	vm := copyVM(old)
	m := clone(vm.Migration)
	vm.Migration = m

	if o.Removed {
		// An acknowledgement of an older assignment does not show that the host has received this removal.
		isCurrent := o.AssignmentRevision >= m.AssignmentRevision
		if isCurrent && !record.IsMigrating(vm) && !tx.awaitsCleanup(vm) {
			tx.releaseStandby(vm, n, text.HostDeletedIt.With())
		}
		return
	}

	tightenLease(m.Other, m.AssignmentRevision, o)
	if r := o.Migration; record.IsMigrating(vm) && r.GetId() == m.Id {
		switch r.Step {
		case logv1.MigrationStep_MIGRATION_STEP_FAILED:
			tx.abortMigration(vm, n, r.Message)
		case logv1.MigrationStep_MIGRATION_STEP_LISTENING:
			isPreparing := m.State == logv1.MigrationState_MIGRATION_STATE_PREPARING
			switch {
			case m.Loaded: // a target that listens again has lost the guest
				tx.abortMigration(vm, n, text.GuestGoneFromTarget.With(m.To))
			case isPreparing && !tx.copySite().HasCopiesOn(vm, n.Id): // followTarget continues once the copies are in sync
				m.Listening = true
				m.Message = text.CopiesCatchUp.With(m.To)
			case isPreparing:
				m.State = logv1.MigrationState_MIGRATION_STATE_SENDING
				m.Message = text.TargetWaits.With(m.To)
				vm.AssignmentRevision = tx.index
				tx.notifyHost(vm.Placement.NodeId, n)
			}
		case logv1.MigrationStep_MIGRATION_STEP_LOADED:
			m.Loaded = true
		}
	}

	tx.putRecord(vmKey(vm.Name), vm)
}

// switchOver gives the right to run to the target: see SwitchOp.
func (tx *tx) switchOver(op *logv1.SwitchOp) *logv1.Response {
	old := tx.VM(op.Name)
	m := old.GetMigration()
	from := tx.Node(old.GetPlacement().GetNodeId())
	to := tx.Node(m.GetOther().GetNodeId())

	// The source must have stopped permanently, or the VM would run twice. The target needs the guest and all its writes.
	isHandedOver := m.GetId() == op.Id && m.GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	isReady := isHandedOver && m.GetLoaded() && tx.copySite().HasCopiesOn(old, to.GetId())
	if !isReady {
		return nil
	}

	// The op is valid only in its proposer's term, and while both hosts are in the epochs in which they reported their steps.
	if op.Term != tx.term {
		return nil
	}
	active := func(n *logv1.Node, p *logv1.Placement, epoch uint64) bool {
		h := n.GetHost()
		return h.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && h.Epoch == epoch && p.Epoch == epoch
	}
	if !active(from, old.Placement, op.SourceEpoch) || !active(to, m.Other, op.TargetEpoch) {
		return nil
	}

	vm := copyVM(old)
	m = clone(m)
	source := vm.Placement
	vm.Placement = clone(m.Other)
	m.Other = source
	vm.Placement.ArrivingBoot = vm.Status.GetBoot()
	m.State = logv1.MigrationState_MIGRATION_STATE_SWITCHED
	m.AssignmentRevision = tx.index
	m.Message = text.SourceCleansUp.With(from.Name)

	tx.switchVolumes(vm, to)
	tx.promoteVolumes(vm, to.Id)
	vm.Migration = m
	vm.HostLoss = nil
	vm.Status = tx.switchedStatus(vm, to)
	tx.addEvent(vocab.EventVMSwitched, vm.Name, to.Name, text.VMSwitched.With(to.Name, from.Name))

	tx.notifyHost(from.Id, nil)
	tx.choosePrebuildHosts(vm) // the new host no longer counts as a prebuild host
	target := copyNode(tx.Node(to.Id))
	if m.Offline && vm.Status.GetSpecGeneration() == vm.SpecGeneration { // the source may have started the newest spec during the move
		tx.shrinkPlacement(vm, target)
	}
	if vm.Deallocated { // the guest may have stopped after the move began
		record.Deallocate(vm, target)
	}
	tx.putAssignment(vm, target)
	return vmResponse(vm)
}

// switchedStatus returns the status of a VM that has just switched to another host.
func (tx *tx) switchedStatus(vm *logv1.VM, to *logv1.Node) *logv1.VMStatus {
	status := clone(vm.Status)
	status.Sequence = 0
	if record.HasFinished(vm) { // no host reports again how the VM has ended
		return status
	}

	status.Phase = logv1.Phase_PHASE_STARTING
	status.Reason = string(vocab.Switched)
	status.Message = text.ResumesOn.With(to.Name)
	status.ChangeTime = tx.wallTime()
	status.Attempt = 1 // each host counts its own attempts
	status.LastFailure = nil
	if !vm.Run {
		status.Phase = logv1.Phase_PHASE_STOPPED
		status.Message = text.MovedStopped.With(to.Name)
		status.Attempt = 0
	}
	return status
}

// refuseIfMigrating returns a refusal if the VM is migrating live. what names the operation, such as
// "paused".
func (s *State) refuseIfMigrating(vm *logv1.VM, what string) *logv1.Response {
	if !record.IsMigrating(vm) {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.BusyMoving, vm.Name, record.DescribeMigration(vm), what)
}
