package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/shim"
)

// This file simulates live migration: see vmm.Send and vmm.Receive. The data passes through both
// daemons.
//
// Writable disks and volumes are mirrored first, in pieces. Their content is one number (see
// savedVM). A mirror that is in sync follows the guest's writes while the stream exists. The target
// syncs its volumes before it reports Loaded.
//
// Possible faults:
//   - The stream is slow, or breaks at any piece.
//   - The disks don't fit on the target (MirrorFull).
//   - The stream breaks at the very end: the target has everything, but the source resumes the
//     guest.
//   - Either daemon is paused or crashes, also just before it records a step.
//
// Memory is never lost or changed. A guest never runs on the target before the takeover, or on the
// source after the recorded handover.

// stream is an outgoing migration. The hypervisor holds this state, so it survives the daemon.
type stream struct {
	id         uint64
	daemonLife uint64 // the daemon that relays the data
	peer       *Machine
	failed     string
	complete   bool // the target has everything; the guest is halted
	left       int  // remaining pieces of memory
	disks      int  // remaining pieces of the disks, which go first; -1: no disks
}

// The number of pieces in which memory and disks are sent.
const pieces, diskPieces = 5, 2

// pointHandOver is the crash point at which the adapter records a handover.
var pointHandOver = daemonPoint("HandOver")

// mayRunCode reports whether a guest is neither incoming, halted for a migration, nor waiting for a
// saved boot.
func (g *guest) mayRunCode() bool { return g.incoming == 0 && !g.halted && !g.awaitsBoot }

// haltForMigration stops a guest until resumeHalted.
func (g *guest) haltForMigration() {
	if !g.halted {
		g.halted, g.haltedAt = true, g.m.w.now
		g.m.w.removeRunning(g)
	}
}

// resumeHalted resumes a guest whose migration has failed.
func (g *guest) resumeHalted() {
	if !g.halted {
		return
	}
	w := g.m.w
	g.halted = false
	w.running[g.instance.UID] = append(w.running[g.instance.UID], g)
	w.traceText(g.m, fmt.Sprintf("VM %s goes on", g.instance))
	w.judges.copies.checkSingleCopy(w, g)
	w.judges.placed.checkGuest(w, g, "goes on")
	w.judges.migrations.onResume(w, g)
	g.runOverdue()
}

// runOverdue runs the event that was deferred while the guest was paused or halted.
func (g *guest) runOverdue() {
	if f := g.overdue; f != nil && !g.paused {
		g.overdue = nil
		f()
	}
}

// startListening makes a new hypervisor wait for an incoming migration.
func (g *guest) startListening() {
	m, w := g.m, g.m.w
	g.incoming = vmm.Opening
	if early, ok := w.drawMishap("EarlyExit", m.asPlace(), w.mix.EarlyExit, 0, 2*time.Second); ok {
		g.exitIn(int64(early))
		return
	}
	if _, hangs := w.drawMishap("BootHangs", m.asPlace(), w.mix.BootHangs, 0, 0); hangs {
		return
	}
	w.runLater(uniformDelay(m.rand, 50*time.Millisecond, time.Second), func() {
		if g.dir.guest == g && !g.dying && g.incoming == vmm.Opening {
			g.incoming, g.dir.incomingState = vmm.Listening, vmm.Listening
			m.notifyChange(g.dir)
		}
	})
}

// hasWritableDisks reports whether a VM has disks that a migration must copy.
func hasWritableDisks(spec *logv1.VMSpec) bool {
	return len(spec.GetNixos().GetVolumes()) > 0 || slices.ContainsFunc(spec.GetImage().GetDisks(), func(d *logv1.Disk) bool { return !d.ReadOnly })
}

// mirrorDisks writes the source's data to the disks and volumes of an incoming guest.
func (g *guest) mirrorDisks(data uint64) {
	g.dir.writeDisks(data)
	for _, v := range g.writableVolumes() {
		if v.arriving {
			v.data = data
			g.m.w.countEvent("VolumeMirrored")
		}
	}
}

// runLater schedules f after a delay in nanoseconds.
func (w *World) runLater(after int64, f func()) {
	w.push(event{at: w.now + after, kind: evChore, ref: f})
}

