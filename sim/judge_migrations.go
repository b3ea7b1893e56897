package sim

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim"
)

// judgeMigrations checks live migrations:
//   - An instance never runs again after its handover.
//   - The target resumes with the memory of the handover, and only after the state allows it to run.
//   - The target's disks have every acknowledged write, whether the guest resumes or restarts.
type judgeMigrations struct {
	handed map[shim.Instance]handover
	// The other maps are by the incarnation on the target, whose index is the id of the migration.
	runner map[incarnation]string // the Nix runner at the handover
	memory map[incarnation]uint64 // the memory at the handover
	disks  map[incarnation]uint64 // the disk content at the handover, until the target has run
}

// handover identifies a guest that was handed over, and the generation of its machine at that time.
type handover struct {
	guest      *guest
	generation uint64
}

func (j *judgeMigrations) subscribe(w *env) {
	j.handed, j.runner, j.memory = map[shim.Instance]handover{}, map[incarnation]string{}, map[incarnation]uint64{}
	eachGeneration(w, func() { j.disks = map[incarnation]uint64{} })
	onEntry(w, j.onEntry)
	on(w, func(e GuestStarted) { j.onGuestStart(w, e.Guest) })
	on(w, func(e GuestHandedOver) { j.onHandover(e.Guest, e.Mirrored) })
	on(w, func(e GuestResumed) { j.onResume(w, e.Guest) })
	on(w, func(e GuestTakenOver) { j.onTakeover(w, e.Guest) })
	on(w, func(e DaemonStopping) { j.onDaemonCrash(w, e.Machine) })
}

// wasHandedOver reports whether a guest was handed over. A restored cluster may give the name of that
// instance to a new guest, once the host has rejoined.
func (j *judgeMigrations) wasHandedOver(g *guest) bool {
	h, ok := j.handed[g.instance]
	return ok && (h.guest == g || h.generation == g.m.generation)
}

const everyWrite = "the running copy has every acknowledged write"

// MoveProbes are the migration steps and crashes that a soak of migrations must reach.
// MoveEndedWhileHandedOver and TargetDiedWhileHandedOver are also counted, but are too rare to
// require.
var MoveProbes = []string{
	"MoveBegun", "MoveSending", "MoveHandedOver", "MoveSwitched", "MoveDone", "MoveFailed", "MirrorReady", "MovedWithDisks", "NixMoved", "VolumeMirrored", "MovedWithVolume", "LeftBehindRemoved",
	"LeavesOffline", "LeftOffline", "DisksCopied", "MoveEndedWhilePreparing", "MoveEndedWhileSending",
	"SourceDiedWhilePreparing", "SourceDiedWhileSending", "SourceDiedWhileHandedOver", "SourceDiedWhileSwitched",
	"TargetDiedWhilePreparing", "TargetDiedWhileSending", "TargetDiedWhileSwitched",
	"LeaderDiedWhilePreparing", "LeaderDiedWhileSending", "LeaderDiedWhileHandedOver", "LeaderDiedWhileSwitched",
}

// stepNames are the states of a live move, as MoveProbes have them.
var stepNames = map[logv1.MigrationState]string{
	logv1.MigrationState_MIGRATION_STATE_PREPARING: "Preparing", logv1.MigrationState_MIGRATION_STATE_SENDING: "Sending",
	logv1.MigrationState_MIGRATION_STATE_HANDED_OVER: "HandedOver", logv1.MigrationState_MIGRATION_STATE_SWITCHED: "Switched",
	logv1.MigrationState_MIGRATION_STATE_DONE: "Done", logv1.MigrationState_MIGRATION_STATE_FAILED: "Failed",
}

// countTransition counts a change of a migration's state, for MoveProbes.
func (j *judgeMigrations) countTransition(w *env, c vmChange) {
	was, is := c.was.GetMigration(), c.is.GetMigration()
	switch {
	case is.GetOffline() && is.State != was.GetState() && is.State == logv1.MigrationState_MIGRATION_STATE_DONE:
		w.countEvent("LeftOffline")
	case is.GetOffline() || is == nil:
	case is.Id != was.GetId():
		w.countEvent("MoveBegun")
	case is.State == was.State:
	case is.State == logv1.MigrationState_MIGRATION_STATE_CANCELLING:
		w.countEvent("MoveEndedWhile" + stepNames[was.State])
	default:
		w.countEvent("Move" + stepNames[is.State])
	}
}

// onDaemonCrash counts the crash of a migration's source, target or leader, for MoveProbes.
func (j *judgeMigrations) onDaemonCrash(w *env, m *Machine) {
	leads := w.Leader() == m
	// any order: numbers
	for _, vm := range w.newest.vms {
		o, step := vm.GetMigration().GetOther(), stepNames[vm.GetMigration().GetState()]
		if o == nil || step == "" || vm.Placement == nil {
			continue
		}
		source, target := vm.Placement.NodeId, o.NodeId
		if vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED {
			source, target = target, source
		}
		// The handover happens on the host before the state shows it.
		if from := w.byID(source); from != nil && step == "Sending" {
			if dir, ok := from.dirs.Get(vm.Uid); ok && dir.handedOver == vm.Migration.Id {
				step = "HandedOver"
			}
		}
		for who, is := range map[string]bool{"Source": m.id == source, "Target": m.id == target, "Leader": leads} {
			if is {
				w.countEvent(who + "DiedWhile" + step)
			}
		}
	}
}

