package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/hypervisor"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A live migration moves a running guest, and with it the right to run.
//
//	source                      state            target
//	runs                        PREPARING        reserved; builds, listens
//	runs, is sent               SENDING          is loaded, paused
//	stopped, for good           HANDED_OVER      loaded, paused
//	──────────────────────────── Switch ───────────────────────────
//	is removed                  SWITCHED         runs
//
// While it lasts the VM has two placements: Placement has the right to run, and
// Migration.other has not. Switch exchanges them, and nothing else does. Each is
// held, and released, like any placement: by its host's acknowledged removal, or
// by its epoch's fence.
//
// Before the hand-over whatever goes wrong, or is asked for, ends the move and lets
// the source run on. After it the source never goes on: what goes wrong then ends
// with a VM that is started anew where it was. Whoever is to be told again what it
// may do is told by the state: no host decides by itself that a move has ended.
//
// An offline move is the one that drains make: the VM is stopped, leaves, and is
// placed again, where it was asked for if that is possible by then.
// migrate_disks.go describes the offline move of a VM with data.

const (
	defaultMigrationMs = 600_000
	minMigrationMs     = 1000
	maxMigrationMs     = 86_400_000
)

// moving says that a live move is under way that may still end with the VM where
// it was.
func moving(vm *logv1.VM) bool {
	m := vm.GetMigration()
	switch m.GetState() {
	case logv1.MigrationState_MIGRATION_STATE_PREPARING, logv1.MigrationState_MIGRATION_STATE_SENDING, logv1.MigrationState_MIGRATION_STATE_HANDED_OVER:
		return true
	}
	return false
}

// leavesOffline says that an offline move is under way.
func leavesOffline(vm *logv1.VM) bool {
	return vm.GetMigration().GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING
}

// at is what a VM has on a host: the placement with the right to run, or the other.
func at(vm *logv1.VM, node uint64) *logv1.Placement {
	if p := vm.GetPlacement(); p != nil && p.NodeId == node {
		return p
	}
	if p := vm.GetMigration().GetOther(); p != nil && p.NodeId == node {
		return p
	}
	return nil
}

// other says that what a VM has on a host has no right to run.
func other(vm *logv1.VM, node uint64) bool {
	p := vm.GetMigration().GetOther()
	return p != nil && p.NodeId == node
}

// Migrating calls f for every VM that has a migration under way, by ascending name.
func (s *State) Migrating(f func(*logv1.VM) bool) {
	s.idx.MigratingVMs.Scan(func(name string, _ struct{}) bool { return f(s.VM(name)) })
}

// tell has a host hear of a change to its assignments. Own is the caller's own copy
// of a node, which is not stored here; nil for none.
func (s *State) tell(e *entry, node uint64, own *logv1.Node) {
	if own.GetId() == node && own != nil {
		own.Host.Revision = e.index
		return
	}
	if n := s.Node(node); n.GetHost() != nil {
		n = copyNode(n)
		n.Host.Revision = e.index
		s.put(nodeKey(n.Id), n)
	}
}

// migrate begins a move.
func (s *State) migrate(e *entry, op *logv1.MigrateVMOp) *logv1.Response {
	vm := s.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	if op.TimeoutMs != 0 && (op.TimeoutMs < minMigrationMs || op.TimeoutMs > maxMigrationMs) {
		return &logv1.Response{Error: invalid("timeout_ms", text.MoveTimeOutOfRange, op.TimeoutMs, minMigrationMs, maxMigrationMs)}
	}
	var to *logv1.Node
	if op.To != "" {
		switch to = s.NodeByName(op.To); {
		case to == nil:
			return noNode(op.To)
		case to.Host == nil:
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.TargetNotHost, op.To)
		case to.Id == vm.GetPlacement().GetNodeId():
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.AlreadyThere, op.Name, op.To)
		}
	}
	why, advice := s.stuck(vm)
	if why == "" && !op.Offline {
		why, advice = s.immovable(vm)
	} else if why == "" {
		why, advice = s.bound(vm)
	}
	if why != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CannotMove, op.Name, map[bool]string{false: " live"}[op.Offline], why, advice)
	}
	if op.Offline && copiesDisks(vm) {
		return s.migrateWithDisks(e, vm, to, op)
	}
	if op.Offline {
		return s.migrateOffline(e, vm, to, op.ValidateOnly)
	}
	r := s.room(vm.Placement.NodeId)
	h, ok := s.liveTarget(r, vm, to)
	if !ok {
		return s.nowhere(vm, to, r, s.liveNeed(vm), true)
	}
	vm = s.begin(e, vm, s.Node(h.ID), op)
	return vmResponse(vm)
}

