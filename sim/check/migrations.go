package check

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// migrationsChecker checks live migrations:
//   - An instance never runs again after its handover.
//   - Its writes to disks with copies are synced by then. The guest doesn't reboot, so it relies on those that it has not flushed.
//   - The target resumes with the memory of the handover, and only after the state allows it to run.
//   - Under cloud-hypervisor, the source's process has ended by then, and each writable disk has copies.
//
// volumesChecker checks the disks.
type migrationsChecker struct {
	handed map[shim.Instance]bool
	// The other maps are by the incarnation on the target, whose index is the id of the migration.
	runner map[incarnation]string // the Nix runner at the handover
	memory map[incarnation]uint64 // the memory at the handover
	source map[incarnation]*world.Guest
}

func (ck *migrationsChecker) subscribe(w *env) {
	ck.handed = map[shim.Instance]bool{}
	ck.runner = map[incarnation]string{}
	ck.memory = map[incarnation]uint64{}
	ck.source = map[incarnation]*world.Guest{}
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestHandedOver) { ck.onHandover(w, e.Guest) })
	on(w, func(e world.GuestResumed) { ck.onResume(w, e.Guest) })
	on(w, func(e world.GuestTakenOver) { ck.onTakeover(w, e.Guest) })
	on(w, func(e world.DaemonStopping) { ck.onDaemonCrash(w, e.Machine) })
}

// MigrationProbes are the migration steps and crashes that a soak of migrations must reach.
// MigrationEndedWhileHandedOver and TargetDiedWhileHandedOver are also counted, but are too rare to
// require.
var MigrationProbes = []string{
	"MigrationBegun", "MigrationSending", "MigrationHandedOver", "MigrationSwitched", "MigrationDone", "MigrationFailed",
	"MirrorReady", "MigratedWithDisks", "NixMigrated", "CloudHypervisorMigrated",
	"VolumeMirrored", "MigratedWithVolume", "OldCopyRemoved",
	"OfflineMigrationBegun", "OfflineMigrationDone", "DisksCopied", "VolumeCopied", "MigrationEndedWhilePreparing",
	"MigrationEndedWhileSending", "SourceDiedWhilePreparing", "SourceDiedWhileSending", "SourceDiedWhileHandedOver",
	"SourceDiedWhileSwitched", "TargetDiedWhilePreparing", "TargetDiedWhileSending", "TargetDiedWhileSwitched",
	"LeaderDiedWhilePreparing", "LeaderDiedWhileSending", "LeaderDiedWhileHandedOver", "LeaderDiedWhileSwitched",
}

// StepNames are the states of a live migration, as MigrationProbes have them.
var StepNames = map[logv1.MigrationState]string{
	logv1.MigrationState_MIGRATION_STATE_PREPARING:   "Preparing",
	logv1.MigrationState_MIGRATION_STATE_SENDING:     "Sending",
	logv1.MigrationState_MIGRATION_STATE_HANDED_OVER: "HandedOver",
	logv1.MigrationState_MIGRATION_STATE_SWITCHED:    "Switched",
	logv1.MigrationState_MIGRATION_STATE_DONE:        "Done",
	logv1.MigrationState_MIGRATION_STATE_FAILED:      "Failed",
}

// countTransition counts a change of a migration's state, for MigrationProbes.
func (ck *migrationsChecker) countTransition(w *env, change newest.VMChange) {
	old := change.Old.GetMigration()
	now := change.New.GetMigration()
	switch {
	case now == nil:
	case now.Offline:
		if now.State != old.GetState() && now.State == logv1.MigrationState_MIGRATION_STATE_DONE {
			w.CountEvent("OfflineMigrationDone")
		}
	case now.Id != old.GetId():
		w.CountEvent("MigrationBegun")
	case now.State == old.State:
	case now.State == logv1.MigrationState_MIGRATION_STATE_CANCELLING:
		w.CountEvent("MigrationEndedWhile" + StepNames[old.State])
	default:
		w.CountEvent("Migration" + StepNames[now.State])
	}
}

