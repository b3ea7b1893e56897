package check

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// migrationsChecker checks live migrations:
//   - An instance never runs again after its handover.
//   - The target resumes with the memory of the handover, and only after the state allows it to run.
//
// volumesChecker checks the disks.
type migrationsChecker struct {
	handed map[shim.Instance]bool
	// The other maps are by the incarnation on the target, whose index is the id of the migration.
	runner map[incarnation]string // the Nix runner at the handover
	memory map[incarnation]uint64 // the memory at the handover
}

func (ck *migrationsChecker) subscribe(w *env) {
	ck.handed = map[shim.Instance]bool{}
	ck.runner = map[incarnation]string{}
	ck.memory = map[incarnation]uint64{}
	w.onEntry(ck.onEntry)
	on(w, func(e world.GuestStarted) { ck.onGuestStart(w, e.Guest) })
	on(w, func(e world.GuestHandedOver) { ck.onHandover(e.Guest) })
	on(w, func(e world.GuestResumed) { ck.onResume(w, e.Guest) })
	on(w, func(e world.GuestTakenOver) { ck.onTakeover(w, e.Guest) })
	on(w, func(e world.DaemonStopping) { ck.onDaemonCrash(w, e.Machine) })
}

// MigrationProbes are the migration steps and crashes that a soak of migrations must reach.
// MigrationEndedWhileHandedOver and TargetDiedWhileHandedOver are also counted, but are too rare to
// require.
var MigrationProbes = []string{
	"MigrationBegun", "MigrationSending", "MigrationHandedOver", "MigrationSwitched", "MigrationDone", "MigrationFailed",
	"MirrorReady", "MigratedWithDisks", "NixMigrated", "VolumeMirrored", "MigratedWithVolume", "OldCopyRemoved",
	"OfflineMigrationBegun", "OfflineMigrationDone", "DisksCopied", "VolumeCopied", "MigrationEndedWhilePreparing",
	"MigrationEndedWhileSending", "SourceDiedWhilePreparing", "SourceDiedWhileSending", "SourceDiedWhileHandedOver",
	"SourceDiedWhileSwitched", "TargetDiedWhilePreparing", "TargetDiedWhileSending", "TargetDiedWhileSwitched",
	"LeaderDiedWhilePreparing", "LeaderDiedWhileSending", "LeaderDiedWhileHandedOver", "LeaderDiedWhileSwitched",
}

// StepNames are the states of a live migration, as MigrationProbes have them.
var StepNames = map[logv1.MigrationState]string{
	logv1.MigrationState_MIGRATION_STATE_PREPARING: "Preparing", logv1.MigrationState_MIGRATION_STATE_SENDING: "Sending",
	logv1.MigrationState_MIGRATION_STATE_HANDED_OVER: "HandedOver", logv1.MigrationState_MIGRATION_STATE_SWITCHED: "Switched",
	logv1.MigrationState_MIGRATION_STATE_DONE: "Done", logv1.MigrationState_MIGRATION_STATE_FAILED: "Failed",
}

// countTransition counts a change of a migration's state, for MigrationProbes.
func (ck *migrationsChecker) countTransition(w *env, c newest.VMChange) {
	was := c.Old.GetMigration()
	is := c.New.GetMigration()
	switch {
	case is.GetOffline() && is.State != was.GetState() && is.State == logv1.MigrationState_MIGRATION_STATE_DONE:
		w.CountEvent("OfflineMigrationDone")
	case is.GetOffline() || is == nil:
	case is.Id != was.GetId():
		w.CountEvent("MigrationBegun")
	case is.State == was.State:
	case is.State == logv1.MigrationState_MIGRATION_STATE_CANCELLING:
		w.CountEvent("MigrationEndedWhile" + StepNames[was.State])
	default:
		w.CountEvent("Migration" + StepNames[is.State])
	}
}

// onDaemonCrash counts the crash of a migration's source, target or leader, for MigrationProbes.
func (ck *migrationsChecker) onDaemonCrash(w *env, m *world.Machine) {
	leads := w.Leader() == m
	// any order: numbers
	for _, vm := range w.Newest.VMs {
		o := vm.GetMigration().GetOther()
		step := StepNames[vm.GetMigration().GetState()]
		if o == nil || step == "" || vm.Placement == nil {
			continue
		}
		source := vm.Placement.NodeId
		target := o.NodeId
		if vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED {
			source, target = target, source
		}
		// The handover happens on the host before the state shows it.
		if from := w.ByID(source); from != nil && step == "Sending" {
			if dir, ok := from.Dirs.Get(vm.Uid); ok && dir.HandedOver == vm.Migration.Id {
				step = "HandedOver"
			}
		}
		for who, is := range map[string]bool{"Source": m.ID == source, "Target": m.ID == target, "Leader": leads} {
			if is {
				w.CountEvent(who + "DiedWhile" + step)
			}
		}
	}
}