// stuck says why a VM cannot be moved at all as things stand, and what to do.
func (s *State) stuck(vm *logv1.VM) (why, advice string) {
	p := vm.Placement
	switch {
	case vm.Deleting:
		return text.IsBeingDeleted.With(), ""
	case vm.Restore != nil:
		return text.IsStartingFromSnapshot.With(vm.Restore.Name), text.WaitUntilRunning.With()
	case len(s.orders(vm)) > 0:
		return text.IsBeingSnapshotted.With(), text.WaitForSnapshot.With(vm.Name)
	case moving(vm), vm.GetMigration().GetOther() != nil, leavesOffline(vm):
		return text.IsBeingMoved.With(s.movingText(vm)), text.WatchOrCancelMove.With(vm.Name)
	case p == nil && vm.Run:
		return text.HasNoHost.With(), text.SeeExplain.With(vm.Name)
	case p == nil, !vm.Run:
		return text.IsStopped.With(), text.StartFirst.With(vm.Name)
	case p.Leaving:
		return text.IsLeavingHost.With(p.Node, whyLeft(vm)), ""
	case p.Held:
		return text.IsHeldStopped.With(p.Node), text.RestoreNodeFirst.With(p.Node)
	case s.Unsettled(vm):
		return text.NotSettled.With(), text.WaitUntilSettled.With()
	case silent(s.Node(p.NodeId)):
		return text.HostSilent.With(p.Node, silentSince(s.Node(p.NodeId))), text.WaitForHost.With()
	}
	return "", ""
}

// bound returns why a VM cannot be stopped on its host and started on another, and how to
// take its data there.
func (s *State) bound(vm *logv1.VM) (why, advice string) {
	if !staysWithData(vm) {
		return "", ""
	}
	if copiesDisks(vm) {
		return whyDisksStay(vm)
	}
	why = text.DisksOnHost.With(vm.Placement.Node)
	if hinders, _ := s.immovable(vm); hinders == "" {
		return why, text.MoveLiveWithDisks.With(vm.Name)
	}
	return why, offline(vm)
}

// staysWithData reports whether a VM has disks that it would lack on another host.
func staysWithData(vm *logv1.VM) bool { return waitsForHost(vm) && holdsData(vm) }

// offline returns how a VM gets to another host that cannot move live.
func offline(vm *logv1.VM) string {
	switch why, _ := whyDisksStay(vm); {
	case !staysWithData(vm), copiesDisks(vm) && why == "":
		return text.MoveOffline.With(vm.Name)
	case vm.Spec.GetImage() != nil:
		return text.CopyByBackup.With(vm.Name)
	}
	return text.CreateElsewhereAndCopy.With()
}

// immovable says why a VM cannot go live, beside where to.
func (s *State) immovable(vm *logv1.VM) (why, advice string) {
	offline := offline(vm)
	p, st := vm.Placement, vm.GetStatus()
	kind := hypervisor.Get(runsBy(vm))
	why, advice = nixStays(vm)
	switch {
	case kind == nil:
		return text.HypervisorUnknown.With(), offline
	case kind.Why(logv1.Capability_CAPABILITY_MIGRATE) != "":
		return kind.Why(logv1.Capability_CAPABILITY_MIGRATE), offline
	case why != "":
		return why, cmp.Or(advice, offline)
	case !s.hostMigrates(s.Node(p.NodeId), vm):
		return text.HostHypervisorCannot.With(kind.Name, p.Node), offline
	case len(vm.Spec.GetDevices())+len(p.Devices) > 0:
		return text.DevicesStay.With(p.Node), offline
	case len(vm.Spec.Shares) > 0:
		return text.SharesStay.With(p.Node), offline
	case vm.Paused:
		return text.IsPaused.With(), text.ResumeFirst.With(vm.Name)
	case st.GetPhase() != logv1.Phase_PHASE_RUNNING:
		return text.IsNotRunning.With(phaseText(st.GetPhase())), text.WaitOr.With(offline)
	case st.SpecGeneration != vm.SpecGeneration && s.sized(vm) == nil:
		return text.RunsOlderSpec.With(), text.RestartFirst.With(vm.Name)
	}
	return s.volumesStay(vm)
}