// onDaemonCrash counts the crash of a migration's source, target or leader, for MigrationProbes.
func (ck *migrationsChecker) onDaemonCrash(w *env, machine *world.Machine) {
	isLeader := w.Leader() == machine
	for _, vm := range w.Newest.VMs { // any order: numbers
		other := vm.GetMigration().GetOther()
		step := StepNames[vm.GetMigration().GetState()]
		if other == nil || step == "" || vm.Placement == nil {
			continue
		}

		source := vm.Placement.NodeId
		target := other.NodeId
		if vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED {
			source, target = target, source
		}

		// The handover happens on the host before the state shows it.
		isSending := vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_SENDING
		if from := w.ByID(source); from != nil && isSending {
			if dir, ok := from.Dirs.Get(vm.Uid); ok && dir.HandedOver == vm.Migration.Id {
				step = StepNames[logv1.MigrationState_MIGRATION_STATE_HANDED_OVER]
			}
		}

		if machine.ID == source {
			w.CountEvent("SourceDiedWhile" + step)
		}
		if machine.ID == target {
			w.CountEvent("TargetDiedWhile" + step)
		}
		if isLeader {
			w.CountEvent("LeaderDiedWhile" + step)
		}
	}
}

// onEntry checks that each halted or incoming guest of a migration still has a reservation.
func (ck *migrationsChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVMs {
		ck.countTransition(w, change)
		ck.checkTarget(w, latest, change.New)
		if change.Old.GetMigration().GetOther() == nil {
			continue
		}

		w.checks["migrations"]++
		w.EachGuest(func(guest *world.Guest) {
			isHaltedOrIncoming := guest.Instance.UID == change.Old.Uid && !guest.MayRunCode()
			if !isHaltedOrIncoming || ck.hasReservation(guest, change.New) {
				return
			}

			switch {
			case w.isSuspendedForGood(guest):
				w.Excuse(exemption.FencedGuest)
			case w.clients.RemovedAsLost[guest.Machine.ID] && w.clients.WronglyOff[guest.Machine.ID]:
				w.Excuse(exemption.WronglyConfirmedOff)
			default:
				w.FailRun("what is left of a VM is held", "index %d: %s is alive on %s, and nothing of %s is held there",
					latest.Index, guest.Instance, guest.Machine.Name, change.Name)
			}
		})
	}
}

func (ck *migrationsChecker) hasReservation(g *world.Guest, vm *logv1.VM) bool {
	for _, p := range bothPlacements(vm) {
		if p != nil && vm.Uid == g.Instance.UID && isInstanceOf(g.Instance, p) {
			return true
		}
	}
	return false
}

func (ck *migrationsChecker) onHandover(w *env, g *world.Guest) {
	for _, mount := range g.Mounts {
		file := g.Machine.Volumes[mount.Volume.Uid]
		if file == nil || file.Blocks == nil {
			continue
		}
		if session := file.Blocks.Session; session != nil && !session.HasAcknowledgedAll() {
			w.FailRun("a guest is handed over with all its writes", "%s: VM %s has unsynced writes to %s", g.Machine.Name, g.Instance, file.Name)
		}
	}

	target := incarnation{g.Instance.UID, g.Dir.HandedOver}
	ck.handed[g.Instance] = true
	ck.memory[target] = g.Memory
	ck.runner[target] = g.Runner
	ck.source[target] = g
}

func (ck *migrationsChecker) onResume(w *env, g *world.Guest) {
	w.checks["migrations"]++
	if ck.handed[g.Instance] || g.Dir.HandedOver != 0 {
		w.FailRun("a guest never continues after its hand-over", "%s: %s runs again", g.Machine.Name, g.Instance)
	}
}

func (ck *migrationsChecker) onTakeover(w *env, guest *world.Guest) {
	w.checks["migrations"]++
	w.CountEvent("TakenOver")

	target := incarnation{guest.Instance.UID, guest.Instance.Index}
	if memory, ok := ck.memory[target]; !ok || memory != guest.Memory {
		w.FailRun("a guest continues with its memory", "%s: %s has memory %d, and what was handed over had %d (%t)",
			guest.Machine.Name, guest.Instance, guest.Memory, memory, ok)
	}
	if runner := ck.runner[target]; runner != guest.Runner {
		w.FailRun("a guest continues with what was built for it", "%s: %s has %q, and was handed over with %q",
			guest.Machine.Name, guest.Instance, guest.Runner, runner)
	}

	if source := ck.source[target]; source != nil && source.RunsUnderCloudHypervisor() {
		ck.checkCloudHypervisor(w, source, guest)
	}

	if guest.Runner != "" {
		w.CountEvent("NixMigrated")
		w.checkRoots(guest.Machine)
	}
}