// onEntry checks that each halted or incoming guest of a migration still has a reservation.
func (ck *migrationsChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		ck.countTransition(w, c)
		ck.checkTarget(w, n, c.New)
		if c.Old.GetMigration().GetOther() == nil {
			continue
		}
		w.checks["migrations"]++
		w.EachGuest(func(g *world.Guest) {
			if g.Instance.UID == c.Old.Uid && !g.MayRunCode() && !ck.hasReservation(g, c.New) && !w.clients.RemovedAsLost[g.Machine.ID] {
				w.FailRun("what is left of a VM is held", "index %d: %s is alive on %s, and nothing of %s is held there",
					n.Index, g.Instance, g.Machine.Name, c.Name)
			}
		})
	}
}

func (ck *migrationsChecker) hasReservation(g *world.Guest, vm *logv1.VM) bool {
	for _, p := range []*logv1.Placement{vm.GetPlacement(), vm.GetMigration().GetOther()} {
		if p != nil && vm.Uid == g.Instance.UID && p.Incarnation.GetIndex() == g.Instance.Index && p.Incarnation.GetGeneration() == g.Instance.Generation {
			return true
		}
	}
	return false
}

func (ck *migrationsChecker) onHandover(g *world.Guest) {
	target := incarnation{g.Instance.UID, g.Dir.HandedOver}
	ck.handed[g.Instance] = true
	ck.memory[target] = g.Memory
	ck.runner[target] = g.Runner
}

func (ck *migrationsChecker) onResume(w *env, g *world.Guest) {
	w.checks["migrations"]++
	if ck.handed[g.Instance] || g.Dir.HandedOver != 0 {
		w.FailRun("a guest never continues after its hand-over", "%s: %s runs again", g.Machine.Name, g.Instance)
	}
}

func (ck *migrationsChecker) onTakeover(w *env, g *world.Guest) {
	w.checks["migrations"]++
	w.CountEvent("TakenOver")
	target := incarnation{g.Instance.UID, g.Instance.Index}
	if memory, ok := ck.memory[target]; !ok || memory != g.Memory {
		w.FailRun("a guest continues with its memory", "%s: %s has memory %d, and what was handed over had %d (%t)",
			g.Machine.Name, g.Instance, g.Memory, memory, ok)
	}
	if runner := ck.runner[target]; runner != g.Runner {
		w.FailRun("a guest continues with what was built for it", "%s: %s has %q, and was handed over with %q", g.Machine.Name, g.Instance, g.Runner, runner)
	}
	if g.Runner != "" {
		w.CountEvent("NixMigrated")
		w.checkRoots(g.Machine)
	}
}

// onGuestStart checks that only the permitted instance runs.
func (ck *migrationsChecker) onGuestStart(w *env, g *world.Guest) {
	if g.Memory != 0 && g.Incoming == 0 && !g.MigratedIn && ck.handed[g.Instance] {
		w.FailRun("a guest never continues after its hand-over", "%s: %s is started", g.Machine.Name, g.Instance)
	}
	if n := &w.Newest; n.VMs != nil {
		vm := n.VMByUID(g.Instance.UID)
		if m := vm.GetMigration(); m.GetState() != 0 && m.HandedOverAt != 0 && m.Other != nil && vm.Placement != nil &&
			g.Instance.Index == m.Other.Incarnation.GetIndex() {
			w.FailRun("who has no right to run does not", "%s: %s runs, and the right to run is %s's", g.Machine.Name, g.Instance, vm.Placement.Node)
		}
	}
}

// checkTarget checks that a live migration of an image begins only between equal versions of QEMU.
func (ck *migrationsChecker) checkTarget(w *env, n *newest.State, vm *logv1.VM) {
	m := vm.GetMigration()
	if m.GetId() != n.Index || m.Offline || vm.Spec.GetBoot() == nil {
		return
	}
	version := func(p *logv1.Placement) string { return n.Nodes[p.NodeId].Host.Facts.Hypervisors[0].Version }
	from := version(vm.Placement)
	to := version(m.Other)
	if from != to {
		w.FailRun("a VM is placed where it may be", "index %d: %s moves live from QEMU %s to QEMU %s", n.Index, vm.Name, from, to)
	}
}