// fact is a host's own word about one kind of hypervisor.
func fact(n *logv1.Node, kind logv1.Hypervisor) *logv1.HypervisorFact {
	for _, f := range n.GetHost().GetFacts().GetHypervisors() {
		if f.Hypervisor == kind {
			return f
		}
	}
	return nil
}

func (s *State) hostMigrates(n *logv1.Node, vm *logv1.VM) bool {
	f := fact(n, runsBy(vm))
	if f == nil {
		return vmspec.NixBuilt(vm.Spec) // it brings its own
	}
	return doneBy(f).Has(hypervisor.Of(logv1.Capability_CAPABILITY_MIGRATE))
}

// liveNeed is what a VM that goes live asks of its target: all that it has now, and
// the same hypervisor, which takes it.
func (s *State) liveNeed(vm *logv1.VM) schedule.Need {
	n, p := s.need(vm.Spec), vm.Placement
	n.MilliCPU, n.MemoryMiB, n.DiskMiB = uint64(p.Vcpus)*1000, p.MemoryMib, p.DiskMib+s.volumesSize(vm)
	if k := hypervisor.Get(runsBy(vm)); k != nil {
		n.Accept = []schedule.Choice{choice(k)}
	}
	const migrates = logv1.Capability_CAPABILITY_MIGRATE
	n.Wants = append(n.Wants, schedule.Want{Bit: uint64(hypervisor.Of(migrates)), Name: hypervisor.Name(migrates)})
	return n
}

// unlike says why a guest of one host would not go on on another: "" when nothing
// that is known of them says so. What Nix built has its hypervisor with it: the same
// path in the store is the same build on both, whatever else the hosts have.
func unlike(vm *logv1.VM, from, to *logv1.Node) string {
	a, b := fact(from, vm.Placement.Hypervisor), fact(to, vm.Placement.Hypervisor)
	name := hypervisor.NameOf(vm.Placement.Hypervisor)
	ka, kb := from.GetHost().GetFacts().GetKvm(), to.GetHost().GetFacts().GetKvm()
	brings := vmspec.NixBuilt(vm.Spec)
	switch {
	case (a == nil || b == nil) && !brings:
		return ""
	case !brings && a.Version != b.Version:
		return text.VersionsDiffer.With(name, b.Version, from.Name, a.Version)
	case !brings && a.Kvm != b.Kvm, ka != nil && kb != nil && ka.Usable != kb.Usable:
		return text.KVMDiffers.With(from.Name)
	}
	return ""
}

// unfit says why a VM would not go on on another host, but for the room: "" when
// nothing is known of that.
func (s *State) unfit(vm *logv1.VM, from, to *logv1.Node) string {
	return cmp.Or(unlike(vm, from, to), s.hasSome(vm, to), samePorts(vm, from, to))
}

// samePorts says that a VM's ports lead to it on its host for as long as it runs there,
// and so cannot lead to it on another node of that machine, which it would need before.
func samePorts(vm *logv1.VM, from, to *logv1.Node) string {
	space, ports := from.GetHost().GetFacts().GetPortSpace(), vm.Placement.Ports
	if len(ports) == 0 || space == "" || space != to.GetHost().GetFacts().GetPortSpace() {
		return ""
	}
	return text.PortStillForwarded.With(from.Name, schedulePort(ports[0]).String())
}

// liveTarget chooses where a VM can go live, and claims the room there; to is the
// only host that will do, or nil. A host that has what Nix built comes first.
func (s *State) liveTarget(r *room, vm *logv1.VM, to *logv1.Node) (*schedule.Host, bool) {
	from, need := s.Node(vm.Placement.NodeId), s.liveNeed(vm)
	fits := func(h *schedule.Host) bool {
		return h.ID != from.Id && (to == nil || h.ID == to.Id) && s.unfit(vm, from, s.Node(h.ID)) == ""
	}
	if holds := vm.GetRunner().GetNodes(); len(holds) > 1 {
		if h, ok := r.claimOf(vm, need, func(h *schedule.Host) bool { return slices.Contains(holds, h.ID) && fits(h) }); ok {
			return h, true
		}
	}
	return r.claimOf(vm, need, fits)
}

