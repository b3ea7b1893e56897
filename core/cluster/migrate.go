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
	"github.com/blixard/blixard/vmm/mark"
)

// This comment describes the protocol of moves, which the code calls migrations. The hosts' part is in vmm/migrate.go and
// vmm/migrate_disks.go, and package vmm/executor/migrate carries the bytes. docs/spec/migration.md has what users rely on.
//
// A move passes a VM's right to run from one host to another, together with its volumes. A live move also takes the
// guest's memory along, while an offline move shuts the guest down and boots it on the target. Both have the same states:
//
//	state         live: source         target              offline: source     target
//	PREPARING     runs                 builds, listens     runs                gets the runner
//	SENDING       runs, is sent        is loaded, paused   shuts down          waits
//	HANDED_OVER   stopped permanently  is loaded, paused   serves its files    copies and verifies them
//	────────────────────────────────────────── the switch ─────────────────────────────────────────────
//	SWITCHED      is removed           resumes             is removed          boots
//	DONE          is released                              is released
//
// During the move the VM has two placements. Placement has the right to run, and Migration.other, the standby, only reserves
// resources. Hosts report their steps, but only the leader ends a move. Before the switch, a failure, a cancellation, the
// deadline or the end of either host's epoch leads to CANCELLING, and to FAILED once the target is released. After the
// hand-over, however, a failure of the source no longer counts, and a user can't cancel a live move.
//
// A volume with one copy is transferred, and its record follows the switch (migrate_volumes.go). A replicated volume needs
// no transfer: its mirror on the target catches up in PREPARING, must stay in sync, and is promoted by the switch.
//
// Invariants:
//
//  1. Only the host of Placement runs the guest. Only the switch exchanges the two placements, and each of them is
//     released only by its host's acknowledged removal, or by a fence.
//  2. The switch requires that the source has reported the hand-over, and the target that it has loaded everything.
//  3. A source never resumes a guest that it has handed over, and starts the VM again only after the move is cancelled.
//  4. The switch makes the target the host of all volumes of the VM, in the same entry.
//  5. The source's file of a volume is deleted only after the target has confirmed its own, or with the volume.
//  6. A move never returns to an earlier state. So a cancelled move can't switch, and a switched one can't be cancelled.
//
// Suppose that web moves live from n1 to n2. n2 starts a hypervisor that can't run a guest yet, and reports that it listens.
// n1 then sends the disks and the memory, and pauses the guest for the last pages. When its hypervisor has finished, n1
// durably records the hand-over, and only then reports it. n2 reports that it has loaded the guest, so the leader proposes
// the switch (core/migration.go). With its next assignment n2 resumes the guest, and n1 kills its hypervisor. n1 keeps its
// files until n2 has reported the volumes as its own. That is the order under QEMU. Under cloud-hypervisor, n1 ends the
// process before it reports the hand-over, because any resume would run that guest.
//
// Now suppose that n2 is cut off just after its report. If the switch commits before n2 becomes suspect, web belongs to n2,
// and is treated like any VM on a lost host. Otherwise the switch waits for n2, until the deadline or the fence of n2
// cancels the move. n1 can't tell these two cases apart by itself, so it waits for its next assignment. After a
// cancellation, n1 kills the paused guest, and boots web from its own files.
//
// The leader asserts 1 in placementViolation, and 2 and 4 to 6 in invariants_moves.go. It discards a decision that violates
// one, which fails the simulator. What a hypervisor really executes, and so 3 and the hosts' part of 1, spans two machines
// and the restarts of their daemons. Only the simulator sees that: see sim/check/migrations.go.
//
// The offline move of a VM without volumes needs none of this, and goes from LEAVING to DONE or FAILED. The VM stops
// and is released, and is then placed like any other, on the requested host if that still fits.

const (
	defaultMigrationMs = 600_000
	minMigrationMs     = 1000
	maxMigrationMs     = 86_400_000
)

// Migrating calls f for every VM that has a migration under way, by ascending name.
func (s *State) Migrating(f func(*logv1.VM) bool) {
	s.idx.MigratingVMs.Scan(func(name string, _ struct{}) bool { return f(s.VM(name)) })
}