// checkCloudHypervisor checks a takeover under a hypervisor that copies no disks, and whose source could resume.
func (ck *migrationsChecker) checkCloudHypervisor(w *env, source, target *world.Guest) {
	w.CountEvent("CloudHypervisorMigrated")
	if source.Dir.Guest == source {
		w.FailRun("the source of a move under cloud-hypervisor ends first", "%s: %s is taken over, and %s still has its process",
			target.Machine.Name, target.Instance, source.Machine.Name)
	}
	if len(target.WritableVolumes()) > 0 {
		w.FailRun("a guest continues with its disks", "%s: %s is taken over with a disk that has no copies", target.Machine.Name, target.Instance)
	}
}

// onGuestStart checks that only the permitted instance runs.
func (ck *migrationsChecker) onGuestStart(w *env, guest *world.Guest) {
	isStartedHere := guest.Memory != 0 && guest.Incoming == 0 && !guest.MigratedIn
	if isStartedHere && ck.handed[guest.Instance] {
		w.FailRun("a guest never continues after its hand-over", "%s: %s is started", guest.Machine.Name, guest.Instance)
	}
	if w.Newest.VMs == nil {
		return
	}

	vm := w.Newest.VMByUID(guest.Instance.UID)
	migration := vm.GetMigration()
	isHandedOver := migration.GetState() != 0 && migration.HandedOverAt != 0
	if !isHandedOver || migration.Other == nil || vm.Placement == nil {
		return
	}

	// A stopped VM without a host gets both ends of its move in one entry, so the index alone doesn't tell them apart.
	isOfOtherEnd := guest.Instance.Index == migration.Other.Incarnation.GetIndex() && guest.Machine.ID == migration.Other.NodeId
	if isOfOtherEnd {
		w.FailRun("who has no right to run does not", "%s: %s runs, and the right to run is %s's",
			guest.Machine.Name, guest.Instance, vm.Placement.Node)
	}
}

// checkTarget checks that a live migration keeps the guest's CPU, and that one of an image begins only between equal
// versions of QEMU.
func (ck *migrationsChecker) checkTarget(w *env, latest *newest.State, vm *logv1.VM) {
	migration := vm.GetMigration()
	beginsLive := migration.GetId() == latest.Index && !migration.Offline
	if !beginsLive {
		return
	}
	ck.checkCPUs(w, latest, vm)
	if vm.Spec.GetBoot() == nil {
		return
	}

	version := func(placement *logv1.Placement) string {
		return latest.Nodes[placement.NodeId].Host.Facts.Hypervisors[0].Version
	}
	from := version(vm.Placement)
	to := version(migration.Other)
	if from != to {
		w.FailRun("a VM is placed where it may be", "index %d: %s moves live from QEMU %s to QEMU %s", latest.Index, vm.Name, from, to)
	}
}

// checkCPUs checks the CPUs of the hosts of a live migration that has just begun.
func (ck *migrationsChecker) checkCPUs(w *env, latest *newest.State, vm *logv1.VM) {
	source := latest.Nodes[vm.Placement.NodeId]
	target := latest.Nodes[vm.Migration.Other.NodeId]
	from := source.Host.Facts.GetCpu()
	to := target.Host.Facts.GetCpu()
	if from.GetId() == to.GetId() || !source.Host.Facts.GetKvm().GetUsable() {
		return
	}

	w.CountEvent("MigrationToOtherCPU")
	if vm.Spec.CpuModel == "" || !fit.HasCPU(target, vm.Spec) || from.GetVendor() != to.GetVendor() {
		w.FailRun("a VM is placed where it may be", "index %d: %s with the CPU model %q moves live from the CPU %v to %v",
			latest.Index, vm.Name, vm.Spec.CpuModel, from, to)
	}
}