// nowhere refuses a move, live or with a stop, for want of a host.
func (s *State) nowhere(vm *logv1.VM, to *logv1.Node, r *room, need schedule.Need, live bool) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	from := s.Node(vm.Placement.NodeId)
	advice := text.FreeResources.With(vm.Name)
	var unfit func(*logv1.Node) string
	if live {
		advice += "; " + offline(vm)
		unfit = func(n *logv1.Node) string { return s.unfit(vm, from, n) }
	}
	if to == nil {
		return refuse(code, text.NoHostForMove, vm.Name, r.whyNot([]uint64{from.Id}, need, unfit), advice)
	}
	h := scheduleHost(to, s.overcommit())
	s.lookAt(h, need, vm.Uid)
	why := hinders(h, need, to, unfit)
	if len(why) == 0 { // what is on its way there needs the room
		why = append(why, text.RoomReserved.With())
	}
	return refuse(code, text.HostUnfitForMove, to.Name, vm.Name, strings.Join(why, ", "), advice)
}

// hinders is what a host lacks, and what else unfits it; nil: nothing does.
func hinders(h *schedule.Host, need schedule.Need, n *logv1.Node, unfit func(*logv1.Node) string) (why []string) {
	for _, o := range schedule.Obstacles(nil, h, need) {
		why = append(why, o.Text())
	}
	if unfit != nil {
		if text := unfit(n); text != "" {
			why = append(why, text)
		}
	}
	return why
}

// begin gives a VM a second placement, on the target of its live move, and returns
// it as it is then. What it may not, validating, is stored nowhere.
func (s *State) begin(e *entry, old *logv1.VM, to *logv1.Node, op *logv1.MigrateVMOp) *logv1.VM {
	vm, target := copyVM(old), copyNode(to)
	p := vm.Placement
	o := &logv1.Placement{
		NodeId: to.Id, Node: to.Name, Epoch: to.Host.Epoch,
		Incarnation: &logv1.Incarnation{Generation: s.meta.Generation, Index: e.index},
		Hypervisor:  p.Hypervisor, Vcpus: p.Vcpus, MemoryMib: p.MemoryMib, DiskMib: p.DiskMib, Ports: slices.Clone(p.Ports), Starts: p.Starts,
	}
	s.target(vm, o, target)
	vm.Migration = &logv1.Migration{
		Id: e.index, State: logv1.MigrationState_MIGRATION_STATE_PREPARING, Other: o, From: p.Node, To: to.Name,
		Attempt: vm.GetStatus().GetAttempt(), Principal: e.cmd.GetPrincipal(), StartTime: e.time(),
		Deadline: s.meta.LoggedTime + uint64(cmp.Or(op.TimeoutMs, defaultMigrationMs))*1e6, AssignmentRevision: e.index,
		Message: text.TargetPrepares.With(to.Name), Offline: op.Offline,
	}
	o.HasDisks = op.Offline // a start that fails there must not delete them
	if op.ValidateOnly {
		return vm
	}
	s.hold(target, o, +1)
	s.sendVolumes(e, vm, target)
	target.Host.Revision = e.index
	s.put(nodeKey(to.Id), target)
	s.assign(e, vm, copyNode(s.Node(p.NodeId)))
	what := text.VMMigratingLive.With(to.Name)
	if op.Offline {
		what = text.VMMigratingDisks.With(to.Name)
	}
	s.event(e, "VMMigrating", vm.Name, p.Node, what)
	return vm
}

// migrateOffline has a VM leave its host, for another one.
func (s *State) migrateOffline(e *entry, vm *logv1.VM, to *logv1.Node, validateOnly bool) *logv1.Response {
	r := s.room(vm.Placement.NodeId)
	need := s.needOf(vm)
	h, ok := r.claimOf(vm, need, func(h *schedule.Host) bool { return to == nil || h.ID == to.Id })
	if !ok {
		return s.nowhere(vm, to, r, need, false)
	}
	vm = copyVM(vm)
	vm.Placement.Leaving = true
	vm.Migration = &logv1.Migration{
		Id: e.index, State: logv1.MigrationState_MIGRATION_STATE_LEAVING, Offline: true, From: vm.Placement.Node,
		Wanted: to.GetId(), Principal: e.cmd.GetPrincipal(), StartTime: e.time(), Message: text.StoppingOn.With(vm.Placement.Node),
	}
	if validateOnly {
		vm.Migration.To = s.Node(h.ID).Name
		return vmResponse(vm)
	}
	s.assign(e, vm, copyNode(s.Node(vm.Placement.NodeId)))
	s.event(e, "VMMigrating", vm.Name, vm.Placement.Node, text.VMMigratingOffline.With())
	return vmResponse(vm)
}