// migrateVM starts a live or offline move.
func (tx *tx) migrateVM(op *logv1.MigrateVMOp) *logv1.Response {
	vm := tx.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	isTimeoutInRange := minMigrationMs <= op.TimeoutMs && op.TimeoutMs <= maxMigrationMs
	if op.TimeoutMs != 0 && !isTimeoutInRange {
		return &logv1.Response{Error: text.Invalid("timeout_ms", text.MoveTimeOutOfRange, op.TimeoutMs, minMigrationMs, maxMigrationMs)}
	}

	vm = tx.besideVolumes(vm)
	to, refusal := tx.requestedMoveTarget(vm, op)
	if refusal != nil {
		return refusal
	}
	if refusal := tx.checkMovable(vm, op); refusal != nil {
		return refusal
	}

	switch {
	case !op.Offline:
		return tx.migrateLive(vm, to, op)
	case movesWithDisks(vm):
		return tx.migrateWithDisks(vm, to, op)
	}
	return tx.migrateOffline(vm, to, op.ValidateOnly)
}

// requestedMoveTarget returns the host that op names, or a refusal. Both are nil if any host will do.
func (s *State) requestedMoveTarget(vm *logv1.VM, op *logv1.MigrateVMOp) (*logv1.Node, *logv1.Response) {
	if op.To == "" {
		return nil, nil
	}

	to := s.NodeByName(op.To)
	switch {
	case to == nil:
		return nil, noNode(op.To)
	case to.Host == nil:
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TargetNotHost, op.To)
	case to.Id == vm.GetPlacement().GetNodeId():
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.AlreadyThere, op.Name, op.To)
	}
	return to, nil
}

// migrateLive begins a live migration, if a host fits. If to is nil, any host may be chosen.
func (tx *tx) migrateLive(vm *logv1.VM, to *logv1.Node, op *logv1.MigrateVMOp) *logv1.Response {
	room := tx.newRoom(vm.Placement.NodeId)
	target := tx.liveTarget(room, vm, to)
	if target == nil {
		source := tx.Node(vm.Placement.NodeId)
		whyUnfit := func(node *logv1.Node) string { return tx.whyUnfitTarget(vm, source, node) }
		return tx.refuseNoTarget(vm, to, room, tx.liveNeed(vm), whyUnfit, tx.offlineMoveAdvice(vm, op.To))
	}
	return vmResponse(tx.startLiveMigration(vm, target, op))
}

// checkMovable refuses a move that is impossible with any target.
func (s *State) checkMovable(vm *logv1.VM, op *logv1.MigrateVMOp) *logv1.Response {
	if refusal := s.checkNotBusy(vm, toMove); refusal != nil {
		return refusal
	}

	why, advice := s.whyMoveIsImpossible(vm, op)
	if why == "" {
		return nil
	}

	manner := " live"
	if op.Offline {
		manner = ""
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CannotMove, vm.Name, manner, why, advice)
}

// whyMoveIsImpossible returns why a VM can't move in the requested way, and the remedy. why is "" if it can.
func (s *State) whyMoveIsImpossible(vm *logv1.VM, op *logv1.MigrateVMOp) (why, advice string) {
	if why, advice := s.whyNotMigratable(vm, op.Offline, op.To); why != "" {
		return why, advice
	}
	if op.Offline {
		return s.whyNotOffline(vm)
	}
	return s.whyNotLive(vm, op.To)
}

