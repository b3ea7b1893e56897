package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
	"github.com/blixard/blixard/vmm"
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
	Emit(w, GuestResumed{g})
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
	Emit(g.m.w, GuestHandedOver{g, s.disks == 0})
	g.dir.writeDisks(g.currentData())
	Emit(g.m.w, DisksWritten{g.m, g.dir})
	for _, v := range g.writableVolumes() {
		Emit(g.m.w, VolumeWritten{v.uid, g.currentData()})
	}
	g.m.w.traceText(g.m, fmt.Sprintf("VM %s is handed over, migration %d", g.instance, s.id))
	if mutant.On("RootLeftEarly") {
		g.m.nix.setRoots(g.dir.uid)
	}
	Emit(g.m.w, RootsChanged{g.m})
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
	Emit(w, GuestStarted{g})
	Emit(w, GuestTakenOver{g})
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

// qemuVersion returns the version of the machine's QEMU. Every fifth machine has another one, so
// images can't move live between it and the others.
func (m *Machine) qemuVersion() string {
	if m.Index%5 == 0 {
		return "sim-2"
	}
	return "sim"
}