// onEntry checks that each halted or incoming guest of a migration still has a reservation.
func (j *judgeMigrations) onEntry(w *env, n *newest) {
	for _, c := range n.changed {
		j.countTransition(w, c)
		j.checkTarget(w, n, c.is)
		if c.was.GetMigration().GetOther() == nil || n.meta.GetUnsettled() {
			continue
		}
		w.checks["migrations"]++
		w.eachGuest(func(g *guest) {
			if g.instance.UID == c.was.Uid && !g.mayRunCode() && !j.hasReservation(g, c.is) && !w.clients.removedAsLost[g.m.id] {
				w.failRun("what is left of a VM is held", "index %d: %s is alive on %s, and nothing of %s is held there", n.index, g.instance, g.m.Name, c.name)
			}
		})
	}
}

func (j *judgeMigrations) hasReservation(g *guest, vm *logv1.VM) bool {
	for _, p := range []*logv1.Placement{vm.GetPlacement(), vm.GetMigration().GetOther()} {
		if p != nil && vm.Uid == g.instance.UID && p.Incarnation.GetIndex() == g.instance.Index && p.Incarnation.GetGeneration() == g.instance.Generation {
			return true
		}
	}
	return false
}

func (j *judgeMigrations) onHandover(g *guest, disks bool) {
	target := incarnation{g.instance.UID, g.dir.handedOver}
	j.handed[g.instance], j.memory[target], j.runner[target] = handover{g, g.m.generation}, g.memory, g.runner
	if disks {
		j.disks[target] = g.currentData()
	}
}

func (j *judgeMigrations) onResume(w *env, g *guest) {
	w.checks["migrations"]++
	if j.wasHandedOver(g) || g.dir.handedOver != 0 {
		w.failRun("a guest never continues after its hand-over", "%s: %s runs again", g.m.Name, g.instance)
	}
}

func (j *judgeMigrations) onTakeover(w *env, g *guest) {
	w.checks["migrations"]++
	w.countEvent("TakenOver")
	target := incarnation{g.instance.UID, g.instance.Index}
	if memory, ok := j.memory[target]; !ok || memory != g.memory {
		w.failRun("a guest continues with its memory", "%s: %s has memory %d, and what was handed over had %d (%t)", g.m.Name, g.instance, g.memory, memory, ok)
	}
	if runner := j.runner[target]; runner != g.runner {
		w.failRun("a guest continues with what was built for it", "%s: %s has %q, and was handed over with %q", g.m.Name, g.instance, g.runner, runner)
	}
	if g.runner != "" {
		w.countEvent("NixMoved")
		checkRoots(w, g.m)
	}
}

// onGuestStart checks the disks of a migrated VM, and that only the permitted instance runs.
func (j *judgeMigrations) onGuestStart(w *env, g *guest) {
	target := incarnation{g.instance.UID, g.instance.Index}
	if wrote, ok := j.disks[target]; ok && g.dir.restored == 0 && g.dir.restoring == 0 {
		w.checks["migrations"]++
		w.countEvent("MovedWithDisks")
		if g.dir.data != wrote {
			w.failRun(everyWrite, "%s: %s runs with disks that hold %x; %x had been written when it was handed over", g.m.Name, g.instance, g.dir.data, wrote)
		}
		delete(j.disks, target)
	}
	if g.memory != 0 && g.incoming == 0 && !g.migratedIn && j.wasHandedOver(g) {
		w.failRun("a guest never continues after its hand-over", "%s: %s is started", g.m.Name, g.instance)
	}
	if n := &w.newest; n.vms != nil {
		vm := n.vmByUID(g.instance.UID)
		if m := vm.GetMigration(); m.GetState() != 0 && m.HandedOverAt != 0 && m.Other != nil && vm.Placement != nil &&
			g.instance.Index == m.Other.Incarnation.GetIndex() {
			w.failRun("who has no right to run does not", "%s: %s runs, and the right to run is %s's", g.m.Name, g.instance, vm.Placement.Node)
		}
	}
}

// checkTarget checks that a live move of an image begins only between equal versions of QEMU.
func (j *judgeMigrations) checkTarget(w *env, n *newest, vm *logv1.VM) {
	m := vm.GetMigration()
	if m.GetId() != n.index || m.Offline || vm.Spec.GetImage() == nil {
		return
	}
	version := func(p *logv1.Placement) string { return n.nodes[p.NodeId].Host.Facts.Hypervisors[0].Version }
	if from, to := version(vm.Placement), version(m.Other); from != to {
		w.failRun("a VM is placed where it may be", "index %d: %s moves live from QEMU %s to QEMU %s", n.index, vm.Name, from, to)
	}
}