// whyNotMigratable returns why a VM that is not busy can't move at all, and the remedy. why is ""
// if it can. The remedy repeats the requested target, unless that is "".
func (s *State) whyNotMigratable(vm *logv1.VM, isOffline bool, to string) (why, advice string) {
	if record.NeedsHost(vm) {
		return text.HasNoHost.With(), text.SeeExplain.With(vm.Name)
	}

	// switchOver would never complete the move.
	if bug := s.setAsideBy(task{kind: ReleaseTask, vm: vm.Name}); bug != nil {
		return DescribeBug(bug), text.RetryTask.With()
	}

	// The VM is stopped, and besideVolumes has found no host for it.
	source := vm.Placement
	if source == nil {
		if s.hasVolumeOnAHost(vm) { // don't advise a start, which could replace the disks that were to move
			return text.HostOfDisksUnfit.With(), text.SeeExplain.With(vm.Name)
		}
		return text.IsStopped.With(), text.StartFirst.With(vm.Name)
	}

	// Without a running guest, only the disks can move, and only offline.
	isStopped := !vm.Run || record.HasFinished(vm)
	needsGuest := !isOffline || !movesWithDisks(vm)
	lacksGuest := isStopped && needsGuest
	sourceNode := s.Node(source.NodeId)
	switch {
	case record.IsTiedByShare(vm):
		return s.whySharesStay(vm)
	case lacksGuest && movesWithDisks(vm):
		return text.IsStopped.With(), stoppedMoveAdvice(vm, to)
	case lacksGuest:
		return text.IsStopped.With(), text.StartFirst.With(vm.Name)
	case source.Held && needsGuest:
		return text.IsHeldStopped.With(source.Node), text.UncordonFirst.With(source.Node)
	case isUnresponsive(sourceNode):
		return text.HostSilent.With(source.Node, record.DescribeSilence(sourceNode)), text.WaitForHost.With()
	}
	return "", ""
}

// whyNotLive returns why a VM can't migrate live to any host, and the remedy. why is "" if it can.
// The remedy repeats the requested target, unless that is "".
func (s *State) whyNotLive(vm *logv1.VM, to string) (why, advice string) {
	offlineAdvice := s.offlineMoveAdvice(vm, to)
	source := vm.Placement

	// The hypervisor and the runner must support migrations.
	kind := hypervisor.Get(record.HypervisorOf(vm))
	if kind == nil {
		return text.HypervisorUnknown.With(), offlineAdvice
	}
	if why := kind.Why(logv1.Capability_CAPABILITY_MIGRATE); why != "" {
		return why, offlineAdvice
	}
	if why, advice := vmspec.WhyNixNotLive(vm); why != "" {
		return why, cmp.Or(advice, offlineAdvice)
	}
	if why := whyHostCannotSend(s.Node(source.NodeId), kind, vm); why != "" {
		return why, offlineAdvice
	}

	// The guest must use nothing of its host, and must run with the spec that the target will get.
	status := vm.GetStatus()
	switch {
	case len(vm.Spec.GetDevices()) > 0, len(source.Devices) > 0:
		return text.DevicesStay.With(source.Node), offlineAdvice
	case len(vm.Spec.AttachedShares()) > 0:
		return text.SharesStay.With(source.Node), offlineAdvice
	case vm.Paused:
		return text.IsPaused.With(), text.ResumeFirst.With(vm.Name)
	case status.GetPhase() != logv1.Phase_PHASE_RUNNING:
		return text.IsNotRunning.With(record.DescribePhase(status.GetPhase())), text.WaitOr.With(offlineAdvice)
	case status.SpecGeneration != vm.SpecGeneration && s.generationBeforeResize(vm) == nil:
		return text.RunsOlderSpec.With(), text.RestartFirst.With(vm.Name)
	case isChangingKernel(vm, vm.Spec):
		return text.ChangesKernel.With(), text.WaitOr.With(offlineAdvice)
	}

	if scratch := vm.Spec.ScratchVolumes; len(scratch) > 0 && kind.SendsOnlyMemory() {
		return text.DiskNeedsCopies.With(kind.Name, scratch[0]), offlineAdvice
	}
	for _, hold := range vm.Volumes {
		if hold.Leaving {
			continue // see whyVolumesStay
		}
		if hold.ReadOnly {
			return text.ReadOnlyVolumeStays.With(hold.Volume), offlineAdvice
		}
		if kind.SendsOnlyMemory() && s.Volume(hold.Volume).GetReplication() == nil {
			return text.DiskNeedsCopies.With(kind.Name, cmp.Or(hold.OwnDisk, hold.Volume)), offlineAdvice
		}
	}
	return s.whyVolumesStay(vm)
}

// whyHostCannotSend returns why the hypervisor that runs a VM on a host does not support migrations, or "".
func whyHostCannotSend(n *logv1.Node, kind *hypervisor.Kind, vm *logv1.VM) string {
	const migrates = logv1.Capability_CAPABILITY_MIGRATE
	fact := record.HypervisorFact(n, kind.Hypervisor)
	switch {
	case vmspec.NixBuilt(vm.Spec): // a Nix runner includes its hypervisor
		return ""
	case fact != nil && kind.IsTooOld(fact.Version, migrates):
		return text.HostHypervisorIsOld.With(n.Name, kind.Name, fact.Version, kind.Since(migrates))
	case !placement.CapabilitiesOf(fact).Has(hypervisor.Of(migrates)):
		return text.HostHypervisorCannot.With(kind.Name, n.Name)
	}
	return ""
}