// cancelMigration ends a move, because somebody says so or because its time is over.
func (s *State) cancelMigration(e *entry, op *logv1.CancelMigrationOp) *logv1.Response {
	vm := s.VM(op.Name)
	if vm == nil {
		return noVM(op.Name)
	}
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	m := vm.Migration
	switch {
	case op.Id != 0 && m.GetId() != op.Id:
		return refuse(code, text.MoveEnded, op.Name)
	case leavesOffline(vm):
		return refuse(code, text.MoveTooLateOffline, op.Name, m.From)
	case !moving(vm):
		return refuse(code, text.NotMoving, op.Name)
	case op.Expired:
		if s.meta.LoggedTime < m.Deadline {
			return nil
		}
		vm = copyVM(vm)
		s.abandon(e, vm, nil, text.MoveTimedOut.With())
	case m.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && !m.Offline:
		return refuse(code, text.MoveTooLate, op.Name, m.From, m.To)
	default:
		vm = copyVM(vm)
		s.abandon(e, vm, nil, text.CancelledByUser.With())
	}
	s.put(vmKey(vm.Name), vm)
	return vmResponse(vm)
}

// abandon ends a live move that has not switched, of the caller's own copy of a VM,
// which is not stored here: the target is to remove what it has, and the source
// goes on, or is started anew. Own is as of tell.
func (s *State) abandon(e *entry, vm *logv1.VM, own *logv1.Node, why string) {
	if StoppedForMove(vm) && vm.Placement != nil {
		vm.Placement.Starts++ // whatever its restart policy is
	}
	m := clone(vm.Migration)
	m.State, m.Message = logv1.MigrationState_MIGRATION_STATE_CANCELLING, why
	m.AssignmentRevision = e.index
	vm.Migration = m
	s.abandonVolumes(e, vm)
	s.event(e, "VMNotMigrated", vm.Name, m.From, text.VMNotMigrated.With(m.To, why))
	s.tell(e, m.Other.NodeId, own)
	if vm.Placement != nil {
		vm.AssignmentRevision = e.index
		s.tell(e, vm.Placement.NodeId, own)
	}
}

// releaseOther ends what a VM, the caller's own copy, has where it has no right to
// run. The VM is stored; the node is the caller's own copy, and is not.
func (s *State) releaseOther(e *entry, vm *logv1.VM, node *logv1.Node, why string) {
	m := clone(vm.Migration)
	s.hold(node, m.Other, -1)
	m.Other, m.EndTime = nil, e.time()
	if m.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED {
		m.State, m.Message = logv1.MigrationState_MIGRATION_STATE_DONE, ""
		if node.Drain != nil {
			node.Drain = clone(node.Drain)
			node.Drain.Moved++
		}
	} else {
		m.State = logv1.MigrationState_MIGRATION_STATE_FAILED
	}
	vm.Migration = m
	s.event(e, "VMReleased", vm.Name, node.Name, why)
	s.freed()
	if vm.Deleting && vm.Placement == nil {
		s.drop(e, vm)
		node.Host.PrepareRevision = s.Node(node.Id).GetHost().GetPrepareRevision() // it may have held ready what was to run there
		return
	}
	s.put(vmKey(vm.Name), vm)
}

// observeMove takes what the host that has the right to run says of a live move;
// the VM and the node are the caller's own copies.
func (s *State) observeMove(e *entry, n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	r, m := o.Migration, vm.Migration
	if m.GetState() == logv1.MigrationState_MIGRATION_STATE_SWITCHED && m.DowntimeMs == 0 && o.Phase == logv1.Phase_PHASE_RUNNING {
		m = clone(m)
		m.DowntimeMs = uint32(max((s.meta.LoggedTime-m.HandedOverAt)/1e6, 1))
		vm.Migration = m
		s.event(e, "VMMigrated", vm.Name, n.Name, text.VMMigrated.With(n.Name, m.DowntimeMs))
		return
	}
	if r == nil || !moving(vm) || r.Id != m.Id {
		return
	}
	switch r.Step {
	case logv1.MigrationStep_MIGRATION_STEP_FAILED:
		if m.State != logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
			s.abandon(e, vm, n, r.Message)
		}
	case logv1.MigrationStep_MIGRATION_STEP_SENDING:
		if m.State == logv1.MigrationState_MIGRATION_STATE_SENDING {
			m = clone(m)
			m.Progress, m.Message = r.Progress, text.CopyingMemory.With()
			vm.Migration = m
		}
	case logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER:
		if m.State != logv1.MigrationState_MIGRATION_STATE_HANDED_OVER {
			m = clone(m)
			m.State, m.HandedOverAt, m.Message = logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, s.meta.LoggedTime, text.SwitchingTo.With(m.From, m.To)
			if m.Offline {
				m.Message, m.AssignmentRevision = text.CopyingDisks.With(m.From, m.To), e.index
				s.tell(e, m.Other.NodeId, n)
			}
			vm.Migration = m
			s.event(e, "VMHandedOver", vm.Name, n.Name, text.VMHandedOver.With())
		}
	}
}