// sendVM begins to send a guest.
func (d *Daemon) sendVM(a vmm.Action, dir *vmDir) {
	m, order := d.m, a.Assignment.GetMigration()
	switch {
	case order.GetOffline():
		d.handOverDirectory(a, dir)
		return
	case dir == nil || dir.guest == nil || dir.guest.dying || dir.guest.instance != a.Instance || !dir.guest.ready:
		d.finishAction(a.Instance.UID, a.ID, "it does not run")
		return
	case dir.handedOver != 0:
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	}
	g := dir.guest
	if s := g.sending; s != nil && s.id == order.Id && s.failed == "" {
		d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
		return
	}
	if order.PeerAddress == "" {
		d.finishAction(a.Instance.UID, a.ID, "the target has no address")
		return
	}
	if d.apiHangs(a) {
		return
	}
	g.sending = &stream{id: order.Id, daemonLife: d.life, peer: m.w.byID(order.PeerNodeId), left: pieces, disks: -1}
	if s := a.Assignment.GetSpec(); hasWritableDisks(s) || s.GetFlake() != nil || len(g.writableVolumes()) > 0 {
		g.sending.disks = diskPieces
	}
	m.w.traceText(m, fmt.Sprintf("VM %s is sent to node %d, migration %d", a.Instance, order.PeerNodeId, order.Id))
	g.schedulePiece(g.sending)
	m.notifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

// schedulePiece schedules the next transferPiece.
func (g *guest) schedulePiece(s *stream) {
	m, w := g.m, g.m.w
	after := uniformDelay(m.rand, 10*time.Millisecond, 400*time.Millisecond)
	if slow, ok := w.drawMishap("StreamSlow", m.asPlace(), w.mix.StreamSlow, time.Second, 2*time.Minute); ok {
		after = int64(slow)
	}
	w.runLater(after, func() { g.transferPiece(s) })
}

// findReceiver returns the guest on the target that listens for this migration, or nil.
func (s *stream) findReceiver(uid string) *guest {
	if s.peer == nil || s.peer.daemon == nil {
		return nil
	}
	d, ok := s.peer.dirs.Get(uid)
	if !ok || d.guest == nil || d.guest.dying || d.guest.incoming != vmm.Listening || d.guest.instance.Index != s.id {
		return nil
	}
	return d.guest
}

func (g *guest) transferPiece(s *stream) {
	m, w := g.m, g.m.w
	if g.dir.guest != g || g.sending != s || s.failed != "" || s.complete || g.dying {
		return
	}
	to := s.findReceiver(g.instance.UID)
	if d := m.daemon; d != nil && d.life == s.daemonLife && to != nil && (d.paused || to.m.daemon.paused || m.asleepUntil > w.now || to.m.asleepUntil > w.now) {
		w.runLater(int64(time.Second), func() { g.transferPiece(s) }) // a paused daemon relays nothing
		return
	}
	why := ""
	_, breaks := w.drawMishap("StreamBreaks", m.asPlace(), w.mix.StreamBreaks, 0, 0)
	full := false
	if s.disks == 1 && to != nil {
		_, full = w.drawMishap("MirrorFull", to.m.asPlace(), w.mix.VolumeFull, 0, 0)
	}
	switch {
	case m.daemon == nil || m.daemon.life != s.daemonLife:
		why = "the daemon that it went through has died"
	case to == nil:
		why = "nobody takes it there"
	case breaks, w.net.cut[link{m.Index, to.m.Index}] > 0, w.net.cut[link{to.m.Index, m.Index}] > 0:
		why = "the stream broke"
	case to.from == nil && !m.daemon.mayRequest(to.m, logv1.Purpose_PURPOSE_MIGRATION, cluster.MoveObject(g.instance.UID, s.id)):
		why = "this host has no ticket"
	case full:
		why = "its disk does not fit there"
	case to.runner != g.runner:
		why = "there is another build of it there"
	}
	if why != "" {
		g.failStream(s, to, why)
		return
	}
	if to.from == nil {
		to.from = s
	}
	if to.from != s {
		g.failStream(s, nil, "another stream is there")
		return
	}
	if s.disks > 0 {
		if s.disks--; s.disks == 0 { // the mirror is in sync
			w.countEvent("MirrorReady")
			to.mirrorDisks(g.currentData())
		}
		m.notifyChange(g.dir)
		g.schedulePiece(s)
		return
	}
	if s.left--; s.left > 0 {
		if s.left == 1 {
			g.haltForMigration() // the last piece is sent while the guest is halted
		}
		m.notifyChange(g.dir)
		g.schedulePiece(s)
		return
	}
	g.completeTransfer(s, to)
}

// failStream resumes the guest on the source, and makes the receiver exit.
func (g *guest) failStream(s *stream, to *guest, why string) {
	s.failed = why
	g.m.w.traceText(g.m, fmt.Sprintf("VM %s is not sent: %s", g.instance, why))
	g.resumeHalted()
	if to == nil {
		to = s.findReceiver(g.instance.UID)
	}
	if to != nil && to.from == s {
		to.exitIn(uniformDelay(g.m.rand, time.Millisecond, 50*time.Millisecond))
	}
	g.m.notifyChange(g.dir)
}

// completeTransfer loads the guest on the target. The source's hypervisor and adapter may still miss
// that the transfer has succeeded.
func (g *guest) completeTransfer(s *stream, to *guest) {
	m, w := g.m, g.m.w
	to.incoming, to.memory, to.unhealthy, to.illUntil, to.ignoresShutdown = vmm.Loaded, g.memory, g.unhealthy, g.illUntil, g.ignoresShutdown
	to.dir.incomingState = vmm.Loaded
	to.memoryMiB, to.greedy = g.memoryMiB, g.greedy
	if s.disks == 0 && !mutant.On("MirrorUnsettled") { // flush the mirrors
		to.mirrorDisks(g.currentData())
	}
	for _, v := range to.writableVolumes() {
		if !mutant.On("MirrorUnsynced") {
			v.syncData()
		}
	}
	to.m.notifyChange(to.dir)
	w.traceText(to.m, fmt.Sprintf("VM %s is loaded", to.instance))
	if _, breaks := w.drawMishap("LastPieceLost", m.asPlace(), w.mix.StreamEnds, 0, 0); breaks {
		s.failed = "the stream broke at its end"
		g.resumeHalted()
		m.notifyChange(g.dir)
		return
	}
	s.complete = true
	w.runLater(uniformDelay(m.rand, time.Millisecond, 50*time.Millisecond), func() { g.finishSend(s) })
}

// finishSend makes the source's adapter record the handover.
func (g *guest) finishSend(s *stream) {
	m := g.m
	if g.dir.guest != g || g.sending != s || g.dying || m.daemon == nil || m.daemon.life != s.daemonLife {
		return // the next daemon does it in adoptMove
	}
	if m.daemon.paused {
		m.w.runLater(int64(100*time.Millisecond), func() { g.finishSend(s) })
		return
	}
	if m.crashesAt(pointHandOver.before) {
		return
	}
	g.handOver(s)
	if m.crashesAt(pointHandOver.after) {
		return
	}
	m.notifyChange(g.dir)
}

func (g *guest) handOver(s *stream) {
	g.dir.handedOver, g.sending = s.id, nil
	g.m.w.judges.volumes.onHandover(g)
	g.m.w.judges.migrations.onHandover(g, s.disks == 0)
	g.dir.writeDisks(g.currentData())
	g.m.w.judges.disks.recordWrites(g.m, g.dir)
	for _, v := range g.writableVolumes() {
		g.m.w.judges.volumes.wrote[v.uid] = g.currentData()
	}
	g.m.w.traceText(g.m, fmt.Sprintf("VM %s is handed over, migration %d", g.instance, s.id))
	if mutant.On("RootLeftEarly") {
		g.m.nix.setRoots(g.dir.uid)
	}
	judgeRoots(g.m.w, g.m)
}

// endSend cancels an outgoing migration, if any, and resumes the guest.
func (d *vmDir) endSend() {
	g := d.guest
	if g == nil || g.sending == nil {
		return
	}
	s := g.sending
	g.sending = nil
	if to := s.findReceiver(d.uid); to != nil && to.from == s {
		to.exitIn(uniformDelay(g.m.rand, time.Millisecond, 50*time.Millisecond))
	}
	g.resumeHalted()
}

func (d *Daemon) unsendVM(a vmm.Action, dir *vmDir) {
	switch {
	case dir != nil && dir.handedOver != 0:
		d.finishAction(a.Instance.UID, a.ID, "it was handed over")
		return
	case dir != nil && dir.guest != nil && dir.guest.sending != nil:
		if d.apiHangs(a) {
			return
		}
		dir.endSend()
		d.m.notifyChange(dir)
	}
	d.finishAction(a.Instance.UID, a.ID, d.m.maybeLoseReply())
}

// takeOverVM records the takeover of a loaded guest, and then resumes it.
func (d *Daemon) takeOverVM(a vmm.Action, dir *vmDir) {
	m := d.m
	if dir != nil && dir.start.Instance == a.Instance && a.Instance.Attempt == 0 { // only its disks have arrived
		dir.incoming = false
		m.notifyChange(dir)
		d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
		return
	}
	if dir == nil || dir.guest == nil || dir.guest.dying || dir.guest.instance != a.Instance {
		d.finishAction(a.Instance.UID, a.ID, "it is not there")
		return
	}
	g := dir.guest
	switch {
	case g.incoming == 0:
		d.finishAction(a.Instance.UID, a.ID, "")
		return
	case g.incoming != vmm.Loaded:
		d.finishAction(a.Instance.UID, a.ID, "its guest is not here")
		return
	}
	if d.apiHangs(a) {
		return
	}
	g.recordTakeover()
	if m.crashesAt(pointTakenOver) {
		return
	}
	g.paused = false
	m.notifyChange(dir)
	d.finishAction(a.Instance.UID, a.ID, m.maybeLoseReply())
}

// pointTakenOver is the crash point between recording a takeover and resuming the guest.
const pointTakenOver = "CrashInTakeOver"

func (g *guest) recordTakeover() {
	w := g.m.w
	g.incoming, g.ready, g.paused, g.pausedAt, g.dir.incoming = 0, true, true, w.now, false
	g.readyAt = g.m.bootTime()
	for _, v := range g.writableVolumes() {
		if v.copy == g.instance.Index {
			g.m.markArrived(v)
		}
	}
	w.running[g.instance.UID] = append(w.running[g.instance.UID], g)
	w.traceText(g.m, fmt.Sprintf("VM %s is taken over", g.instance))
	w.checkGuestStart(g)
	w.judges.migrations.onTakeover(w, g)
	if late, ok := w.drawMishap("LateExit", g.m.asPlace(), w.mix.LateExit, 0, 30*time.Second); ok {
		g.exitIn(int64(late))
	}
}

// adoptMove completes or cancels the outgoing migration of a crashed daemon.
func (d *vmDir) adoptMove() {
	g := d.guest
	if g == nil || g.sending == nil || g.dying {
		return
	}
	if s := g.sending; s.complete && s.failed == "" {
		g.handOver(s)
		return
	}
	d.endSend()
}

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
func (j *judgeMigrations) countTransition(w *World, c vmChange) {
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
func (j *judgeMigrations) onDaemonCrash(w *World, m *Machine, leads bool) {
	// any order: numbers
	for _, vm := range w.judges.newest.vms {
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
func (j *judgeMigrations) onEntry(w *World, n *newest) {
	for _, c := range n.changed {
		j.countTransition(w, c)
		j.checkTarget(w, n, c.is)
		if c.was.GetMigration().GetOther() == nil || n.meta.GetUnsettled() {
			continue
		}
		w.judges.judged["migrations"]++
		w.eachGuest(func(g *guest) {
			if g.instance.UID == c.was.Uid && !g.mayRunCode() && !j.hasReservation(g, c.is) && !w.removedAsLost[g.m.id] {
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

func (j *judgeMigrations) onResume(w *World, g *guest) {
	w.judges.judged["migrations"]++
	if j.wasHandedOver(g) || g.dir.handedOver != 0 {
		w.failRun("a guest never continues after its hand-over", "%s: %s runs again", g.m.Name, g.instance)
	}
}

func (j *judgeMigrations) onTakeover(w *World, g *guest) {
	w.judges.judged["migrations"]++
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
		judgeRoots(w, g.m)
	}
}

// onGuestStart checks the disks of a migrated VM, and that only the permitted instance runs.
func (j *judgeMigrations) onGuestStart(w *World, g *guest) {
	target := incarnation{g.instance.UID, g.instance.Index}
	if wrote, ok := j.disks[target]; ok && g.dir.restored == 0 && g.dir.restoring == 0 {
		w.judges.judged["migrations"]++
		w.countEvent("MovedWithDisks")
		if g.dir.data != wrote {
			w.failRun(everyWrite, "%s: %s runs with disks that hold %x; %x had been written when it was handed over", g.m.Name, g.instance, g.dir.data, wrote)
		}
		delete(j.disks, target)
	}
	if g.memory != 0 && g.incoming == 0 && !g.migratedIn && j.wasHandedOver(g) {
		w.failRun("a guest never continues after its hand-over", "%s: %s is started", g.m.Name, g.instance)
	}
	if n := &w.judges.newest; n.vms != nil {
		vm := n.vmByUID(g.instance.UID)
		if m := vm.GetMigration(); m.GetState() != 0 && m.HandedOverAt != 0 && m.Other != nil && vm.Placement != nil &&
			g.instance.Index == m.Other.Incarnation.GetIndex() {
			w.failRun("who has no right to run does not", "%s: %s runs, and the right to run is %s's", g.m.Name, g.instance, vm.Placement.Node)
		}
	}
}

// qemuVersion returns the version of the machine's QEMU. Every fifth machine has another one, so
// images can't move live between it and the others.
func (m *Machine) qemuVersion() string {
	if m.Index%5 == 0 {
		return "sim-2"
	}
	return "sim"
}

// checkTarget checks that a live move of an image begins only between equal versions of QEMU.
func (j *judgeMigrations) checkTarget(w *World, n *newest, vm *logv1.VM) {
	m := vm.GetMigration()
	if m.GetId() != n.index || m.Offline || vm.Spec.GetImage() == nil {
		return
	}
	version := func(p *logv1.Placement) string { return n.nodes[p.NodeId].Host.Facts.Hypervisors[0].Version }
	if from, to := version(vm.Placement), version(m.Other); from != to {
		w.failRun("a VM is placed where it may be", "index %d: %s moves live from QEMU %s to QEMU %s", n.index, vm.Name, from, to)
	}
}