// liveNeed returns the requirements for the target of a live migration: the VM's current resources,
// and the same hypervisor with migration support.
func (s *State) liveNeed(vm *logv1.VM) schedule.Requirements {
	need := placement.NeedOf(s.specNeed(vm.Spec), vm.Placement)
	need.DiskMiB += s.volumesSize(vm)
	if kind := hypervisor.Get(record.HypervisorOf(vm)); kind != nil {
		need.Accept = []schedule.HypervisorOption{placement.ChoiceOf(kind)}
	}

	need.Replicas = s.replicaPlaces(vm)
	s.addShareNeeds(&need, vm)
	for _, volume := range s.copyView().VolumesOf(vm) {
		addVolumeWants(&need, volume, false)
	}

	const migrates = logv1.Capability_CAPABILITY_MIGRATE
	need.Wants = append(need.Wants, schedule.Capability{Bit: uint64(hypervisor.Of(migrates)), Name: hypervisor.Name(migrates)})
	return need
}

// whyUnfitTarget returns why to can't be the target of the VM's live migration, ignoring capacity,
// or "".
func (s *State) whyUnfitTarget(vm *logv1.VM, from, to *logv1.Node) string {
	if why := placement.WhyIncompatible(vm, from, to); why != "" {
		return why
	}
	if why := s.whyCopyConflicts(vm, to); why != "" {
		return why
	}
	return placement.WhyPortsConflict(vm, from, to)
}

// liveTarget chooses the target of a live migration and claims its capacity in r. If to is not nil,
// only that host is considered. Hosts with copies of the VM's volumes are preferred, then those with its Nix runner.
func (s *State) liveTarget(r *room, vm *logv1.VM, to *logv1.Node) *logv1.Node {
	from := s.Node(vm.Placement.NodeId)
	need := s.liveNeed(vm)
	fits := func(id uint64) bool {
		isAllowed := to == nil || id == to.Id
		if !isAllowed || id == from.Id {
			return false
		}
		return s.whyUnfitTarget(vm, from, s.Node(id)) == ""
	}

	if target := r.claimCopyHost(vm, need, fits); target != nil {
		return target
	}

	// A host with the runner need not copy it. The spread of replicas matters more.
	runnerHosts := s.systemHosts(vm)
	if len(runnerHosts) > 1 && len(need.Replicas) == 0 {
		if id := r.ReserveAmong(runnerHosts, vm, need, fits); id != 0 {
			return s.Node(id)
		}
	}

	need.MigrationClasses = placement.NeededMigrationClasses(vm, from)
	return r.claimTarget(vm, need, to, fits)
}

// claimCopyHost claims need on a host with in-sync copies of a VM's volumes, which need no further space.
// The result is nil if no such host fits.
func (r *room) claimCopyHost(vm *logv1.VM, need schedule.Requirements, fits func(id uint64) bool) *logv1.Node {
	view := r.s.copyView()
	volumes := view.VolumesOf(vm)
	if len(volumes) == 0 {
		return nil
	}

	for _, v := range volumes {
		need.DiskMiB -= record.VolumeMiB(v)
	}

	// The host needs copies of all volumes, so the hosts of the first volume are the only candidates.
	candidates := copies.InSyncHosts(volumes[0])
	accepts := func(id uint64) bool { return view.HasCopiesOn(vm, id) && fits(id) }
	chosen := r.ReserveAmong(candidates, vm, need, accepts)
	return r.s.Node(chosen)
}