// observeOther takes what a host says of a VM that has no right to run there; the
// node is the caller's own copy.
func (s *State) observeOther(e *entry, n *logv1.Node, old *logv1.VM, o *logv1.Observation) {
	vm := copyVM(old)
	m := clone(vm.Migration)
	vm.Migration = m
	if o.Removed {
		if o.AssignmentRevision >= m.AssignmentRevision && !moving(vm) {
			s.releaseOther(e, vm, n, text.HostDeletedIt.With())
		}
		return
	}
	tighten(m.Other, m.AssignmentRevision, o)
	if r := o.Migration; moving(vm) && r.GetId() == m.Id {
		switch r.Step {
		case logv1.MigrationStep_MIGRATION_STEP_FAILED:
			s.abandon(e, vm, n, r.Message)
		case logv1.MigrationStep_MIGRATION_STEP_LISTENING:
			if m.Loaded {
				s.abandon(e, vm, n, text.GuestGoneFromTarget.With(m.To))
			} else if m.State == logv1.MigrationState_MIGRATION_STATE_PREPARING {
				m.State, m.Message = logv1.MigrationState_MIGRATION_STATE_SENDING, text.TargetWaits.With(m.To)
				vm.AssignmentRevision = e.index
				s.tell(e, vm.Placement.NodeId, n)
			}
		case logv1.MigrationStep_MIGRATION_STEP_LOADED:
			m.Loaded = true
		}
	}
	s.put(vmKey(vm.Name), vm)
}

// switchOver gives the right to run to the target: see SwitchOp.
func (s *State) switchOver(e *entry, op *logv1.SwitchOp) *logv1.Response {
	old := s.VM(op.Name)
	m := old.GetMigration()
	from, to := s.Node(old.GetPlacement().GetNodeId()), s.Node(m.GetOther().GetNodeId())
	ready := m.GetId() == op.Id && m.GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && m.GetLoaded()
	if !ready || op.Term != e.term {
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
	vm.Placement, m.Other = m.Other, vm.Placement
	m.State, m.AssignmentRevision, m.Message = logv1.MigrationState_MIGRATION_STATE_SWITCHED, e.index, text.SourceCleansUp.With(from.Name)
	s.switchVolumes(e, vm, to)
	moveDisks(vm, from)
	vm.Migration, vm.HostLoss = m, nil
	st := clone(vm.Status)
	st.Phase, st.Reason, st.Message, st.ChangeTime = logv1.Phase_PHASE_STARTING, "Switched", text.ResumesOn.With(to.Name), e.time()
	st.Attempt, st.Sequence = 1, 0
	vm.Status = st
	s.event(e, "VMSwitched", vm.Name, to.Name, text.VMSwitched.With(to.Name, from.Name))
	s.tell(e, from.Id, nil)
	s.prepare(e, vm) // where it runs it is not held ready besides
	s.assign(e, vm, copyNode(s.Node(to.Id)))
	s.redrain() // it may have come to a host that is drained
	return vmResponse(vm)
}

// movingText is how far a move is, in words.
func (s *State) movingText(vm *logv1.VM) string {
	m := vm.Migration
	if m.GetOffline() {
		return text.OfflineFrom.With(m.From)
	}
	return text.LiveFromTo.With(m.GetFrom(), m.GetTo())
}

// busyMoving refuses what a live move does not go together with.
func (s *State) busyMoving(vm *logv1.VM, what string) *logv1.Response {
	if !moving(vm) {
		return nil
	}
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.BusyMoving, vm.Name, s.movingText(vm), what)
}