// refuseNoTarget returns the refusal of a move for which no host fits. unfit, if not nil, returns a further reason
// for a host. alternative is another remedy, or "".
func (s *State) refuseNoTarget(
	vm *logv1.VM, to *logv1.Node, r *room, need schedule.Requirements, unfit func(*logv1.Node) string, alternative string,
) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	advice := text.FreeResources.With(vm.Name)
	if alternative != "" {
		advice += "; " + alternative
	}

	if to == nil {
		return refuse(code, text.NoHostForMove, vm.Name, r.whyNoHost(vm, need, unfit), advice)
	}

	host := s.hostFor(to.Id, need, vm.Uid)
	why := placement.ObstacleTexts(host, need, to, unfit)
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
	source := vm.Placement
	standby := tx.newStandbyPlacement(source, to)
	tx.setTargetLease(vm, standby, target)

	timeoutNs := uint64(cmp.Or(op.TimeoutMs, defaultMigrationMs)) * record.Millisecond
	vm.Migration = &logv1.Migration{
		Id:        tx.index,
		State:     logv1.MigrationState_MIGRATION_STATE_PREPARING,
		Offline:   op.Offline,
		Other:     standby,
		From:      source.Node,
		To:        to.Name,
		Attempt:   vm.GetStatus().GetAttempt(),
		Principal: tx.cmd.GetPrincipal(),
		StartTime: tx.wallTime(),
		Deadline:  tx.meta.LoggedTime + timeoutNs,
		Message:   text.TargetPrepares.With(to.Name),
	}
	standby.HasDisks = tx.hasEarlierDisks(vm) // a start that fails there must not delete them
	if op.ValidateOnly {
		return vm
	}

	record.Reserve(target, standby)
	tx.sendVolumes(vm, target)
	tx.putRecord(nodeKey(to.Id), target)
	tx.putVMAndHost(vm, tx.reaccount(vm))

	var message string
	switch {
	case !vm.Run || record.HasFinished(vm):
		message = text.VMMigratingStopped.With(to.Name)
	case op.Offline:
		message = text.VMMigratingDisks.With(to.Name)
	default:
		message = text.VMMigratingLive.With(to.Name)
	}
	tx.addEvent(vocab.EventVMMigrating, vm.Name, source.Node, message)
	return vm
}

// newStandbyPlacement returns a placement on the target of a migration, with the resources of source and no lease yet.
func (tx *tx) newStandbyPlacement(source *logv1.Placement, target *logv1.Node) *logv1.Placement {
	return &logv1.Placement{
		NodeId:      target.Id,
		Node:        target.Name,
		Epoch:       target.Host.Epoch,
		Incarnation: &logv1.Incarnation{Generation: tx.meta.Generation, Index: tx.index},
		Hypervisor:  source.Hypervisor,
		Vcpus:       source.Vcpus,
		MemoryMib:   source.MemoryMib,
		GrowthMib:   source.GrowthMib,
		DiskMib:     source.DiskMib,
		Ports:       slices.Clone(source.Ports),
		Starts:      source.Starts,
	}
}

// migrateOffline tells a VM to stop and leave its host, if another host fits.
func (tx *tx) migrateOffline(vm *logv1.VM, to *logv1.Node, validateOnly bool) *logv1.Response {
	room := tx.newRoom(vm.Placement.NodeId)
	need := tx.vmNeed(vm)
	target := room.claimTarget(vm, need, to, nil)
	if target == nil {
		return tx.refuseNoTarget(vm, to, room, need, nil, "")
	}

	vm = copyVM(vm)
	vm.Placement.Leaving = true
	vm.Migration = &logv1.Migration{
		Id:        tx.index,
		State:     logv1.MigrationState_MIGRATION_STATE_LEAVING,
		Offline:   true,
		From:      vm.Placement.Node,
		Wanted:    to.GetId(),
		Principal: tx.cmd.GetPrincipal(),
		StartTime: tx.wallTime(),
		Message:   text.StoppingOn.With(vm.Placement.Node),
	}
	if validateOnly {
		vm.Migration.To = target.Name
		return vmResponse(vm)
	}

	tx.putRecord(vmKey(vm.Name), vm)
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
	migration := vm.Migration
	switch {
	case op.Id != 0 && migration.GetId() != op.Id:
		mark.Reach("migrations: a cancellation names an earlier migration")
		return refuse(code, text.MoveEnded, op.Name)
	case record.IsMigratingOffline(vm):
		return refuse(code, text.MoveTooLateOffline, op.Name, migration.From)
	case !record.IsMigrating(vm):
		return refuse(code, text.NotMoving, op.Name)
	}

	var why string
	if op.Expired {
		if tx.meta.LoggedTime < migration.Deadline {
			return nil
		}
		why = text.MoveTimedOut.With()
	} else {
		// The source never resumes a guest that it has handed over, so a cancellation would restart the VM.
		isGuestHandedOver := migration.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && !migration.Offline
		if isGuestHandedOver {
			mark.Reach("migrations: a user cancels after the hand-over")
			return refuse(code, text.MoveTooLate, op.Name, migration.From, migration.To)
		}
		why = text.CancelledByUser.With()
	}

	vm = copyVM(vm)
	tx.abortMigration(vm, why)
	tx.putRecord(vmKey(vm.Name), vm)
	return vmResponse(vm)
}

// abortMigration cancels a live migration that has not switched. The target removes its copy, and
// the source continues or restarts the VM. The caller must store the modified vm.
func (tx *tx) abortMigration(vm *logv1.VM, why string) {
	// The move has shut the VM down, so the source starts it again, whatever its restart policy is. A one-off ends there.
	if StoppedForMigration(vm) && vm.Placement != nil && !vm.Spec.OneOff {
		vm.Placement.Starts++
	}

	migration := clone(vm.Migration)
	migration.State = logv1.MigrationState_MIGRATION_STATE_CANCELLING
	migration.Message = why
	vm.Migration = migration
	tx.abandonVolumes(vm)
	tx.addEvent(vocab.EventVMNotMigrated, vm.Name, migration.From, text.VMNotMigrated.With(migration.To, why))
}

// releaseStandby releases the VM's standby placement, which completes the migration. Both vm and
// node are modified, and the caller must store node.
func (tx *tx) releaseStandby(vm *logv1.VM, node *logv1.Node, why string) {
	migration := clone(vm.Migration)
	record.Release(node, migration.Other)
	migration.Other = nil
	migration.EndTime = tx.wallTime()

	// After the switch the standby was the source, and before it the target.
	if migration.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED {
		migration.State = logv1.MigrationState_MIGRATION_STATE_DONE
		migration.Message = ""
		if node.Drain != nil {
			node.Drain = clone(node.Drain)
			node.Drain.Moved++
		}
	} else {
		migration.State = logv1.MigrationState_MIGRATION_STATE_FAILED
	}
	vm.Migration = migration
	tx.addEvent(vocab.EventVMReleased, vm.Name, node.Name, why)

	// A deleted VM disappears with the last of its two placements.
	if vm.Deleting && vm.Placement == nil {
		mark.Reach("migrations: the standby is the last placement of a deleted VM")
		tx.dropVM(vm)
		return
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// observeMigration applies the migration progress reported by the VM's active host. The caller must store
// the modified vm.
func (tx *tx) observeMigration(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) {
	migration := vm.Migration
	if endsDowntime(vm, observed) {
		tx.recordMigrationDowntime(node, vm)
		return
	}

	// A late report about an earlier migration must not advance this one.
	report := observed.Migration
	if report == nil || !record.IsMigrating(vm) {
		return
	}
	if report.Id != migration.Id {
		mark.Reach("migrations: the source reports on an earlier migration")
		return
	}

	isHandedOver := migration.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	switch report.Step {
	case logv1.MigrationStep_MIGRATION_STEP_FAILED:
		// After the hand-over the source has done its part, and the target may have the guest.
		if !isHandedOver {
			tx.abortMigration(vm, report.Message)
		}

	case logv1.MigrationStep_MIGRATION_STEP_SENDING:
		if migration.State == logv1.MigrationState_MIGRATION_STATE_SENDING {
			vm.Migration = clone(migration)
			vm.Migration.Progress = report.Progress
			vm.Migration.Message = text.CopyingMemory.With()
		}

	case logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER:
		if !isHandedOver {
			tx.recordHandOver(node, vm, report.PausedMs)
		}
	}
}

// endsDowntime reports whether an observation is the first that shows a moved VM running on its new host.
func endsDowntime(vm *logv1.VM, observed *logv1.Observation) bool {
	migration := vm.Migration
	if observed.Phase != logv1.Phase_PHASE_RUNNING || migration.GetDowntimeMs() != 0 {
		return false
	}
	if migration.GetState() != logv1.MigrationState_MIGRATION_STATE_DONE {
		return migration.GetState() == logv1.MigrationState_MIGRATION_STATE_SWITCHED
	}

	// The source may clean up before the target reports. But a later start of the VM is no part of the move.
	isTargetsPlacement := vm.Placement.Incarnation.GetIndex() == migration.Id
	isMovedGuest := !migration.Offline && isTargetsPlacement && observed.Attempt == 1
	return isMovedGuest && vm.Status.GetPhase() == logv1.Phase_PHASE_STARTING
}

// recordMigrationDowntime records that a migrated VM runs on its new host. The caller must store the modified vm.
func (tx *tx) recordMigrationDowntime(target *logv1.Node, vm *logv1.VM) {
	migration := clone(vm.Migration)
	downtimeMs := uint64(migration.PausedMs) + (tx.meta.LoggedTime-migration.HandedOverAt)/record.Millisecond
	migration.DowntimeMs = uint32(max(downtimeMs, 1)) // 0 would mean that the VM has not resumed yet
	vm.Migration = migration

	message := text.VMMigrated.With(target.Name, migration.DowntimeMs)
	if migration.Offline {
		message = text.VMMigratedOffline.With(target.Name)
	}
	tx.addEvent(vocab.EventVMMigrated, vm.Name, target.Name, message)
}

// recordHandOver records that the source of a migration has stopped the guest. The caller must store the
// modified vm.
func (tx *tx) recordHandOver(source *logv1.Node, vm *logv1.VM, pausedMs uint32) {
	migration := clone(vm.Migration)
	migration.State = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	migration.HandedOverAt = tx.meta.LoggedTime
	migration.PausedMs = pausedMs
	migration.Message = text.SwitchingTo.With(migration.From, migration.To)
	eventMessage := text.VMHandedOver.With()

	// The files no longer change, so the target of an offline move is told to copy them.
	if migration.Offline {
		migration.Message = text.CopyingDisks.With(migration.From, migration.To)
		eventMessage = migration.Message
	}

	vm.Migration = migration
	tx.addEvent(vocab.EventVMHandedOver, vm.Name, source.Name, eventMessage)
}

// observeStandby applies an observation from the host of the VM's standby placement. The caller must
// store the modified node.
func (tx *tx) observeStandby(node *logv1.Node, old *logv1.VM, observed *logv1.Observation) {
	vm := copyVM(old)
	migration := clone(vm.Migration)
	vm.Migration = migration

	if observed.Removed {
		// An acknowledgement of an older assignment does not show that the host has received this removal.
		if observed.AssignmentRevision < migration.AssignmentRevision {
			mark.Reach("migrations: a standby acknowledges an outdated removal")
			return
		}
		needsStandby := record.IsMigrating(vm) || tx.awaitsCleanup(vm)
		if !needsStandby {
			tx.releaseStandby(vm, node, text.HostDeletedIt.With())
		}
		return
	}

	tightenLease(migration.Other, migration.AssignmentRevision, observed)

	// A late report about an earlier migration must not advance this one.
	if record.IsMigrating(vm) && observed.Migration.GetId() == migration.Id {
		switch observed.Migration.Step {
		case logv1.MigrationStep_MIGRATION_STEP_FAILED:
			tx.abortMigration(vm, observed.Migration.Message)
		case logv1.MigrationStep_MIGRATION_STEP_LISTENING:
			tx.observeListeningTarget(node, vm)
		case logv1.MigrationStep_MIGRATION_STEP_LOADED:
			migration.Loaded = true
		}
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// observeListeningTarget applies a target's report that it is ready to receive the guest. vm and its
// migration must be copies. The caller must store the modified vm.
func (tx *tx) observeListeningTarget(target *logv1.Node, vm *logv1.VM) {
	migration := vm.Migration

	// A target that had loaded the guest and listens again has lost it, so a switch would resume nothing.
	if migration.Loaded {
		tx.abortMigration(vm, text.GuestGoneFromTarget.With(migration.To))
		return
	}

	// The source already has its task, and the target has only repeated its report.
	if migration.State != logv1.MigrationState_MIGRATION_STATE_PREPARING {
		return
	}

	// The guest must not leave before the target has all its writes. Listening lets followTarget give the
	// task below, once the copies are in sync.
	if !tx.copyView().HasCopiesOn(vm, target.Id) {
		migration.Listening = true
		migration.Message = text.CopiesCatchUp.With(migration.To)
		return
	}

	// The source gets a new assignment, which tells it to send the guest.
	migration.State = logv1.MigrationState_MIGRATION_STATE_SENDING
	migration.Message = text.TargetWaits.With(migration.To)
}

// switchOver gives the right to run to the target: see SwitchoverOp.
func (tx *tx) switchOver(op *logv1.SwitchoverOp) *logv1.Response {
	old := tx.VM(op.Name)
	if !tx.maySwitchOver(old, op) {
		return nil
	}

	// The migration should have been aborted with the epoch of one of its hosts.
	if tx.setAsideBy(task{kind: ReleaseTask, vm: old.Name}) != nil {
		return nil
	}

	from := tx.Node(old.Placement.NodeId)
	to := tx.Node(old.Migration.Other.NodeId)

	// The placements are exchanged, so the source becomes the standby and is told to remove the VM.
	vm := copyVM(old)
	migration := clone(old.Migration)
	source := vm.Placement
	vm.Placement = clone(migration.Other)
	vm.Placement.ArrivingBoot = vm.Status.GetBoot()
	migration.Other = source
	migration.State = logv1.MigrationState_MIGRATION_STATE_SWITCHED
	migration.Message = text.SourceCleansUp.With(from.Name)

	// The volumes change their host in the same entry.
	tx.switchVolumes(vm, to)
	tx.promoteVolumes(vm, to.Id)
	tx.orphanReplacedOn(vm, to.Id)

	vm.Migration = migration
	vm.HostLoss = nil
	if migration.Offline { // the guest boots on the target
		tx.withdrawKernel(vm)
	}
	vm.Status = tx.switchedStatus(vm, to)
	if migration.Offline {
		tx.interruptOneOff(vm, text.HasLeftToMove.With(from.Name))
	}
	tx.addEvent(vocab.EventVMSwitched, vm.Name, to.Name, text.VMSwitched.With(to.Name, from.Name))

	// The target has reserved what the VM needed when the move began. Since then, the source may have started
	// the newest spec, or the guest may have stopped.
	target := copyNode(tx.Node(to.Id))
	tx.followStartedSpec(target, vm)
	if migration.Offline && vm.Status.GetSpecGeneration() == vm.SpecGeneration {
		tx.shrinkPlacement(vm, target)
	}
	if vm.Deallocated {
		record.Deallocate(vm, target)
	}

	tx.putVMAndHost(vm, target)
	return vmResponse(vm)
}

// maySwitchOver reports whether the target of a VM's migration may get the right to run. vm may be nil.
func (tx *tx) maySwitchOver(vm *logv1.VM, op *logv1.SwitchoverOp) bool {
	migration := vm.GetMigration()
	source := tx.Node(vm.GetPlacement().GetNodeId())
	target := tx.Node(migration.GetOther().GetNodeId())

	// The source must have stopped permanently, or the VM would run twice. The target needs the guest and all its writes.
	isHandedOver := migration.GetId() == op.Id && migration.GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	isReady := isHandedOver && migration.GetLoaded() && tx.copyView().HasCopiesOn(vm, target.GetId())
	if !isReady {
		mark.ReachIf(!isHandedOver, "migrations: a switch is applied after its migration has ended or switched")
		return false
	}

	// The target may have become suspect while the op was queued. It would probably not receive the switch.
	if target.GetHost().GetSuspect() {
		return false
	}

	// The op is valid only in its proposer's term, and while both hosts are in the epochs in which they reported their steps.
	if op.Term != tx.term {
		return false
	}
	return isPlacedInActiveEpoch(source, vm.Placement, op.SourceEpoch) && isPlacedInActiveEpoch(target, migration.Other, op.TargetEpoch)
}

// isPlacedInActiveEpoch reports whether epoch is the current epoch of a host and of a placement on it, and is not fenced.
func isPlacedInActiveEpoch(node *logv1.Node, placed *logv1.Placement, epoch uint64) bool {
	if node.GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return false
	}
	return node.Host.Epoch == epoch && placed.Epoch == epoch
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
